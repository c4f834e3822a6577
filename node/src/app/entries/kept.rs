//! Old DERP and STUN listeners that stay open after a configuration change, because clients may still hold a DERP map entry that
//! names them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::served::Served;

/// The addresses of listeners that are kept in addition to the configured ones.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept {
    derp: BTreeSet<SocketAddr>,
    stun: BTreeSet<SocketAddr>,
}

impl Kept {
    /// The listeners that the `previous` DERP map entries need and the `current` one does not have.
    pub(super) fn of<'a>(previous: impl IntoIterator<Item = &'a Served>, current: &Served) -> Self {
        let mut kept = Self::default();
        for served in previous {
            kept.derp.extend(served.derp_listener(current).filter(|address| Some(*address) != current.derp));
            kept.stun.extend(served.stun_listener(current).filter(|address| Some(*address) != current.stun));
        }
        kept
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        Self { derp: &self.derp | &other.derp, stun: &self.stun | &other.stun }
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        Self { derp: &self.derp & &other.derp, stun: &self.stun & &other.stun }
    }

    pub(super) fn difference(&self, other: &Self) -> Self {
        Self { derp: &self.derp - &other.derp, stun: &self.stun - &other.stun }
    }

    /// Whether the old entry `served` needs an additional DERP listener that is not in this set.
    pub(super) fn lacks_derp_of(&self, served: &Served, current: &Served) -> bool {
        !Self::of([served], current).derp.is_subset(&self.derp)
    }

    /// Removes from the old entry `served` each additional listener that is not in this set. The node never binds it again,
    /// because another program may take the port.
    pub(super) fn release_others(&self, served: &mut Served, current: &Served) {
        let others = Self::of([&*served], current).difference(self);
        for (name, addresses, listener) in [("derp", others.derp, &mut served.derp), ("stun", others.stun, &mut served.stun)] {
            if let Some(address) = addresses.first() {
                tracing::info!(%address, "released a previous port: `{name}.listen` has changed, and no link reports that clients need it");
                *listener = None;
            }
        }
    }
}
