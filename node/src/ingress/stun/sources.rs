//! Notices a proxy that hides clients: then all requests come from one address, and every client is told that address as its own.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::server::listener::advertise::Advertise;

/// So many ports of one address are as many clients, or one that asks anew again and again.
const PORTS_TELLING: usize = 8;

/// After so long everything is looked at afresh: a proxy may have come.
const PERIOD: Duration = Duration::from_secs(600);

/// The most sockets remembered until they send a second request. Beyond it, all are forgotten.
const SOCKETS_MAX: usize = 4_096;

/// Where requests came from of late.
#[derive(Debug)]
pub(super) struct Sources {
    since: Instant,
    seen: Seen,
    /// The sockets that have sent a request in this period.
    sockets: HashSet<SocketAddr>,
    /// The only address that requests come from, if there is one and many have asked.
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

    /// Says what is to be said of a single address that all requests come from.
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

    /// Records a request. A socket counts from its second one: clients keep their socket, but each probe or check opens a new one.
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
                if ports.len() < PORTS_TELLING && ports.insert(from.port()) && ports.len() == PORTS_TELLING {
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

/// An address that nobody has on the internet.
fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_private() || v4.is_loopback() || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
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
