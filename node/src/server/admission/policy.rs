//! The node's current admission rules: the configured networks, each with its admission sources. Decides on logins, and applies
//! configuration reloads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::Finding;
use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::peer;
use causeway_rpc::wire::policy::NetworkDigest;
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::approvals::Approvals;
use super::config;
use super::generations::{CACHED_MAX, Generations};
use super::list::KeyList;
use super::metrics::AdmissionMetrics;
use super::placement::place;
use super::rules::{NetworkRules, RuleParts};
use super::{Admission, Applicant, Denial, Denied};
use crate::base::lifecycle::clock::now;
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::networks::Networks;

/// The rate limit on log lines about refused clients.
const REFUSAL_LINES: Rate = Rate { per_second: 1, burst: 10 };

/// The current admission rules of all networks.
#[derive(Debug)]
pub(crate) struct Policy {
    rules: watch::Sender<Arc<Rules>>,
    networks: Arc<Networks>,
    /// The network that each client was last assigned to. Unused while there is only one.
    assigned: Mutex<Generations<NodePublic, NetworkId>>,
    pub(crate) approvals: Arc<Approvals>,
    /// Incremented whenever earlier decisions may have become outdated.
    generation: watch::Sender<u64>,
    refusals: Mutex<Refusals>,
    metrics: AdmissionMetrics,
    runtime: Handle,
    tasks: Tasks,
}

#[derive(Debug, Default)]
pub(super) struct Rules {
    /// The networks that admit DERP clients, in the order in which they are asked.
    pub(super) networks: Vec<Arc<NetworkRules>>,
    /// The default network. Its deny list applies to all networks, even if it is not in `networks`.
    default: Option<Arc<NetworkRules>>,
    /// How often connected clients are rechecked.
    pub(super) recheck: Duration,
}

#[derive(Debug)]
struct Refusals {
    lines: TokenBucket,
    suppressed: u64,
}

impl Policy {
    /// Creates the policy for `config`. Queries to its sources run on `runtime`. The network settings of this and every later
    /// configuration are applied to `networks`.
    pub(crate) fn new(config: &config::Admission, networks: Arc<Networks>, runtime: Handle, tasks: Tasks) -> Arc<Self> {
        let policy = Self {
            rules: watch::Sender::default(),
            networks,
            assigned: Mutex::new(Generations::with_max(CACHED_MAX)),
            approvals: Arc::default(),
            generation: watch::Sender::new(0),
            refusals: Mutex::new(Refusals { lines: TokenBucket::new(REFUSAL_LINES, now()), suppressed: 0 }),
            metrics: AdmissionMetrics::default(),
            runtime,
            tasks,
        };
        policy.configure(config);
        Arc::new(policy)
    }

    /// Applies another configuration. A network whose sources have changed forgets their decisions.
    pub(crate) fn set(&self, config: &config::Admission) {
        self.configure(config);
        self.changed();
    }

    fn configure(&self, config: &config::Admission) {
        let (rules, list) = (self.build(config, &self.approvals), &config.networks);
        let configured = list.named.iter().map(|named| &named.settings).chain([&list.default]).map(|settings| {
            (
                settings,
                rules.all().filter(|network| network.name == settings.name).flat_map(|network| network.rosters()).collect(),
            )
        });
        self.networks.configure(&configured.collect::<Vec<_>>(), now());
        self.rules.send_replace(Arc::new(rules));
    }

    /// Builds the rules for `config`. Sources that are unchanged are shared with the current rules.
    pub(super) fn build(&self, config: &config::Admission, approvals: &Arc<Approvals>) -> Rules {
        let (networks_in_use, lists_in_use) = (&self.rules().all().cloned().collect::<Vec<_>>(), &self.lists());
        let (Self { networks, metrics, runtime, tasks, .. }, list) = (self, &config.networks);
        let (lifetimes, has_named_networks) = (config.lifetimes, !list.named.is_empty());
        let parts = RuleParts {
            lifetimes,
            lists_in_use,
            networks_in_use,
            approvals,
            networks,
            has_named_networks,
            metrics,
            runtime,
            tasks,
        };
        let rules = |settings, sources, definition| Arc::new(NetworkRules::new(settings, sources, definition, &parts));
        let default = rules(&list.default, (&config.sources[..], config.fail_open), list.definition.as_ref());
        let named = list.named.iter().map(|named| rules(&named.settings, (&named.sources[..], false), Some(&named.definition)));
        let mut networks: Vec<_> = named.filter(|network| network.has_sources()).collect();
        if !list.is_default_closed {
            networks.insert(if default.is_private() { 0 } else { networks.len() }, Arc::clone(&default));
        }
        Rules { networks, default: Some(default), recheck: config.recheck }
    }

    /// The networks that admit DERP clients, in order.
    pub(crate) fn network_names(&self) -> Vec<String> {
        self.rules().networks.iter().map(|network| network.name.clone()).collect()
    }

    /// A digest of each network's rules, for comparison with other nodes.
    pub(crate) fn digests(&self) -> Vec<NetworkDigest> {
        self.rules().digests()
    }

    /// Whether some network admits every client.
    #[must_use]
    pub(crate) fn is_open(&self) -> bool {
        self.rules().networks.iter().any(|network| !network.has_sources())
    }

    /// The admission metrics.
    #[must_use]
    pub(crate) const fn metrics(&self) -> &AdmissionMetrics {
        &self.metrics
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        Arc::clone(&self.rules.borrow())
    }

    /// Notifies of each new configuration.
    pub(super) fn reconfigurations(&self) -> watch::Receiver<Arc<Rules>> {
        self.rules.subscribe()
    }

    /// The list files in use.
    pub(super) fn lists(&self) -> Vec<Arc<KeyList>> {
        self.rules().all().flat_map(|network| network.lists()).cloned().collect()
    }

    /// One finding for each source that does not work as configured.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.rules().all().flat_map(|network| network.findings()).collect()
    }

    /// The worst state of any source.
    pub(crate) fn state(&self) -> peer::Admission {
        self.rules().all().flat_map(|network| network.states()).min().unwrap_or(peer::Admission::Verified)
    }

    /// Whether new clients can log in, judged by the network that is in the best state.
    pub(crate) fn admits(&self) -> peer::Admits {
        self.rules().networks.iter().map(|network| network.admits()).max().unwrap_or(peer::Admits::None)
    }

    /// The networks that admit no new client.
    pub(crate) fn closed_networks(&self) -> Vec<NetworkId> {
        self.rules().networks.iter().filter(|network| network.admits() == peer::Admits::None).map(|network| network.id).collect()
    }

    /// Queries every service at once, and returns as soon as one network can admit a new client.
    pub(crate) async fn admits_now(&self) -> bool {
        let rules = self.rules();
        let networks: FuturesUnordered<_> = rules.networks.iter().map(|network| network.admits_now()).collect();
        networks.any(std::future::ready).await
    }

    /// Decides as at a login, without counting or logging a refusal.
    pub(crate) async fn would_admit(&self, client: Applicant) -> bool {
        self.choose_network(client, "").await.is_ok()
    }

    /// Synchronises `stored`, in both directions, with the set of `verify_url` servers that answer with status 200 for unknown
    /// keys. Returns whether `stored` has changed.
    ///
    /// A 403 from such a server is an outage rather than a denial. Storing the set keeps it so after a restart.
    pub(crate) fn merge_conforming_urls(&self, stored: &mut BTreeSet<String>) -> bool {
        let rules = self.rules();
        let urls = rules.networks.iter().flat_map(|network| network.urls());
        let current = urls.filter(|url| url.conforms(stored)).map(|url| url.origin()).collect();
        std::mem::replace(stored, current) != *stored
    }

    /// Records `network` as the client's network, so that the client's next login waits for that network's decision.
    pub(super) fn assign(&self, key: NodePublic, network: NetworkId) {
        self.assigned.lock().insert(key, network);
    }

    async fn choose_network(&self, applicant: Applicant, app_name: &str) -> Result<NetworkId, Denied> {
        let rules = self.rules();
        if rules.bans(&applicant.key) {
            return Err(Denial::Listed.into());
        }
        if rules.networks.len() <= 1 {
            return place(&rules.networks, applicant, app_name, None).await;
        }
        let network = place(&rules.networks, applicant, app_name, self.previous_network(&rules, applicant)).await?;
        self.assign(applicant.key, network);
        Ok(network)
    }

    /// The network that the client belongs to, as far as that is known before any is asked.
    fn previous_network(&self, rules: &Rules, applicant: Applicant) -> Option<NetworkId> {
        let member_of = rules.networks.iter().find(|network| network.has_member(applicant));
        let known_to = member_of.or_else(|| rules.private().filter(|default| default.knows(applicant)));
        // A client that the private network does not know was assigned to it unchecked, or has been refused since.
        let counts = |assigned: &NetworkId| rules.private().is_none_or(|default| default.id != *assigned);
        known_to.map(|network| network.id).or_else(|| self.assigned.lock().find(&applicant.key).filter(counts))
    }

    /// Signals that earlier decisions may be outdated.
    pub(super) fn changed(&self) {
        self.generation.send_modify(|generation| *generation += 1);
        self.approvals.announce();
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Logs a refused client, subject to a rate limit.
    pub(super) fn log_refusal(
        &self,
        key: &NodePublic,
        network: Option<NetworkId>,
        machine: Option<&str>,
        reason: &'static str,
        what: &'static str,
    ) {
        let mut refusals = self.refusals.lock();
        if !refusals.lines.take(1, now()) {
            refusals.suppressed += 1;
            return;
        }
        let suppressed = Some(std::mem::take(&mut refusals.suppressed)).filter(|lines| *lines > 0);
        let network = network.and_then(|id| self.networks.get(id));
        let network = network.map(|network| network.name());
        tracing::info!(client = %key.to_text(), machine, network, reason, suppressed, "{what}");
    }
}

impl Rules {
    /// Iterates over the named networks that have sources, and then the default network, even if that is closed.
    fn all(&self) -> impl Iterator<Item = &Arc<NetworkRules>> {
        self.networks.iter().filter(|network| network.id != NetworkId::DEFAULT).chain(&self.default)
    }

    /// The default network, if it is asked first: see [`NetworkRules::is_private`].
    pub(super) fn private(&self) -> Option<&Arc<NetworkRules>> {
        self.networks.first().filter(|network| network.is_private())
    }

    pub(super) fn digests(&self) -> Vec<NetworkDigest> {
        let digest = |network: &Arc<NetworkRules>| {
            let is_closed = !self.networks.iter().any(|asked| asked.id == network.id);
            NetworkDigest { name: network.name.clone(), digest: network.digest().wrapping_add(is_closed.into()) }
        };
        self.all().map(digest).collect()
    }

    pub(super) fn admits_strangers(&self) -> bool {
        self.networks.iter().any(|network| network.admits_strangers())
    }

    pub(super) fn bans_app(&self, app_name: &str) -> bool {
        self.default.iter().any(|default| default.denies_app(app_name))
    }

    /// Whether `admission.deny_file` has the key.
    pub(super) fn bans(&self, key: &NodePublic) -> bool {
        self.default.iter().any(|default| default.denies_key(key))
    }
}

impl Admission for Policy {
    fn faults(&self, key: NodePublic) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let rules = self.rules();
            let probes: Vec<_> = rules.all().map(|network| network.faults(key)).collect();
            join_all(probes).await.concat()
        })
    }

    fn network_of<'a>(&'a self, applicant: Applicant, app_name: &'a str) -> BoxFuture<'a, Result<NetworkId, Denied>> {
        Box::pin(async move {
            self.choose_network(applicant, app_name).await.inspect_err(|Denied { denial, network }| {
                self.metrics.refused(*denial);
                let machine = self.networks.machine(&applicant.key, *network);
                self.log_refusal(
                    &applicant.key,
                    *network,
                    machine.as_ref().map(|machine| &*machine.name),
                    denial.label(),
                    "login denied",
                );
            })
        })
    }

    fn denies_app(&self, app_name: &str) -> bool {
        self.rules().bans_app(app_name)
    }

    fn admits_strangers(&self) -> bool {
        self.rules().admits_strangers()
    }

    fn generation(&self) -> u64 {
        *self.generation.borrow()
    }
}

#[cfg(test)]
mod tests;
