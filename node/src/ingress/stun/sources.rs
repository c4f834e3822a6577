//! Detects a proxy that hides clients' addresses. All requests then come from one address, which every client is given
//! as its own.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_client::is_private;
use parking_lot::Mutex;

use crate::server::listener::advertise::Advertise;

/// This many source ports of one address indicate many clients, or one that keeps opening new sockets.
const PORTS_THRESHOLD: usize = 8;

/// Detection restarts after this time, because a proxy may have been added.
const PERIOD: Duration = Duration::from_secs(600);

/// Maximum number of client sockets that are remembered in order to recognise their second request. At this limit, all are
/// forgotten.
const SOCKETS_MAX: usize = 4_096;

/// The sources of recent requests.
#[derive(Debug)]
pub(super) struct Sources {
    since: Instant,
    seen: Seen,
    /// The sockets that have sent a request in this period.
    sockets: HashSet<SocketAddr>,
    /// The address of all requests, if they come from many ports of a single address.
    only: Arc<Mutex<Option<IpAddr>>>,
}

#[derive(Debug)]
enum Seen {
    Nobody,
    One(IpAddr, BTreeSet<u16>),
    Several,
}

impl Sources {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, seen: Seen::Nobody, sockets: HashSet::new(), only: Arc::default() }
    }

    /// Returns the health check that warns if a public node gets all its requests from one private address.
    pub(super) fn hidden_clients(&self, advertise: &Advertise) -> impl Fn() -> Vec<String> + Send + Sync + use<> {
        let Advertise { host_name, ipv4, .. } = advertise;
        let is_public = match ipv4.parse().or_else(|_| host_name.parse()) {
            Ok(address) => !is_private(address),
            Err(_) => host_name != "localhost",
        };
        let only = Arc::clone(&self.only);
        move || {
            let hidden = only.lock().filter(|source| is_public && is_private(*source));
            let said = |source| {
                format!(
                    "all STUN requests come from {source}: a proxy hides the clients' addresses, so they receive {source} \
                     as their public address; route UDP directly to stun.listen, or set stun.listen = \"\""
                )
            };
            hidden.map(said).into_iter().collect()
        }
    }

    /// Records a request. A socket is counted only from its second request on: clients reuse their socket, whereas each probe or
    /// check opens a new one.
    pub(super) fn note(&mut self, from: SocketAddr, now: Instant) {
        if now.saturating_duration_since(self.since) >= PERIOD {
            (self.since, self.seen) = (now, Seen::Nobody);
            self.sockets.clear();
        }
        if self.sockets.len() >= SOCKETS_MAX {
            self.sockets.clear();
        }
        if matches!(self.seen, Seen::Several) || self.sockets.insert(from) {
            return;
        }
        let ip = from.ip().to_canonical();
        match &mut self.seen {
            Seen::Several => {}
            Seen::Nobody => self.seen = Seen::One(ip, BTreeSet::from([from.port()])),
            Seen::One(one, ports) if *one == ip => {
                if ports.len() < PORTS_THRESHOLD && ports.insert(from.port()) && ports.len() == PORTS_THRESHOLD {
                    *self.only.lock() = Some(ip);
                }
            }
            Seen::One(..) => {
                self.seen = Seen::Several;
                *self.only.lock() = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_with_many_ports_is_told_until_another_one_asks() {
        let start = Instant::now();
        let mut sources = Sources::new(start);
        let only = Arc::clone(&sources.only);
        let from = |host: u8, port: u16| SocketAddr::from(([172, 17, 0, host], port));
        for _ in 0..100 {
            sources.note(from(1, 41641), start);
        }
        assert_eq!(*only.lock(), None, "one client that asks often");
        (0..8).for_each(|port| sources.note(from(1, port), start));
        assert_eq!(*only.lock(), None, "probes, which ask once from each port");
        (0..8).for_each(|port| sources.note(from(1, port), start));
        assert_eq!(*only.lock(), Some([172, 17, 0, 1].into()));
        (0..2).for_each(|_| sources.note(from(2, 1), start));
        (0..8).for_each(|port| sources.note(from(1, port), start));
        assert_eq!(*only.lock(), None);
        (0..16).for_each(|request| sources.note(from(1, request / 2), start + PERIOD));
        assert_eq!(*only.lock(), Some([172, 17, 0, 1].into()), "a proxy that came later");
    }
}
