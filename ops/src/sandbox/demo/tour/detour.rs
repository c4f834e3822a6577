//! The step of the tour that cuts a mesh link, and follows packets through a third node.

use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_client::Trust;
use tokio::time::Instant;

use super::{CALL_TIMEOUT, LOOK_INTERVAL, Tour, indented, micros, two};
use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll};
use crate::base::values::KeyArg;
use crate::base::web;
use crate::client::api::Operator;
use crate::install::ready::FleetNode;
use crate::observe::trace::Trace;
use crate::sandbox::demo::guests::{Guest, Guests};
use crate::sandbox::demo::mesh_proxy::MeshProxy;

/// Packets sent while the link is cut.
const PACKETS: u64 = 50;
/// No other step uses the packet numbers from here on.
const FIRST_NUMBER: u64 = 10_000;
/// How long a node may take to change its route.
const REROUTE_WAIT: Duration = Duration::from_secs(30);
const TRANSIT_COUNTER: &str = "causeway_router_transit_packets_total";
const METRICS_LEN_MAX: usize = 4 << 20;

impl Tour<'_, '_> {
    pub(super) async fn cut_a_link(&mut self, proxy: &MeshProxy, guests: &mut Guests) -> Result<(), Failure> {
        let (src, dst) = two(&mut guests.all, 0, 1);
        let (origin, target) = (self.node_of(src)?.clone(), self.node_of(dst)?.clone());
        let mut operator = self.operator_of(src).await?;
        self.step(&format!(
            "Cutting the mesh link between {} and {}, by closing every connection between them:",
            origin.name, target.name
        ))?;
        proxy.cut(&origin, &target);
        let trace = await_route(&mut operator, src, dst, 3).await?;
        self.say(&indented(&trace.text("")))?;

        let transit = self.ready.nodes.iter().find(|node| node.name == trace.hops[1].node);
        let transit = transit.context("the transit node is not a node of the demo")?;
        let before = self.forwarded_by(transit).await?;
        let mut latencies = Vec::new();
        for number in FIRST_NUMBER..FIRST_NUMBER + PACKETS {
            latencies.extend(src.send(dst, number).await?);
        }
        // The count may exceed `PACKETS`, because the nodes' own probes are forwarded too.
        let (arrived, forwarded) = (latencies.len() as u64, self.forwarded_by(transit).await?.saturating_sub(before));
        if arrived != PACKETS || forwarded < PACKETS {
            let path = trace.path();
            return Err(
                anyhow!("of {PACKETS} packets on {path}, {arrived} arrived, and {} forwarded {forwarded}", transit.name).into()
            );
        }
        latencies.sort();
        self.say(&format!(
            "   Sending on {}: {arrived} of {PACKETS} packets arrived, median {}.\n\
             \x20  Meanwhile {} counted {forwarded} packets in transit ({TRANSIT_COUNTER}).",
            trace.path(),
            micros(latencies[latencies.len() / 2]),
            transit.name
        ))?;

        proxy.restore();
        let trace = await_route(&mut operator, src, dst, 2).await?;
        self.await_health().await?;
        self.say(&format!("   The link is restored, and the path is {} again.\n", trace.path()))
    }

    /// How many packets a node has forwarded between two others, by its own metrics.
    async fn forwarded_by(&self, node: &FleetNode) -> anyhow::Result<u64> {
        let url = node.listeners.metrics.parse().with_context(|| format!("{} has no URL for its metrics", node.name))?;
        // Pass the fleet's CA, because the HTTP client cannot be built without a root certificate, and the machine may have none.
        let client = web::client(&url, Some(Trust::ca_file(&self.ready.ca_file)?), CALL_TIMEOUT)?;
        let (_, _, metrics) = web::send(&node.name, client.get(url), METRICS_LEN_MAX).await?;
        let value = |line: &str| line.strip_prefix(TRANSIT_COUNTER)?.trim().parse::<u64>().ok();
        let found = String::from_utf8_lossy(&metrics).lines().find_map(value);
        found.with_context(|| format!("the metrics of {} have no {TRANSIT_COUNTER}", node.name))
    }
}

/// Waits until a packet from `src` would reach `dst` through exactly this many nodes.
async fn await_route(operator: &mut Operator, src: &Guest, dst: &Guest, nodes: usize) -> anyhow::Result<Trace> {
    let began = Instant::now();
    poll(LOOK_INTERVAL, async || {
        let trace = Trace::fetch(operator, KeyArg(src.key), KeyArg(dst.key)).await?;
        if trace.delivered && trace.hops.len() == nodes {
            return Ok(Polled::Done(trace));
        }
        let late =
            anyhow!("there is no path through {nodes} nodes after {} s:\n{}", REROUTE_WAIT.as_secs(), indented(&trace.text("")));
        Ok(Polled::pending_for(began, REROUTE_WAIT, Err(late)))
    })
    .await
}
