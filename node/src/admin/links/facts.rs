//! Collects the facts about this node that `causeway link` gets through the node's health reports: where its clients come from,
//! and the RTT to other regions.
//!
//! Every change is sent to all nodes, so the facts are coarse.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::Code;
use causeway_proto::derpmap::cross_listing::RTT_MS_BUDGET_SPENT;
use causeway_proto::id::RegionId;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::tokens::NetworkClients;

use super::Links;
use super::closures::Closures;
use super::hearing::Hearing;
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::ClientConnection;
use crate::dataplane::mesh::Mesh;
use crate::ingress::derp::outside_logins::OutsideLogins;
use crate::server::protocol::context::NodeContext;

/// How often the facts may be updated, which is the period of health reports. It is short, because a node that shuts down must
/// report the departure of its last client before it exits.
const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_SAMPLE: u64 = 4;
/// The most `Ideal-Node` names reported per network. The report of a `causeway link` decides which names count, and must not be
/// able to inflate the health reports.
const IDEAL_NODES_MAX: usize = 128;
const NAME_LEN_MAX: usize = 128;

/// The lowest RTT to each region that this process has seen, in milliseconds.
#[derive(Default)]
struct Distances(BTreeMap<u64, u32>);

impl Distances {
    /// Records an RTT, but only if it is below the lowest so far by more than 2 ms and by more than 5 %.
    fn record(&mut self, region: RegionId, rtt: Duration) {
        let measured = u32::try_from(rtt.as_millis()).unwrap_or(u32::MAX).min(RTT_MS_BUDGET_SPENT - 1);
        let lowest = self.0.entry(region.0).or_insert(measured);
        if lowest.saturating_sub(measured) > (*lowest / 20).max(2) {
            *lowest = measured;
        }
    }
}

impl Links {
    /// Keeps the facts current until the node shuts down.
    pub(crate) fn report_facts(&self, mesh: Arc<Mesh>, node: &NodeContext) {
        let (links, clients, nodes, health) = (self.clone(), Arc::clone(&node.clients), node.nodes.clone(), node.health.clone());
        let logins = OutsideLogins::new(self.status.clone(), &node.advertise);
        let is_outside = move |client: &ClientConnection| logins.is_outside(client.facts().remote.ip().to_canonical());
        let work = async move {
            let (mut distances, mut hearing, mut closures) = (Distances::default(), Hearing::default(), Closures::default());
            for tick in 0_u64.. {
                let is_due = tick % TICKS_PER_SAMPLE == 0;
                if is_due || clients.key_count() == 0 {
                    let connections = clients.real_connections();
                    let logins = connections.iter().map(|client| (client.network, client.software.ideal_node.as_deref()));
                    let summary = summarise(logins, || links.entry_names());
                    let hears_clients = hearing.check(&connections, &is_outside, links.status.is_doubted(), now());
                    let remotes = || connections.iter().map(|client| client.facts().remote.ip().to_canonical());
                    let has_clients = |is_ipv4| remotes().any(|remote| remote.is_ipv4() == is_ipv4 && !remote.is_loopback());
                    links.status.update_relay_facts(|facts| {
                        (facts.has_ipv4_clients, facts.has_ipv6_clients) = (has_clients(true), has_clients(false));
                        facts.clients = summary;
                        facts.hears_clients = hears_clients;
                        facts.has_lost_clients = !hears_clients && hearing.has_pinged();
                    });
                }
                if is_due {
                    let nodes = Arc::clone(&nodes.borrow());
                    for link in mesh.status() {
                        if let (Some(region), Some(rtt)) = (nodes.region_of(link.node), link.round_trip) {
                            distances.record(region, rtt);
                        }
                    }
                    let regions: BTreeSet<u64> = nodes.others().map(|other| other.region_id().0).collect();
                    distances.0.retain(|region, _| regions.contains(region));
                    let is_spent = health.warning_findings().iter().any(|finding| finding.code == Code::EgressBudgetSpent);
                    let rtts_ms = if is_spent {
                        regions.into_iter().map(|id| (id, RTT_MS_BUDGET_SPENT)).collect()
                    } else {
                        distances.0.clone()
                    };
                    let refuses_only_strangers = closures.update(&links.admission.closed_networks(), &clients, now())
                        && !links.admission.network_names().is_empty();
                    links.status.update_relay_facts(|facts| {
                        (facts.rtts_ms, facts.refuses_only_strangers) = (rtts_ms, refuses_only_strangers)
                    });
                }
                links.status.tick(TICK).await;
            }
        };
        let work = node.tasks.cancel.clone().run_until_cancelled_owned(work);
        node.tasks.spawn_on(&node.control, async move {
            work.await;
        });
    }

    /// The names of the entries in the maps that any `causeway link` has written, or that its control server serves.
    fn entry_names(&self) -> BTreeSet<String> {
        let records = self.records.borrow();
        let maps = records.by_token.values().flat_map(|record| [&record.report.written, &record.report.served]).flatten();
        let entries = maps.flat_map(|map| map.regions.values()).flat_map(|region| &region.nodes);
        entries.filter(|entry| entry.name.len() <= NAME_LEN_MAX).map(|entry| entry.name.clone()).collect()
    }
}

/// Summarises the logins by network.
///
/// Each login has a network and may have an `Ideal-Node` header, which names the entry that the client would have preferred.
/// Clients can send any name, so it counts only if it is one of `entry_names`.
fn summarise<'a>(
    logins: impl Iterator<Item = (NetworkId, Option<&'a str>)>,
    entry_names: impl Fn() -> BTreeSet<String>,
) -> Vec<NetworkClients> {
    let mut known = None;
    let mut networks: BTreeMap<u32, (bool, BTreeSet<&str>)> = BTreeMap::new();
    for (network, ideal_node) in logins {
        let (as_first_entry, ideal_nodes) = networks.entry(network.0).or_default();
        let Some(name) = ideal_node else {
            *as_first_entry = true;
            continue;
        };
        if known.get_or_insert_with(&entry_names).contains(name) {
            ideal_nodes.insert(name);
        }
    }
    let summary = |(network, (as_first_entry, names)): (u32, (bool, BTreeSet<&str>))| NetworkClients {
        network,
        as_first_entry,
        ideal_nodes: names.into_iter().take(IDEAL_NODES_MAX).map(str::to_owned).collect(),
    };
    networks.into_iter().map(summary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_entries_are_reported_and_once() {
        let lab = NetworkId::of("lab");
        let logins = [(lab, Some("b-1")), (lab, Some("b-1")), (lab, Some("c-1@901")), (lab, Some("\x1b[2J")), (lab, Some(""))];
        let names = || ["a-1", "b-1", "c-1@901"].map(str::to_owned).into();
        let summary = summarise(logins.into_iter().chain([(NetworkId::DEFAULT, None)]), names);
        let of = |network: NetworkId| {
            summary
                .iter()
                .find(|clients| clients.network == network.0)
                .map(|clients| (clients.as_first_entry, clients.ideal_nodes.join(" ")))
        };
        assert_eq!(of(lab), Some((false, "b-1 c-1@901".to_owned())));
        assert_eq!(of(NetworkId::DEFAULT), Some((true, String::new())));
    }

    #[test]
    fn jitter_does_not_change_a_distance() {
        let mut distances = Distances::default();
        for (measured, reported) in [(400, 400), (92, 92), (90, 92), (250, 92), (88, 92), (60, 60)] {
            distances.record(RegionId(901), Duration::from_millis(measured));
            assert_eq!(distances.0[&901], reported);
        }
    }
}
