//! Direct paths between peers: finds one by UDP hole punching, and falls back to the relay when it fails.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use causeway_proto::backoff::Backoff;
use causeway_proto::quicpipe::ConnectionId;
use causeway_proto::quicpipe::direct::{ADDRESSES_MAX, Probe, ProbeKey, REACH_LEN_MAX, Reach, may_be_peer};
use causeway_proto::quicpipe::registration::Registered;
use quinn::{RecvStream, SendStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::ids::Ids;
use super::way::RelaySocket;

/// Maximum received probes that wait to be processed.
const PROBES_MAX: usize = 32;

/// When each address is probed, in milliseconds since the start of a search.
const ASKED_AFTER_MS: [u64; 5] = [0, 100, 300, 800, 2000];
/// Maximum source addresses that the other peer has not advertised. A NAT between the peers may assign such addresses.
const UNNAMED_MAX: usize = 4;

/// Maximum outstanding probes. Most are answered at once or never.
const ASKED_MAX: usize = 128;

/// How often a working path is probed, and how long it may stay silent before it counts as dead.
const ASK_PACE: Duration = Duration::from_millis(500);
const DEAD_AFTER: Duration = Duration::from_secs(2);

/// Bounds of the backoff after which peers without a path exchange their addresses again.
const SEARCH_MIN: Duration = Duration::from_secs(10);
const SEARCH_MAX: Duration = Duration::from_secs(600);

/// A practically infinite timeout for the responding peer, because only the leading peer restarts a search.
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);

/// Searches for a direct path to the other peer of one connection. Dropping it returns the connection to the relay.
pub(super) struct Search<'a, OnChange> {
    relay_socket: &'a RelaySocket,
    ids: &'a Ids,
    registered: watch::Receiver<Registered>,
    key: ProbeKey,
    probes: mpsc::Receiver<(Probe, SocketAddr)>,
    /// The other peer's connection ids that are currently routed over a direct path.
    routed: Vec<ConnectionId>,
    on_change: OnChange,
}

impl<OnChange> Drop for Search<'_, OnChange> {
    fn drop(&mut self) {
        self.leave();
        self.relay_socket.paths.forget(&self.key);
    }
}

impl<OnChange> Search<'_, OnChange> {
    fn leave(&mut self) {
        self.relay_socket.paths.leave(self.routed.drain(..));
    }
}

impl<'a, OnChange: FnMut(Option<SocketAddr>)> Search<'a, OnChange> {
    pub(super) fn new(
        relay_socket: &'a RelaySocket,
        ids: &'a Ids,
        registered: watch::Receiver<Registered>,
        on_change: OnChange,
    ) -> Self {
        let (key, (sender, probes)) = (ProbeKey::generate(), mpsc::channel(PROBES_MAX));
        relay_socket.paths.listen(key, sender);
        Self { relay_socket, ids, registered, key, probes, routed: Vec::new(), on_change }
    }

    /// Runs until the stream closes. The peer that `leads` starts each search, and repeats it after a while without a
    /// path. The other peer responds.
    pub(super) async fn run(&mut self, leads: bool, mut send: SendStream, mut receive: RecvStream) -> Option<()> {
        let mut backoff = Backoff::new(SEARCH_MIN, SEARCH_MAX);
        if leads {
            loop {
                self.advertise(&mut send).await?;
                let theirs = read(&mut receive).await?;
                self.follow(&theirs, backoff.next_delay()).await;
            }
        }
        let mut theirs = read(&mut receive).await?;
        loop {
            self.advertise(&mut send).await?;
            theirs = tokio::select! {
                next = read(&mut receive) => next?,
                () = self.follow(&theirs, NEVER) => return None,
            };
        }
    }

    async fn advertise(&self, send: &mut SendStream) -> Option<()> {
        let reach = Reach::new(self.key, self.addresses(), self.ids.near()).encode();
        send.write_all(&u16::try_from(reach.len()).ok()?.to_be_bytes()).await.ok()?;
        send.write_all(&reach).await.ok()
    }

    /// This peer's candidate addresses: the one that the relay observes, and those of the local interfaces.
    fn addresses(&self) -> Vec<SocketAddr> {
        let port = self.relay_socket.port();
        let interfaces =
            if_addrs::get_if_addrs().into_iter().flatten().filter(|interface| interface.is_oper_up() || interface.is_loopback());
        let own = interfaces.map(|interface| SocketAddr::new(interface.ip(), port));
        let mut addresses: Vec<SocketAddr> = Vec::new();
        let observed = self.registered.borrow().observed;
        for address in observed.into_iter().chain(own).map(canonical) {
            if may_be_peer(address, self.relay_socket.relay()) && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Probes the other peer's addresses, and uses the first that answers for as long as it works. Returns after
    /// `patience` without a path.
    async fn follow(&mut self, theirs: &Reach, patience: Duration) {
        self.go_back();
        let began = Instant::now();
        let mut places: Vec<SocketAddr> = Vec::new();
        for address in theirs.addresses.iter().copied().map(canonical) {
            if may_be_peer(address, self.relay_socket.relay()) && !places.contains(&address) {
                places.push(address);
            }
        }
        let (mut rounds, mut asked) = (ASKED_AFTER_MS.into_iter().skip(1), HashMap::new());
        let mut next = Some(began);
        // The current path, and when it last answered.
        let mut path: Option<(SocketAddr, Instant)> = None;
        loop {
            let last = path.map_or(began, |(_, answered)| answered);
            tokio::select! {
                Some((probe, from)) = self.probes.recv() => {
                    let from = canonical(from);
                    match probe {
                        // The sender knows our probe key, so it is the other peer.
                        Probe::Ask(nonce) if may_be_peer(from, self.relay_socket.relay()) => {
                            if !places.contains(&from) {
                                if places.len() >= ADDRESSES_MAX + UNNAMED_MAX {
                                    continue;
                                }
                                places.push(from);
                            }
                            // The peer's probe may have opened a NAT or firewall that blocked ours.
                            if path.is_none() {
                                self.ask(theirs, from, &mut asked);
                            }
                            self.relay_socket.probe(&theirs.key.seal(Probe::Answer(nonce)), from);
                        }
                        Probe::Answer(nonce)
                            if asked.remove(&nonce) == Some(from) && path.is_none_or(|(address, _)| address == from) =>
                        {
                            path = Some((from, Instant::now()));
                            next.get_or_insert(Instant::now() + ASK_PACE);
                            self.enter(theirs, from);
                        }
                        _ => {}
                    }
                }
                () = sleep_until(next.unwrap_or(began)), if next.is_some() => match path {
                    None => {
                        places.clone().into_iter().for_each(|place| self.ask(theirs, place, &mut asked));
                        next = rounds.next().map(|ms| began + Duration::from_millis(ms));
                    }
                    Some((address, answered)) => {
                        if answered.elapsed() > DEAD_AFTER {
                            self.go_back();
                        }
                        self.ask(theirs, address, &mut asked);
                        next = Some(Instant::now() + ASK_PACE);
                    }
                },
                () = sleep_until(last + patience) => return,
            }
        }
    }

    fn ask(&self, theirs: &Reach, place: SocketAddr, asked: &mut HashMap<[u8; 8], SocketAddr>) {
        let nonce = rand::random();
        if asked.len() >= ASKED_MAX {
            asked.clear();
        }
        asked.insert(nonce, place);
        self.relay_socket.probe(&theirs.key.seal(Probe::Ask(nonce)), place);
    }

    fn enter(&mut self, theirs: &Reach, address: SocketAddr) {
        if self.routed.is_empty() && !theirs.ids.is_empty() {
            self.routed.clone_from(&theirs.ids);
            self.relay_socket.paths.enter(&theirs.ids, self.relay_socket.mapped(address));
            (self.on_change)(Some(address));
        }
    }

    fn go_back(&mut self) {
        if !self.routed.is_empty() {
            self.leave();
            (self.on_change)(None);
        }
    }
}

async fn read(receive: &mut RecvStream) -> Option<Reach> {
    let mut len = [0; 2];
    receive.read_exact(&mut len).await.ok()?;
    let len = usize::from(u16::from_be_bytes(len));
    let mut reach = vec![0; Some(len).filter(|len| *len <= REACH_LEN_MAX)?];
    receive.read_exact(&mut reach).await.ok()?;
    Reach::decode(&reach).ok()
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
