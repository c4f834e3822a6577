//! Tracks which DERP map each network's clients hold, as its `causeway link` reports it (`enrolment.md`).
//!
//! "Link" in this module means that process, which polls the fleet and delivers the DERP map to a control server (Headscale or
//! Tailscale). Every node keeps the latest report of each link token, outside Raft.

mod closures;
mod entries;
mod facts;
mod failover;
mod file;
mod hearing;
mod link;
mod proxies;
mod records;
mod report;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Admin, Handles, Status};
use causeway_proto::checks::Finding;
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::network::NetworkId;
use causeway_rpc::v1;
use causeway_rpc::wire::peer::link_sync_server::LinkSyncServer;
use causeway_rpc::wire::tokens::{GetMap, Host};
use futures::future::join;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::admin::fanout::OtherNodes;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::health::Health;
use crate::base::lifecycle::job::Job;
use crate::dataplane::networks::Networks;
use crate::server::admission::Policy;
use crate::server::certificates::previous::is_pinned;
use crate::server::protocol::context::NodeContext;
use entries::FleetEntries;
pub(crate) use entries::{lacks_family_of, leads_to, leads_to_node, relays};
use failover::Relay;
pub(crate) use link::Link;
use records::{Reception, Records};
use report::Report;
use sync::Replica;

const TICK: Duration = Duration::from_secs(1);
/// The most time by which one tick may age the records. A longer step means that the process was suspended.
const STEP_MAX: Duration = Duration::from_secs(5);

/// The reports of all links. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Links {
    records: watch::Sender<Records>,
    replica: Arc<Replica>,
    admin: Admin,
    status: Status,
    networks: Arc<Networks>,
    admission: Arc<Policy>,
    fleet_map: watch::Receiver<Option<Arc<DerpMap>>>,
}

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Links").finish_non_exhaustive()
    }
}

impl Links {
    /// Loads the stored reports, starts sharing them, and registers the handle with `node`.
    pub(crate) fn start(data_dir: &Path, control: &Handles, admission: Arc<Policy>, node: &NodeContext) -> Self {
        let path = data_dir.join(file::NAME);
        let records = watch::Sender::new(file::load(&path));
        let links = Self {
            replica: Arc::new(Replica::new(records.clone(), OtherNodes::new(control))),
            records,
            admin: control.admin.clone(),
            status: control.status.clone(),
            networks: Arc::clone(&node.networks),
            admission,
            fleet_map: control.derp_map.clone(),
        };
        let work = join(Arc::clone(&links.replica).run(), links.clone().keep_time(node.health.clone()));
        control.status.set_host(Host::local());
        let job = Job::saving(&path);
        node.health.add_job(&job);
        let saving = file::keep_saved(path, links.records.subscribe(), job, node.tasks.cancel.clone());
        let both = join(node.tasks.cancel.clone().run_until_cancelled_owned(work), saving);
        node.tasks.spawn_on(&node.control, async move {
            both.await;
        });
        node.handles.register(links.clone());
        links
    }

    /// Reads the links as they were when the node last stopped. Their networks are unknown until the control plane runs, so each
    /// gets a placeholder. Blocks.
    pub(crate) fn last_reported(data_dir: &Path) -> Vec<Link> {
        let network = link::Network { id: NetworkId::DEFAULT, key: String::new(), name: String::new() };
        let records = file::load(&data_dir.join(file::NAME)).by_token.into_iter();
        records.filter_map(|(token, record)| Link::new(token, network.clone(), record, &FleetEntries::default())).collect()
    }

    /// The service for the mesh port.
    pub(crate) fn server(&self) -> LinkSyncServer<Replica> {
        Arc::clone(&self.replica).server()
    }

    /// Records that the holder of a link token has asked this node for the map.
    pub(crate) fn record_request(&self, token: &str, address: IpAddr, request: &GetMap) {
        let report = request.report.as_ref().map(Report::sanitised);
        self.records.send_modify(|records| records.record_request(token, address, request.host, report, wall_clock_us()));
    }

    /// The names of the relays in service that share a server with the sender of a request.
    pub(crate) fn relays_beside(&self, address: IpAddr, request: &GetMap) -> Vec<String> {
        let (cluster, findings) = self.status.cluster_with_findings();
        let relays = self.relays_in_service(&cluster, &findings).into_iter();
        relays.filter(|relay| relay.is_beside(request.host, &address.to_string())).map(|relay| relay.name).collect()
    }

    /// The links of `network`. Empty if it has none.
    pub(crate) fn of_network(&self, network: NetworkId) -> Vec<Link> {
        self.all().into_iter().filter(|link| link.network.id == network).collect()
    }

    /// The names of the networks that admit clients.
    pub(crate) fn admitting_networks(&self) -> Vec<String> {
        self.admission.network_names()
    }

    /// The links of all networks that admit clients, by network.
    pub(crate) fn all(&self) -> Vec<Link> {
        let admitting = self.admission.network_names();
        self.known().into_iter().filter(|link| admitting.contains(&link.network.name)).collect()
    }

    /// Whether there are links, and every network that admits clients has one.
    pub(crate) fn cover_every_network(&self) -> bool {
        let links = self.all();
        let is_linked = |name: &String| links.iter().any(|link| link.network.name == *name);
        !links.is_empty() && self.admission.network_names().iter().all(is_linked)
    }

    /// The running links whose network no longer admits clients, as when named networks have replaced the default one.
    pub(crate) fn orphaned(&self) -> Vec<Link> {
        let admitting = self.admission.network_names();
        if admitting.is_empty() {
            return Vec::new();
        }
        self.known().into_iter().filter(|link| link.is_alive && !admitting.contains(&link.network.name)).collect()
    }

    /// Whether this node can admit no new client of the network.
    pub(crate) fn is_closed_to(&self, network: NetworkId) -> bool {
        self.admission.closed_networks().contains(&network)
    }

    fn known(&self) -> Vec<Link> {
        let fleet = self.fleet_entries();
        let records = self.records.borrow().by_token.clone();
        let mut links = Vec::new();
        for (token, record) in records {
            let Some(network) = self.admin.token(&token).and_then(|token| self.networks.by_key(&token.network)) else { continue };
            let network = link::Network { id: network.id, key: network.key.clone(), name: network.name() };
            links.extend(Link::new(token, network, record, &fleet));
        }
        links.sort_by(|a, b| a.network.name.cmp(&b.network.name));
        links.iter().filter(|link| !links.iter().any(|other| other.replaces(link))).cloned().collect()
    }

    /// When each link token last asked for the map.
    pub(crate) fn fetched_at_us(&self) -> BTreeMap<String, u64> {
        self.records.borrow().by_token.iter().map(|(token, record)| (token.clone(), record.contact.at_us)).collect()
    }

    /// The region IDs that the control servers' other maps use.
    pub(crate) fn other_region_ids(&self) -> Vec<u64> {
        let ids: BTreeSet<u64> = self.all().iter().flat_map(Link::other_region_ids).copied().collect();
        ids.into_iter().collect()
    }

    /// For each network with a link, the operator's next step to get a change of this region to its clients.
    pub(crate) fn next_steps(&self, region_id: u64) -> Vec<String> {
        let steps: BTreeSet<String> =
            self.all().iter().map(|link| format!("network `{}`: {}", link.network.name, link.next_step_for(region_id))).collect();
        steps.into_iter().collect()
    }

    /// The relays to which clients can connect now.
    pub(crate) fn relays_in_service(&self, cluster: &v1::ClusterStatus, findings: &[Finding]) -> Vec<Relay> {
        entries::in_service(&self.status, cluster, findings)
    }

    /// Whether every link's control server serves the current certificate pin of `node`, or has no entry for its port. `None` if
    /// the node has no pin, or there is no link.
    pub(crate) fn all_serve_pin_of(&self, node: &str) -> Option<bool> {
        let fleet_map = self.fleet_map();
        let own = relays(&fleet_map).find(|entry| entry.name == node)?;
        let is_wrong = |held: &Node| {
            held.host_name == own.host_name && held.derp_port() == own.derp_port() && held.cert_name != own.cert_name
        };
        let is_right = |link: &Link| link.served.as_ref().is_some_and(|served| !relays(served).any(is_wrong));
        let links = self.all();
        (is_pinned(own) && !links.is_empty()).then(|| links.iter().all(is_right))
    }

    fn fleet_map(&self) -> Arc<DerpMap> {
        self.fleet_map.borrow().clone().unwrap_or_default()
    }

    fn fleet_entries(&self) -> FleetEntries {
        FleetEntries {
            map: self.fleet_map(),
            members: self.status.probe_targets().into_iter().map(|target| target.entry).collect(),
        }
    }

    /// Ages the records, and drops those of revoked tokens.
    async fn keep_time(self, health: Health) {
        loop {
            let before = Instant::now();
            self.status.tick(TICK).await;
            let tokens: Vec<String> = self.records.borrow().by_token.keys().cloned().collect();
            self.status.set_reached_by_links(self.records.borrow().answering());
            if tokens.is_empty() {
                continue;
            }
            let has_quorum = health.has_quorum();
            let reception = if has_quorum && health.lets_clients_in() { Reception::Full } else { Reception::Down };
            // A node that lags behind the log may not know a token yet.
            let is_current = has_quorum && self.status.not_ready_because().is_empty();
            let revoked: Vec<String> = tokens.into_iter().filter(|id| is_current && self.admin.token(id).is_none()).collect();
            let fleet = self.fleet_entries();
            self.records.send_modify(|records| {
                records.by_token.retain(|token, _| !revoked.contains(token));
                records.advance(before.elapsed().min(STEP_MAX), reception, &fleet);
            });
        }
    }
}
