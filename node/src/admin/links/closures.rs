//! Decides whether it costs a real machine anything that this node admits no new client of a network, as when it cannot reach
//! Headscale. Until it does, the admitted clients are better off staying here.

use std::collections::BTreeMap;
use std::time::Instant;

use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;

use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::clients::Registry;
use crate::server::admission::Denial;

/// For each closed network: when it closed, and whether it has refused one of its machines since.
#[derive(Default)]
pub(super) struct Closures(BTreeMap<NetworkId, (Instant, bool)>);

impl Closures {
    /// Returns whether the `closed` networks have refused only strangers. Without a list of its machines from `causeway link`, a
    /// network cannot tell.
    pub(super) fn update(&mut self, closed: &[NetworkId], clients: &Registry, now: Instant) -> bool {
        self.0.retain(|network, _| closed.contains(network));
        for network in closed.iter().filter_map(|id| clients.networks().get(*id)) {
            let (since, has_refused) = self.0.entry(network.id).or_insert((now, false));
            let is_current = |key: &NodePublic| {
                let expiry = network.machine(key).and_then(|machine| machine.expiry?.passed_in(wall_clock_us()));
                network.was_reported(key) == Some(true) && expiry.is_none()
            };
            *has_refused =
                *has_refused
                    || !network.has_reported_machines()
                    || clients.refusals().list(now).iter().map(|refused| refused.latest).any(|login| {
                        login.at >= *since && login.reason.label != Denial::Listed.label() && is_current(&login.key)
                    });
        }
        self.0.values().all(|(_, has_refused)| !has_refused)
    }
}
