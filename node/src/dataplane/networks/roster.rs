//! Rosters, which map client keys to machine and user names. Each roster comes from one source, such as a control server.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use causeway_proto::key::NodePublic;
use causeway_proto::network::clean_name;

/// A client's identity in its control plane. Any field may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Machine {
    /// Stays the same when the client gets a new key.
    pub(crate) id: Box<str>,
    pub(crate) name: Box<str>,
    pub(crate) user: Box<str>,
    /// Its addresses in the tailnet.
    pub(crate) addresses: Box<[IpAddr]>,
    /// `None` if the source does not report it.
    pub(crate) expiry: Option<Expiry>,
}

/// When a machine's login expires. See [`LinkReport`] for how that affects its admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    NotDue,
    InHeadscale { at_us: u64 },
    PassedInTailscale,
}

impl Expiry {
    /// The control server in which the login has expired, if it has.
    pub(crate) const fn passed_in(self, now_us: u64) -> Option<&'static str> {
        match self {
            Self::InHeadscale { at_us } if at_us <= now_us => Some("Headscale"),
            Self::PassedInTailscale => Some("Tailscale"),
            Self::NotDue | Self::InHeadscale { .. } => None,
        }
    }
}

impl Machine {
    /// Creates a machine from untrusted text, which is sanitised.
    pub(crate) fn new(id: &str, name: &str, user: &str) -> Self {
        Self { id: clean_name(id).into(), name: clean_name(name).into(), user: clean_name(user).into(), ..Self::default() }
    }

    /// Adds those of `addresses` that are valid. A machine has one of each family.
    pub(crate) fn at(self, addresses: &[String]) -> Self {
        Self { addresses: addresses.iter().filter_map(|address| address.parse().ok()).take(2).collect(), ..self }
    }

    /// As [`Self::new`], for a Tailscale device. Its name is the first label of its MagicDNS name, or else its host name.
    pub(crate) fn of_tailscale(id: &str, dns_name: &str, host_name: &str, user: &str) -> Self {
        Self::new(id, dns_name.split('.').next().filter(|label| !label.is_empty()).unwrap_or(host_name), user)
    }
}

pub(crate) type Roster = HashMap<NodePublic, Machine>;

/// The list of machines that a network's link has confirmed recently. The network refuses those whose login has expired.
#[derive(Debug)]
pub(crate) struct LinkReport {
    pub(crate) machines: Arc<Roster>,
    /// When the list stops counting, unless the link confirms it again.
    pub(crate) valid_until: Instant,
}

impl LinkReport {
    pub(crate) fn has_expired(&self, key: &NodePublic, now_us: u64) -> bool {
        self.machines.get(key).and_then(|machine| machine.expiry?.passed_in(now_us)).is_some()
    }

    /// The keys whose login has an expiry time, with that time.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = (NodePublic, u64)> {
        self.machines.iter().filter_map(|(key, machine)| match machine.expiry? {
            Expiry::InHeadscale { at_us } => Some((*key, at_us)),
            Expiry::NotDue | Expiry::PassedInTailscale => None,
        })
    }
}

/// A roster that its source replaces as a whole. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SharedRoster(Arc<ArcSwap<Roster>>);

impl std::fmt::Debug for SharedRoster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} machines", self.load().len())
    }
}

impl SharedRoster {
    pub(crate) fn load(&self) -> arc_swap::Guard<Arc<Roster>> {
        self.0.load()
    }

    pub(crate) fn load_full(&self) -> Arc<Roster> {
        self.0.load_full()
    }

    /// Returns whether `roster` differs. An equal one is not stored, so that readers can detect changes by comparing pointers.
    pub(crate) fn replace(&self, roster: Roster) -> bool {
        let has_changed = **self.load() != roster;
        if has_changed {
            self.0.store(Arc::new(roster));
        }
        has_changed
    }
}
