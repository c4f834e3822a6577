//! Background tasks of admission control: they reload changed lists, probe the sources and recheck connected clients.

mod link;

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::network::NetworkId;
use futures::future::{join, join_all, join4};
use futures::{StreamExt, stream};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::list::KeyList;
use super::policy::{Policy, Rules};
use super::rules::{NetworkRules, Occasion};
use super::{Admission, Applicant, Denial, Verdict};
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::{ClientConnection, CloseReason, Registry};

/// How often the list files are polled. A changed file is read once the next poll finds it unchanged, so that a program that
/// writes it in place has finished.
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// The most concurrent rechecks. The limit leaves capacity for logins.
pub(super) const RECHECKS_MAX: usize = 32;

/// How often a network is asked again about the clients that were assigned to a later one without its decision.
const UNDECIDED_PERIOD: Duration = Duration::from_secs(1);

/// Reloads list files when they change, until cancelled. An invalid file is reported, and only its valid lines apply.
pub(crate) async fn lists(policy: Arc<Policy>, cancel: CancellationToken) {
    let mut ticks = interval(POLL_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The lists that had changed at the last poll.
    let mut changing: Vec<Arc<KeyList>> = Vec::new();
    loop {
        tokio::select! {
            () = cancel.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let was_changing = std::mem::take(&mut changing);
        for list in policy.lists() {
            let is_among = |lists: &[Arc<KeyList>]| lists.iter().any(|other| Arc::ptr_eq(other, &list));
            if list.has_changed() {
                changing.push(list);
            } else if is_among(&was_changing) && !is_among(&changing) && read_again(&policy, &list).await.is_none() {
                return;
            }
        }
    }
}

/// Reloads a changed list. Returns `None` if the runtime is shutting down.
async fn read_again(policy: &Policy, list: &Arc<KeyList>) -> Option<()> {
    let reading = Arc::clone(list);
    // Reading a long file would block the runtime.
    let (has_changed, read) = spawn_blocking(move || reading.reload()).await.ok()?;
    policy.metrics().reloaded(read.is_ok());
    // A failure is not logged here, because it is logged and reported as a health finding of the node.
    if read.is_ok() {
        tracing::info!(file = %list.path().display(), keys = list.len(), "reloaded the admission list");
        for remark in list.remarks() {
            tracing::info!("{remark}");
        }
    }
    if has_changed {
        policy.changed();
    }
    Some(())
}

/// Polls the sources that keep a list of machines, until cancelled.
pub(crate) async fn services(policy: Arc<Policy>, cancel: CancellationToken) {
    let changed = &|| policy.changed();
    let fetch = |rules: Arc<Rules>| async move {
        join_all(rules.networks.iter().map(|network| network.keep_fetching(changed))).await;
    };
    cancel.run_until_cancelled(with_each_configuration(&policy, fetch)).await;
}

/// Probes the admission services, until cancelled.
pub(crate) async fn outages(policy: Arc<Policy>, cancel: CancellationToken) {
    let metrics = policy.metrics();
    let probe = |rules: Arc<Rules>| async move {
        metrics.forget_sources();
        join_all(rules.networks.iter().map(|network| network.keep_probing())).await;
    };
    cancel.run_until_cancelled(with_each_configuration(&policy, probe)).await;
}

/// Runs `work`, and restarts it after each reload. Never returns.
async fn with_each_configuration<F: Future<Output = ()>>(policy: &Policy, work: impl Fn(Arc<Rules>) -> F) {
    let mut reconfigurations = policy.reconfigurations();
    loop {
        let rules = Arc::clone(&reconfigurations.borrow_and_update());
        tokio::select! {
            _ = reconfigurations.changed() => {}
            _ = join(work(rules), std::future::pending::<()>()) => {}
        }
    }
}

/// Rechecks every connected client, periodically and after each change, until cancelled.
pub(crate) async fn clients(policy: Arc<Policy>, registry: Arc<Registry>, cancel: CancellationToken) {
    let (mut changes, mut has_changed) = (policy.changes(), false);
    loop {
        let rules = policy.rules();
        let recheck = Recheck { policy: &policy, registry: &registry, rules: &rules };
        recheck.disconnect_banned();
        // Each network is rechecked separately, so that an unresponsive one delays no revocation in another.
        let networks = join_all((0..rules.networks.len()).map(|position| recheck.keep_rechecking(position, has_changed)));
        tokio::select! {
            () = cancel.cancelled() => return,
            // Earlier decisions may be outdated.
            _ = changes.changed() => has_changed = true,
            _ = join(networks, std::future::pending::<()>()) => {}
        }
    }
}

pub(super) fn applicant(connection: &ClientConnection) -> Applicant {
    Applicant { key: connection.facts().key, source: connection.facts().remote.ip().to_canonical() }
}

/// The client's name, or else its key.
pub(super) fn name_of(connection: &ClientConnection) -> String {
    let name = connection.meter.machine().map(|machine| String::from(machine.name)).filter(|name| !name.is_empty());
    name.unwrap_or_else(|| connection.facts().key.to_text())
}

struct Recheck<'a> {
    policy: &'a Policy,
    registry: &'a Registry,
    rules: &'a Rules,
}

impl Recheck<'_> {
    /// Disconnects the clients in `admission.deny_file`, and those whose network has been removed or closed.
    fn disconnect_banned(&self) {
        for connection in self.registry.connections() {
            if self.rules.bans(&connection.facts().key) || self.policy.denies_app(&connection.software.app_name) {
                self.disconnect(&connection, Denial::Listed.label());
            } else if self.position_of(connection.network).is_none() {
                self.disconnect(&connection, "network_removed");
            }
        }
    }

    fn position_of(&self, id: NetworkId) -> Option<usize> {
        self.rules.networks.iter().position(|network| network.id == id)
    }

    async fn keep_rechecking(&self, position: usize, at_once: bool) {
        let network = &self.rules.networks[position];
        let is_later = |connection: &Arc<ClientConnection>| self.position_of(connection.network) > Some(position);
        let members = async {
            if !at_once {
                sleep(self.rules.recheck).await;
            }
            while network.has_sources() {
                let (members, others): (Vec<_>, _) =
                    self.registry.connections().into_iter().partition(|connection| connection.network == network.id);
                // Queue the clients of later networks for a recheck, because they may have been added to this network since they
                // logged in.
                others.into_iter().filter(is_later).for_each(|connection| network.note_undecided(connection.facts().key));
                network.overlaps.lock().clear();
                stream::iter(members).for_each_concurrent(RECHECKS_MAX, |member| self.recheck_member(network, member)).await;
                sleep(self.rules.recheck).await;
            }
        };
        let candidates = async {
            while position + 1 < self.rules.networks.len() {
                sleep(UNDECIDED_PERIOD).await;
                // The keys stay marked as undecided until there is a decision, because every change of the rules cancels this
                // future.
                let connected = network.undecided(|key| self.registry.with_active(key, Arc::clone).filter(is_later));
                let recheck = |other: Arc<ClientConnection>| async move {
                    if self.may_ask(network, &other).await {
                        self.recheck_candidate(network, &other).await;
                    }
                };
                stream::iter(connected).for_each_concurrent(RECHECKS_MAX, recheck).await;
            }
        };
        join4(members, candidates, self.follow_expiries(network), self.follow_deletions(network)).await;
    }

    /// Whether `network` may be asked about a connected client. If a restricted default network knows the client, that network is
    /// asked first, and must refuse it.
    async fn may_ask(&self, network: &NetworkRules, connection: &ClientConnection) -> bool {
        match self.rules.private().filter(|default| default.id != network.id && default.knows(applicant(connection))) {
            Some(default) => self.recheck_candidate(default, connection).await.is_refusal(),
            None => true,
        }
    }

    async fn recheck_member(&self, network: &NetworkRules, connection: Arc<ClientConnection>) {
        if !self.may_ask(network, &connection).await {
            return;
        }
        match self.judge(network, &connection).await {
            Verdict::Denied(denial) if !denial.is_outage() => self.disconnect(&connection, denial.label()),
            Verdict::Approved => self.note_overlaps(network, &connection).await,
            // Connected clients stay while no source can be queried.
            Verdict::Denied(_) | Verdict::Unchecked => {}
        }
    }

    /// Records the later networks that also admit this client of `network`, but that it cannot reach because the two networks are
    /// not peers. A service is asked only about its own members, and never about a client of the default network.
    async fn note_overlaps(&self, network: &NetworkRules, connection: &ClientConnection) {
        let client = applicant(connection);
        for other in self.rules.networks.iter().skip_while(|other| other.id != network.id).skip(1) {
            let is_connected = network.peers.contains(&other.name) || other.peers.contains(&network.name);
            if is_connected || network.overlaps.lock().contains_key(&other.name) {
                continue;
            }
            let admits = if !network.is_private() && other.has_member(client) {
                self.judge(other, connection).await == Verdict::Approved
            } else {
                other.is_known_to_admit(&client.key)
            };
            if admits {
                network.overlaps.lock().insert(other.name.clone(), name_of(connection));
            }
        }
    }

    /// Moves a client of a later network to `network` if that admits it.
    async fn recheck_candidate(&self, network: &NetworkRules, connection: &ClientConnection) -> Verdict {
        let (key, verdict) = (connection.facts().key, self.judge(network, connection).await);
        if verdict == Verdict::Approved {
            self.policy.assign(key, network.id);
            self.disconnect(connection, "network_changed");
            self.note_overlaps(network, connection).await;
        } else if verdict.is_refusal() {
            network.note_decided(&key);
        } else {
            // Paces the retries while the source is failing.
            sleep(UNDECIDED_PERIOD).await;
        }
        verdict
    }

    async fn judge(&self, network: &NetworkRules, connection: &ClientConnection) -> Verdict {
        self.policy.metrics().rechecked.inc();
        network.judge(applicant(connection), &connection.software.app_name, Occasion::Recheck).await
    }

    fn disconnect(&self, connection: &ClientConnection, reason: &'static str) {
        if connection.closed_because().is_some() {
            return;
        }
        let machine = connection.meter.machine();
        let (key, name) = (&connection.facts().key, machine.as_ref().map(|machine| &*machine.name));
        self.policy.metrics().evicted.inc();
        self.policy.log_refusal(key, Some(connection.network), name, reason, "disconnecting a client that is no longer admitted");
        connection.close(CloseReason::NotAdmitted);
    }
}
