//! An entry of the DERP map, with what the node needs to serve it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use causeway_client::probe::is_own_address;
use causeway_proto::derpmap::{Node, is_cert_name, is_host_name};
use serde::{Deserialize, Serialize};

use super::own_port::OwnPort;
use crate::admin::links::leads_to;
use crate::server::certificates::previous::{Origin, is_pinned};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    pub(super) entry: Node,
    /// The addresses of the DERP and STUN listeners. One that was released, or that another program has taken, stays `None`, so
    /// that the node does not bind it again after a reboot.
    pub(super) derp: Option<SocketAddr>,
    pub(super) stun: Option<SocketAddr>,
    /// Whether a proxy that terminates TLS is configured.
    pub(super) has_proxy: bool,
    pub(super) certificate: Origin,
    /// Those of the entry's addresses that this machine has ever had. Behind a NAT there are none.
    pub(super) own_addresses: BTreeSet<IpAddr>,
    /// For how many hours this entry has been outdated without `causeway link` reporting that clients hold it.
    pub(super) idle_hours: u8,
    pub(super) stage: Stage,
    /// The port at which clients bypass the reverse proxy. Set only for the current entry. Release 0.4.0 ignores this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) own_port: Option<OwnPort>,
}

/// Whether clients may have received an entry. One that was undone before they did is retired early.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// The entry has been current for only a few minutes.
    New,
    /// The node returned to an earlier entry while this one was new, and no client has used it since.
    Undone,
    /// It has been current for longer, `causeway link` has reported it, or a client has dialled it.
    Established,
}

impl Served {
    pub(super) fn is_valid(&self) -> bool {
        self.entries()
            .all(|entry| is_host_name(&entry.host_name) && is_cert_name(&entry.cert_name) && entry.derp_port().is_some())
    }

    pub(super) fn own_port_entry(&self) -> Option<Node> {
        self.own_port.as_ref().map(|own| own.entry(&self.entry))
    }

    fn entries(&self) -> impl Iterator<Item = Node> {
        std::iter::once(self.entry.clone()).chain(self.own_port_entry())
    }

    /// Splits this into the entries that clients may hold: the proxy's and the own port's. After a change, the two expire
    /// separately.
    pub(super) fn split(mut self) -> Vec<Self> {
        let own = self.own_port.take().filter(|own| own.is_verified);
        let direct = own.map(|own| Self { entry: own.entry(&self.entry), has_proxy: false, ..self.clone() });
        std::iter::once(self).chain(direct).collect()
    }

    /// Keeps the own port verified across a restart, unless the host name, the addresses or the port have changed.
    pub(super) fn keep_verification(&mut self, last_run: &Self) {
        let is_same_host = self.entry.host_name == last_run.entry.host_name && self.addresses() == last_run.addresses();
        if let (Some(own), Some(before)) = (&mut self.own_port, &last_run.own_port) {
            own.is_verified = before.is_verified && is_same_host && own.port == before.port;
        }
    }

    /// Whether this entry fully serves clients that have `held` in their map. STUN is ignored if its listener is off.
    pub(super) fn covers(&self, held: &Node) -> bool {
        let needs_stun = self.stun.is_some() && held.stun_port().is_some();
        self.entries().any(|entry| leads_to(held, &entry)) && (!needs_stun || held.stun_port() == self.entry.stun_port())
    }

    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        let Node { host_name, ipv4, ipv6, .. } = &self.entry;
        [host_name, ipv4, ipv6].into_iter().filter_map(|text| text.parse().ok()).collect()
    }

    /// An address of the entry that this machine no longer has.
    pub(super) fn lost_address(&self) -> Option<IpAddr> {
        self.own_addresses.iter().copied().find(|address| !is_own_address(*address))
    }

    /// Whether clients dial a port other than the listener's.
    pub(super) fn is_forwarded(&self) -> bool {
        self.derp.is_some_and(|listener| Some(listener.port()) != self.entry.derp_port())
    }

    /// Whether clients see a proxy's certificate.
    pub(super) fn is_proxied(&self) -> bool {
        self.has_proxy && self.is_forwarded() && !is_pinned(&self.entry)
    }

    /// Where the DERP connections of this previous entry arrive now.
    pub(super) fn derp_listener(&self, current: &Self) -> Option<SocketAddr> {
        let is_same_forwarded_port =
            self.entry.derp_port == current.entry.derp_port && (self.is_forwarded() || current.is_forwarded());
        if is_same_forwarded_port || self.is_proxied() {
            current.derp
        } else if current.is_forwarded() {
            self.derp
        } else {
            Some(listener_beside(self.derp?, current.derp?))
        }
    }

    /// Where the STUN requests for this previous entry arrive now. `None` if it or `current` has no STUN listener.
    pub(super) fn stun_listener(&self, current: &Self) -> Option<SocketAddr> {
        Some(listener_beside(self.stun?, current.stun?))
    }
}

/// The address to bind for a previous listener. If the operator has since narrowed the listener to one address, that applies here
/// too.
fn listener_beside(previous: SocketAddr, current: SocketAddr) -> SocketAddr {
    let is_covered = previous.port() == current.port() && current.ip().is_unspecified();
    if is_covered || previous.ip().is_unspecified() { SocketAddr::new(current.ip(), previous.port()) } else { previous }
}

impl fmt::Display for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = &self.entry;
        f.write_str(&entry.host_name)?;
        if entry.host_name.parse::<IpAddr>().is_err()
            && let Some(address) = self.addresses().first()
        {
            write!(f, " at {address}")?;
        }
        write!(f, ", port {}{}", entry.derp_port, if is_pinned(entry) { ", pinned" } else { "" })
    }
}
