//! Numbered packets between clients that stay connected, each checked where it arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_client::{Client, ClientBuilder, ClientEvent, ClientHandle, Endpoint, Event, Trust};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How often each client sends to each other one, unless a test needs more.
pub(crate) const PACE: Duration = Duration::from_millis(50);
/// A packet may be under way through a node for so long when that node ends.
const UNDER_WAY: Duration = Duration::from_millis(500);
/// A packet that has not arrived by then never will.
const ARRIVAL: Duration = Duration::from_secs(5);

/// While a node restarts, packets from and to its clients may be lost: no others.
#[derive(Debug)]
pub(crate) struct Restart {
    pub(crate) node: String,
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// A client of every node, each sending to all others.
pub(crate) struct Traffic {
    peers: Arc<Vec<Peer>>,
    ledger: Arc<Mutex<Ledger>>,
    tasks: TaskTracker,
    sending: CancellationToken,
    connected: CancellationToken,
}

#[derive(Debug)]
struct Peer {
    node: String,
    key: NodePublic,
    handle: ClientHandle,
}

/// Sender and receiver, by their places among the peers.
type Pair = (usize, usize);

#[derive(Debug, Default)]
struct Ledger {
    /// When each packet was sent, by its number; `None`: there was no connection to send it by.
    sent: BTreeMap<Pair, Vec<Option<Instant>>>,
    arrived: BTreeMap<Pair, BTreeSet<usize>>,
    faults: Vec<String>,
}

impl Traffic {
    /// A client at each of these nodes, talking.
    pub(crate) async fn start(cluster: &Cluster, nodes: &[&str]) -> anyhow::Result<Self> {
        let at = |node: &&str| -> anyhow::Result<(String, ClientBuilder)> {
            let endpoint = Endpoint::at(cluster.node(node).listeners.derp.parse()?, &format!("{node}.causeway.test"));
            let builder = ClientBuilder::new(NodePrivate::generate()).endpoint(endpoint).ca_file(&cluster.ready().ca_file)?;
            Ok(((*node).to_owned(), builder))
        };
        let traffic = Self::connect(nodes.iter().map(at).collect::<Result<_, _>>()?)?;
        traffic.wait_held(cluster, nodes).await?;
        traffic.talk(PACE);
        Ok(traffic)
    }

    /// A client for each node of these regions, who prefers that node and takes the next one when it is let go. They do not talk yet.
    pub(crate) fn roaming(map: &DerpMap, regions: &[RegionId], trust: &Trust) -> anyhow::Result<Self> {
        let mut ends = Vec::new();
        for id in regions {
            for (first, node) in map.regions[id].nodes.iter().enumerate() {
                let mut map = map.clone();
                map.regions.get_mut(id).context("a region")?.nodes.rotate_left(first);
                let builder = ClientBuilder::new(NodePrivate::generate()).region(Arc::new(map), *id).trust(trust.clone());
                ends.push((node.name.clone(), builder));
            }
        }
        Self::connect(ends)
    }

    /// Clients that go where they are told, each by a name for its place, and do not talk yet.
    fn connect(ends: Vec<(String, ClientBuilder)>) -> anyhow::Result<Self> {
        let (tasks, sending, connected) = (TaskTracker::new(), CancellationToken::new(), CancellationToken::new());
        let (mut peers, mut clients) = (Vec::new(), Vec::new());
        for (node, builder) in ends {
            let key = NodePrivate::generate();
            let client = builder.key(key.clone()).start(&tasks, &connected)?;
            peers.push(Peer { node, key: key.public(), handle: client.handle().clone() });
            clients.push(client);
        }
        let traffic = Self { peers: Arc::new(peers), ledger: Arc::default(), tasks, sending, connected };
        for (place, client) in clients.into_iter().enumerate() {
            traffic.tasks.spawn(receive(place, client, Arc::clone(&traffic.peers), Arc::clone(&traffic.ledger)));
        }
        Ok(traffic)
    }

    /// Everybody sends to everybody from now on. All nodes should know them by then.
    pub(crate) fn talk(&self, pace: Duration) {
        for place in 0..self.peers.len() {
            let sending = send(place, pace, Arc::clone(&self.peers), Arc::clone(&self.ledger));
            let stop = self.sending.clone();
            self.tasks.spawn(async move { stop.run_until_cancelled(sending).await });
        }
    }

    pub(crate) fn clients(&self) -> usize {
        self.peers.len()
    }

    /// The key of the client at `node`.
    pub(crate) fn key(&self, node: &str) -> NodePublic {
        self.peers.iter().find(|peer| peer.node == node).map_or_else(|| panic!("no client at {node}"), |peer| peer.key)
    }

    /// Waits until each client is connected, and all of `observers` find it at its node.
    pub(crate) async fn wait_held(&self, cluster: &Cluster, observers: &[&str]) -> anyhow::Result<()> {
        for peer in self.peers.iter() {
            let connected = tokio::time::timeout(Duration::from_secs(30), peer.handle.connected());
            connected.await.with_context(|| format!("no connection to {}", peer.node))?.context("the client is closed")?;
            cluster.wait_held(observers, peer.key, &peer.node, DEADLINE).await?;
        }
        Ok(())
    }

    async fn disconnect(&self) -> anyhow::Result<()> {
        self.connected.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        let faults = &self.ledger.lock().faults;
        ensure!(faults.is_empty(), "{} faults, such as {:?}", faults.len(), &faults[..faults.len().min(5)]);
        Ok(())
    }

    /// Ends the traffic, and checks it: every packet came once, unchanged, from its sender to its receiver, or was lost by a restart.
    pub(crate) async fn finish(self, restarts: &[Restart]) -> anyhow::Result<()> {
        self.sending.cancel();
        let excused = |lost: &Lost| {
            let ends = [&self.peers[lost.pair.0].node, &self.peers[lost.pair.1].node];
            restarts
                .iter()
                .any(|restart| ends.contains(&&restart.node) && restart.from < lost.sent + UNDER_WAY && lost.sent < restart.until)
        };
        let mut missing = Vec::new();
        let arrived = wait_for("the last packets", ARRIVAL, async || {
            missing = self.ledger.lock().lost();
            missing.retain(|lost| !excused(lost));
            Ok(missing.is_empty().then_some(()))
        });
        let arrived = arrived.await;
        self.disconnect().await?;

        let ledger = self.ledger.lock();
        let told = |lost: &Lost| {
            let since = restarts.iter().filter(|restart| restart.from <= lost.sent).max_by_key(|restart| restart.from);
            let since = since.map(|restart| format!(", {:?} after {} went", lost.sent - restart.from, restart.node));
            let (from, to) = (&self.peers[lost.pair.0].node, &self.peers[lost.pair.1].node);
            format!("{from} to {to}, number {}{}", lost.number, since.unwrap_or_default())
        };
        let some: Vec<_> = missing.iter().take(20).map(told).collect();
        arrived.with_context(|| format!("{} packets are lost that no restart touched: {some:#?}", missing.len()))?;
        let sent: usize = ledger.sent.values().map(|sent| sent.iter().flatten().count()).sum();
        let lost = ledger.lost().len();
        println!("{sent} packets sent, {lost} lost by {} restarts", restarts.len());
        // Every pair has talked, and a restart costs its own clients seconds, not minutes.
        ensure!(
            ledger.arrived.len() == self.peers.len() * (self.peers.len() - 1) && lost * 3 < sent,
            "{lost} of {sent} packets are lost"
        );
        Ok(())
    }
}

struct Lost {
    pair: Pair,
    number: usize,
    sent: Instant,
}

impl Ledger {
    fn lost(&self) -> Vec<Lost> {
        let none = BTreeSet::new();
        let of_pair = |(pair, sent): (&Pair, &Vec<Option<Instant>>)| {
            let arrived = self.arrived.get(pair).unwrap_or(&none);
            let sent = sent.iter().enumerate().filter(|(number, _)| !arrived.contains(number));
            sent.filter_map(|(number, sent)| sent.map(|sent| Lost { pair: *pair, number, sent })).collect::<Vec<_>>()
        };
        self.sent.iter().flat_map(of_pair).collect()
    }

    /// Notes a packet that came to `to`.
    fn arrive(&mut self, to: usize, src: NodePublic, packet: &[u8], peers: &[Peer]) {
        let Some((from, number)) = read(packet, to) else {
            self.faults.push(format!("{} got what nobody sent to it: {:?}", peers[to].node, packet.escape_ascii().to_string()));
            return;
        };
        let name = format!("number {number} from {from} to {}", peers[to].node);
        if peers.get(from).is_none_or(|peer| peer.key != src) {
            self.faults.push(format!("{name} came as if from {src}"));
        }
        if !self.arrived.entry((from, to)).or_default().insert(number) {
            self.faults.push(format!("{name} came twice"));
        }
    }
}

/// Bytes that follow from the numbers, so that whoever gets them can tell whether they are whole.
fn packet(from: usize, to: usize, number: usize) -> Vec<u8> {
    let mut packet = format!("{from} {to} {number} ").into_bytes();
    packet.extend((0..number * 37 % 1100).map(|at| (from + to + number + at) as u8));
    packet
}

/// Sender and number of a packet, if it is whole and meant for `to`.
fn read(bytes: &[u8], to: usize) -> Option<(usize, usize)> {
    let mut words = bytes.splitn(4, |byte| *byte == b' ').map(|word| std::str::from_utf8(word).ok()?.parse::<usize>().ok());
    let (from, _, number) = (words.next()??, words.next()??, words.next()??);
    (packet(from, to, number) == bytes).then_some((from, number))
}

async fn send(from: usize, pace: Duration, peers: Arc<Vec<Peer>>, ledger: Arc<Mutex<Ledger>>) {
    let mut ticks = tokio::time::interval(pace);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        for to in (0..peers.len()).filter(|to| *to != from) {
            let number = {
                let mut ledger = ledger.lock();
                let sent = ledger.sent.entry((from, to)).or_default();
                sent.push(Some(Instant::now()));
                sent.len() - 1
            };
            if peers[from].handle.send(&peers[to].key, &packet(from, to, number)).await.is_err() {
                ledger.lock().sent.entry((from, to)).or_default()[number] = None;
            }
        }
    }
}

async fn receive(to: usize, mut client: Client, peers: Arc<Vec<Peer>>, ledger: Arc<Mutex<Ledger>>) {
    while let Some(event) = client.recv().await {
        if let ClientEvent::Received { event: Event::Packet { src, payload }, .. } = event {
            ledger.lock().arrive(to, src, &payload, &peers);
        }
    }
}
