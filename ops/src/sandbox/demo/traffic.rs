//! Named machines that exchange a little, varying traffic, so that the console has something to show.

use std::convert::Infallible;
use std::f64::consts::TAU;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_client::{Trust, load_map};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::wire::networks::{Machine, NameList};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::base::failure::Failure;
use crate::client::api::Operator;
use crate::install::ready::FleetReady;
use crate::sandbox::demo::guests::{Guest, Guests, connect_to_each_region};

/// Names and users. Consecutive machines are in different regions.
const MACHINES: [(&str, &str); 12] = [
    ("ada-laptop", "ada"),
    ("build-server", "ci"),
    ("nas", "ada"),
    ("db-primary", "ops"),
    ("db-replica", "ops"),
    ("grace-desktop", "grace"),
    ("backup", "ops"),
    ("ci-runner", "ci"),
    ("linus-phone", "linus"),
    ("camera", "linus"),
    ("grace-tablet", "grace"),
    ("metrics", "ops"),
];

/// For the commands that the demo suggests: two machines in different regions, whose nodes the tour does not kill.
pub(super) const EXAMPLES: [&str; 2] = [MACHINES[0].0, MACHINES[1].0];

/// The indices of the sender and the receiver, the mean packets per second, and the period of the variation in seconds.
const FLOWS: [(usize, usize, f64, f64); 8] = [
    (2, 6, 70.0, 95.0),
    (3, 4, 45.0, 41.0),
    (1, 0, 30.0, 23.0),
    (9, 8, 25.0, 67.0),
    (7, 1, 20.0, 31.0),
    (5, 10, 12.0, 53.0),
    (4, 11, 6.0, 17.0),
    (0, 2, 5.0, 13.0),
];

/// Packets go out in bursts, which costs less CPU time than waking up for each.
const BURST_INTERVAL: Duration = Duration::from_millis(250);
const PAYLOAD: [u8; 1280] = [0; 1280];

/// The machines, which disconnect when this is dropped.
pub(super) struct Traffic(Vec<Guests>);

impl Traffic {
    /// Connects the machines that `first` lacks, and pushes all names through `operator`.
    pub(super) async fn connect(first: Guests, ready: &FleetReady, operator: &Operator) -> Result<Self, Failure> {
        let trust = Trust::ca_file(&ready.ca_file).map_err(anyhow::Error::new)?;
        let mut map = load_map(&ready.derpmap_url, Some(&trust)).await.map_err(anyhow::Error::new)?;
        let mut traffic = Self(vec![first]);
        for _ in 1..MACHINES.len().div_ceil(map.regions.len().max(1)) {
            // Clients prefer the first node of a region, so reverse the order to spread them over the nodes.
            for region in map.regions.values_mut() {
                region.nodes.reverse();
            }
            traffic.0.push(connect_to_each_region(&Arc::new(map.clone()), &trust).await?);
        }
        let machines = traffic.machines().zip(MACHINES).zip(1..).map(|((guest, (name, user)), host)| Machine {
            key: Bytes::copy_from_slice(guest.key.as_bytes()),
            id: name.to_owned(),
            name: name.to_owned(),
            user: user.to_owned(),
            expires_us: Some(0),
            addresses: vec![format!("100.64.0.{host}")],
        });
        let names = NameList { network: DEFAULT_NETWORK.to_owned(), machines: machines.collect(), ..NameList::default() };
        operator.networks()?.set_names(futures::stream::iter(names.into_chunks().collect::<Vec<_>>())).await?;
        Ok(traffic)
    }

    fn machines(&self) -> impl Iterator<Item = &Guest> {
        self.0.iter().flat_map(|guests| &guests.all)
    }

    pub(super) async fn run(&self) -> Infallible {
        let (machines, began): (Vec<&Guest>, _) = (self.machines().collect(), Instant::now());
        let mut bursts = interval(BURST_INTERVAL);
        bursts.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            bursts.tick().await;
            for (from, to, mean, period) in FLOWS {
                let (Some(from), Some(to)) = (machines.get(from), machines.get(to)) else { continue };
                let rate = mean * (1.0 + 0.7 * (TAU * began.elapsed().as_secs_f64() / period).sin());
                for _ in 0..(rate * BURST_INTERVAL.as_secs_f64() + rand::random::<f64>()) as u32 {
                    from.send_and_forget(to, &PAYLOAD);
                }
            }
        }
    }
}
