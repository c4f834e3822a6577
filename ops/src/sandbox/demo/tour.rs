//! What the demo shows, in order.

mod detour;

use std::time::Duration;

use causeway_proto::time::whole_us;
use causeway_rpc::v1;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::mesh_proxy::MeshProxy;
use super::traffic::{EXAMPLES, Traffic};
use crate::base::failure::Failure;
use crate::base::output::{Output, Table, microseconds};
use crate::base::poll::{Polled, poll};
use crate::base::quote;
use crate::base::values::KeyArg;
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT, Target, open};
use crate::client::monitor::FleetClient;
use crate::install::ready::{FleetNode, FleetReady};
use crate::observe::presence::{Entry, Space};
use crate::observe::trace::Trace;
use crate::observe::ui::Console;
use crate::operate::formation::wait_healthy;
use crate::sandbox::demo::bring_up::DemoFleet;
use crate::sandbox::demo::guests::{Guest, Guests, arrive};
use crate::sandbox::program;

/// Packets per ordered pair of regions.
const PACKETS: u64 = 20;
/// Packets sent while a node is killed, and the time between two.
const PACKETS_DURING_KILL: u64 = 200;
const PACKET_INTERVAL: Duration = Duration::from_millis(5);
/// How long the fleet may take until every node knows every client.
const KNOWN_WAIT: Duration = Duration::from_secs(5);
/// How long the fleet may take to notice a dead node.
const NOTICED_WAIT: Duration = Duration::from_secs(10);
/// How long the fleet may take to be healthy after a fault has ended.
const RECOVERY_WAIT: Duration = Duration::from_secs(60);
/// How long a call to a node may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The polling interval while waiting for a condition.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the tour. With `hold`, it then serves the console and relays traffic until the future is dropped.
/// The nodes connect to each other through `proxy`, so that the tour can cut a mesh link.
pub(crate) async fn run(
    fleet: &DemoFleet,
    proxy: &MeshProxy,
    ready: &FleetReady,
    hold: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut tour = Tour { ready, output, steps: 0 };
    let mut guests = tour.connect().await?;
    tour.send_across(&mut guests).await?;
    tour.ask_presence(&guests).await?;
    tour.cut_a_link(proxy, &mut guests).await?;
    let victim = tour.lose_a_node(fleet, &mut guests).await?;
    tour.recover(fleet, &victim).await?;
    if hold { tour.serve_console(guests).await } else { Ok(()) }
}

struct Tour<'a, 'o> {
    ready: &'a FleetReady,
    output: &'a mut Output<'o>,
    /// How many steps have begun.
    steps: u32,
}

impl Tour<'_, '_> {
    fn say(&mut self, text: &str) -> Result<(), Failure> {
        Ok(self.output.raw(format!("{text}\n").as_bytes())?)
    }

    fn step(&mut self, title: &str) -> Result<(), Failure> {
        self.steps += 1;
        self.say(&format!("{}. {title}", self.steps))
    }

    /// The node a client is connected to.
    fn node_of(&self, guest: &Guest) -> anyhow::Result<&FleetNode> {
        let key = guest.node().map(|key| key.to_untyped_hex()).unwrap_or_default();
        let found = self.ready.nodes.iter().find(|node| node.derp_public_key == key);
        found.ok_or_else(|| anyhow::anyhow!("the client in region {} is not connected to any node of the fleet", guest.region))
    }

    async fn operator_of(&self, guest: &Guest) -> anyhow::Result<Operator> {
        Ok(operator(self.node_of(guest)?).await?)
    }

    async fn connect(&mut self) -> Result<Guests, Failure> {
        let (map, guests) = arrive(&self.ready.derpmap_url, &self.ready.ca_file).await?;
        self.say("")?;
        self.step(&format!("The DERP map lists {} regions; one client connects to each:", map.regions.len()))?;
        let mut table = Table::new(["  REGION", "CLIENT", "NODE"]);
        for guest in &guests.all {
            table.row([format!("  {}", guest.region), guest.key.to_text(), self.node_of(guest)?.name.clone()]);
        }
        self.say(&table.to_string())?;
        let began = Instant::now();
        for node in &self.ready.nodes {
            let mut operator = operator(node).await?;
            for guest in &guests.all {
                until_known(&mut operator, guest, node).await?;
            }
        }
        let took = micros(began.elapsed());
        self.say(&format!("   Every node can locate every client: querying all {} took {took}.\n", self.ready.nodes.len()))?;
        Ok(guests)
    }

    async fn send_across(&mut self, guests: &mut Guests) -> Result<(), Failure> {
        self.step(&format!("Sending {PACKETS} packets between each pair of regions:"))?;
        let mut table = Table::new(["  FROM", "TO", "PATH", "ARRIVED", "MEDIAN", "SLOWEST"]);
        for (from, to) in pairs(guests.all.len()) {
            let mut operator = self.operator_of(&guests.all[from]).await?;
            let (src, dst) = two(&mut guests.all, from, to);
            let trace = Trace::fetch(&mut operator, KeyArg(src.key), KeyArg(dst.key)).await?;
            let mut latencies = Vec::new();
            for number in 0..PACKETS {
                latencies.extend(src.send(dst, number).await?);
            }
            latencies.sort();
            let shown = |latency: Option<&Duration>| latency.map(|latency| micros(*latency)).unwrap_or_default();
            table.row([
                format!("  {}", src.region),
                dst.region.clone(),
                trace.path(),
                format!("{} of {PACKETS}", latencies.len()),
                shown(latencies.get(latencies.len() / 2)),
                shown(latencies.last()),
            ]);
            if latencies.len() as u64 != PACKETS {
                self.say(&table.to_string())?;
                let lost = PACKETS - latencies.len() as u64;
                return Err(anyhow::anyhow!("{lost} of {PACKETS} packets from {} to {} were lost", src.region, dst.region).into());
            }
        }
        self.say(&table.to_string())
    }

    async fn ask_presence(&mut self, guests: &Guests) -> Result<(), Failure> {
        let [first, .., last] = guests.all.as_slice() else {
            return Err(anyhow::anyhow!("the DERP map has fewer than two regions").into());
        };
        let node = self.node_of(first)?.clone();
        let mut operator = operator(&node).await?;
        self.step(&format!(
            "Where is the client in region {} connected? Asking {}, in region {}:\n\
             \x20  $ {} presence get {}",
            last.region,
            node.name,
            node.region,
            causeway_at(&node),
            last.key.to_text()
        ))?;
        let entry = Entry::fetch(&mut operator, KeyArg(last.key), Space::Derp, false).await?;
        self.say(&indented(&entry.text()))?;
        let counts = operator.count_presence(v1::CountPresenceRequest::default()).await?.into_inner();
        self.say(&format!("   {} clients are connected to the fleet.\n", counts.keys))
    }

    /// Returns the node that was killed.
    async fn lose_a_node(&mut self, fleet: &DemoFleet, guests: &mut Guests) -> Result<FleetNode, Failure> {
        let last = guests.all.len() - 1;
        let victim = self.node_of(&guests.all[last])?.clone();
        self.step(&format!(
            "Killing node {} (SIGKILL), to which the client in region {} is connected:",
            victim.name, victim.region
        ))?;
        let before = guests.all[last].node();
        let (others, hit) = guests.all.split_at_mut(last);
        let hit = &mut hit[0];
        let (src, dst) = two(others, 0, 1);
        let killed = async {
            tokio::time::sleep(PACKET_INTERVAL * 20).await;
            let at = Instant::now();
            fleet.crash(&victim.name).await?;
            hit.connected_elsewhere(before).await?;
            anyhow::Ok(at.elapsed())
        };
        let (arrived, back_after) = tokio::join!(stream(src, dst), killed);
        let (arrived, back_after) = (arrived?, back_after?);
        self.say(&format!(
            "   Meanwhile {} -> {}: {arrived} of {PACKETS_DURING_KILL} packets arrived, one every {} ms.",
            guests.all[0].region,
            guests.all[1].region,
            PACKET_INTERVAL.as_millis()
        ))?;
        if arrived != PACKETS_DURING_KILL {
            return Err(anyhow::anyhow!("packets between unaffected nodes were lost when {} was killed", victim.name).into());
        }
        let now_at = self.node_of(&guests.all[last])?.name.clone();
        self.say(&format!(
            "   The client in region {} reconnected to {now_at} after {} ms.",
            victim.region,
            back_after.as_millis()
        ))?;
        self.reach_again(guests, last).await?;
        self.notice(&victim).await?;
        Ok(victim)
    }

    /// Shows that the client that moved is reachable from everywhere.
    async fn reach_again(&mut self, guests: &mut Guests, moved: usize) -> Result<(), Failure> {
        for from in 0..moved {
            let mut operator = self.operator_of(&guests.all[from]).await?;
            let node = self.node_of(&guests.all[from])?.clone();
            until_known(&mut operator, &guests.all[moved], &node).await?;
            let (src, dst) = two(&mut guests.all, from, moved);
            // The dead node's claim is ignored after the first failed packet, or once its heartbeats stop, so only a few
            // packets are lost.
            let began = Instant::now();
            let mut number = 1_000_000;
            let latency = loop {
                if let Some(latency) = src.send(dst, number).await? {
                    break latency;
                }
                number += 1;
                if began.elapsed() > NOTICED_WAIT {
                    return Err(
                        anyhow::anyhow!("{} cannot reach the client in {} after it reconnected", src.region, dst.region).into()
                    );
                }
            };
            let trace = Trace::fetch(&mut operator, KeyArg(src.key), KeyArg(dst.key)).await?;
            let line = format!("   {} -> {}: {} in {}.", src.region, dst.region, trace.path(), micros(latency));
            self.say(&line)?;
        }
        Ok(())
    }

    async fn notice(&mut self, victim: &FleetNode) -> Result<(), Failure> {
        let alive = self.ready.nodes.iter().find(|node| node.region != victim.region).cloned();
        let alive = alive.ok_or_else(|| anyhow::anyhow!("the fleet has only one region"))?;
        let mut operator = operator(&alive).await?;
        let began = Instant::now();
        let status = poll::<_, Failure>(LOOK_INTERVAL, async || {
            let status = operator.cluster_status().await?;
            Ok(if status.problems.is_empty() {
                Polled::pending_for(began, NOTICED_WAIT, Ok(status))
            } else {
                Polled::Done(status)
            })
        })
        .await?;
        self.say(&format!("   $ {} cluster status", causeway_at(&alive)))?;
        for problem in &status.problems {
            self.say(&format!("   problem: {problem}"))?;
        }
        self.say("")
    }

    async fn recover(&mut self, fleet: &DemoFleet, victim: &FleetNode) -> Result<(), Failure> {
        self.step(&format!("Restarting node {}:", victim.name))?;
        let began = Instant::now();
        fleet.restart(&victim.name).await?;
        self.await_health().await?;
        self.say(&format!("   The fleet is healthy again after {} ms.\n", began.elapsed().as_millis()))
    }

    async fn await_health(&self) -> anyhow::Result<()> {
        let asked = |node: &FleetNode| Asked { name: node.name.clone(), socket: node.listeners.operator_socket.clone().into() };
        wait_healthy(&self.ready.nodes.iter().map(asked).collect::<Vec<_>>(), RECOVERY_WAIT).await.map(drop)
    }

    /// Serves the web console with generated traffic. The tour's `guests` stay connected, so that the commands that it has shown
    /// keep working.
    async fn serve_console(&mut self, guests: Guests) -> Result<(), Failure> {
        let target = Target::Socket(self.ready.operator_socket.clone());
        let traffic = Traffic::connect(guests, self.ready, &open(&target, DEFAULT_TIMEOUT).await?).await?;
        let console = Console::bind(FleetClient::connect_to(target, DEFAULT_TIMEOUT).await?, ([127, 0, 0, 1], 0).into()).await?;
        self.suggest_commands()?;
        self.say(&format!(
            "DERP map  {}  (CA certificate: {})\nConsole   {}\n\nPress Ctrl-C to stop the demo and remove the fleet.",
            self.ready.derpmap_url,
            quote::path(&self.ready.ca_file),
            console.url()
        ))?;
        tokio::select! {
            served = console.serve() => served,
            never = traffic.run() => match never {},
        }
    }

    /// Prints commands for the user to try, each of which works by itself. `top` is last, because it would read the lines that
    /// are pasted after it.
    fn suggest_commands(&mut self) -> Result<(), Failure> {
        let Some(node) = self.ready.nodes.first() else { return Ok(()) };
        let (causeway, [from, to]) = (causeway_at(node), EXAMPLES);
        self.say(&format!(
            "Try these in another terminal, in this directory:\n\
             \x20  {causeway} trace {from} {to}\n\
             \x20  {causeway} presence get {to}\n\
             \x20  {causeway} status\n\
             \x20  {causeway} events\n\
             \x20  {causeway} top\n\
             To type only `causeway COMMAND` there, first run:\n\
             \x20  {}\n",
            program::export_command(node.listeners.operator_socket.as_ref()),
        ))
    }
}

/// The start of a command line that queries `node`.
fn causeway_at(node: &FleetNode) -> String {
    format!("{} --socket {}", program::word(), quote::shell(&node.listeners.operator_socket))
}

async fn operator(node: &FleetNode) -> Result<Operator, Failure> {
    open(&Target::Socket(node.listeners.operator_socket.clone().into()), CALL_TIMEOUT).await
}

/// Waits until a node knows a valid claim for the client.
async fn until_known(operator: &mut Operator, guest: &Guest, node: &FleetNode) -> anyhow::Result<()> {
    let began = Instant::now();
    poll(LOOK_INTERVAL, async || match Entry::fetch(operator, KeyArg(guest.key), Space::Derp, false).await {
        Ok(entry) if entry.claims.iter().any(|claim| claim.valid) => Ok(Polled::Done(())),
        Ok(_) | Err(Failure::NotFound(_)) => {
            let late = anyhow::anyhow!(
                "{} has not located the client in region {} after {} s",
                node.name,
                guest.region,
                KNOWN_WAIT.as_secs()
            );
            Ok(Polled::pending_for(began, KNOWN_WAIT, Err(late)))
        }
        Err(error) => Err(error.into()),
    })
    .await
}

/// Sends packets at a steady pace; returns how many arrived.
async fn stream(src: &Guest, dst: &mut Guest) -> anyhow::Result<u64> {
    let mut pace = interval(PACKET_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut arrived = 0;
    for number in 0..PACKETS_DURING_KILL {
        pace.tick().await;
        arrived += u64::from(src.send(dst, PACKETS + number).await?.is_some());
    }
    Ok(arrived)
}

/// All ordered pairs of different numbers below `count`.
fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |from| (0..count).filter(move |&to| to != from).map(move |to| (from, to)))
}

/// Borrows two different guests at once.
fn two(guests: &mut [Guest], from: usize, to: usize) -> (&Guest, &mut Guest) {
    let (low, high) = guests.split_at_mut(from.max(to));
    if from < to { (&low[from], &mut high[0]) } else { (&high[0], &mut low[to]) }
}

fn micros(duration: Duration) -> String {
    microseconds(whole_us(duration))
}

fn indented(text: &str) -> String {
    text.lines().map(|line| format!("   {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ordered_pair_comes_once() {
        let all: Vec<_> = pairs(3).collect();
        assert_eq!(all, [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]);
    }
}
