//! Returns clients to their own node once it serves again.
//!
//! A client that cannot reach the first node of a region names it in `Ideal-Node`, and stays on its substitute until that
//! connection closes. Only connections that are older than the node's recovery are closed, so a client whose firewall blocks the
//! node is disconnected once.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use causeway_control::status::ProbeTarget;
use causeway_proto::checks::Code;
use causeway_proto::derpmap::Node;
use causeway_proto::derpmap::cross_listing::SUFFIX_SEPARATOR;
use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;

use super::drain::time_to_move;
use super::substitutes::Answer;
use super::takeover::Takeover;
use crate::admin::links::leads_to_node;
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::ClientConnection;

const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// How long a node must have served. The time doubles whenever it fails within [`HOLD_MAX`] of getting clients back.
const HOLD_MIN: Duration = Duration::from_secs(30);
const HOLD_MAX: Duration = Duration::from_secs(16 * 60);

/// The pause before clients that had to stay are considered again.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// A node that stops serving is known to have done so within this time.
const DETECTION_TIME: Duration = Duration::from_secs(5);

/// The most connections that are closed before their node is checked again.
const BATCH_LEN: usize = 200;

/// When clients may return to one node.
#[derive(Debug)]
struct Recovery {
    /// The epoch in which it serves; `None` while it does not.
    serving: Option<u64>,
    /// When `serving` last changed.
    changed_at: Instant,
    hold: Duration,
    /// Connections from before this time return.
    stable_at: Instant,
    /// `None` if there is nothing to do.
    next_attempt: Option<Instant>,
    returned_at: Option<Instant>,
}

impl Recovery {
    const fn new(now: Instant) -> Self {
        Self { serving: None, changed_at: now, hold: HOLD_MIN, stable_at: now, next_attempt: None, returned_at: None }
    }

    fn was_serving_at(&self, at: Instant, now: Instant) -> bool {
        self.serving.is_some() && self.changed_at + CHECK_PERIOD < at && at + DETECTION_TIME < now
    }

    /// Returns whether an attempt is due.
    fn observe(&mut self, serving: Option<u64>, now: Instant) -> bool {
        if self.serving.is_some() && now >= self.stable_at + HOLD_MAX {
            self.hold = HOLD_MIN;
        }
        if serving != self.serving {
            if self.returned_at.take().is_some_and(|at| now < at + HOLD_MAX) {
                self.hold = HOLD_MAX.min(2 * self.hold);
            }
            self.serving = serving;
            self.changed_at = now;
            self.stable_at = now + self.hold;
            self.next_attempt = serving.is_some().then_some(self.stable_at);
        }
        self.next_attempt.is_some_and(|at| now >= at)
    }
}

/// Never returns.
pub(super) async fn run(takeover: Takeover) {
    let status = &takeover.status;
    let mut recoveries: BTreeMap<NodeId, Recovery> = BTreeMap::new();
    // By name, which a reinstalled node keeps.
    let mut first_entries: HashMap<String, Node> = HashMap::new();
    loop {
        status.tick(CHECK_PERIOD).await;
        let targets = status.probe_targets();
        let Some(own) = targets.iter().find(|target| target.node == status.own()) else { continue };
        let is_substitute = takeover.clients.is_substitute();
        recoveries.retain(|node, _| targets.iter().any(|target| target.node == *node));
        first_entries.retain(|name, _| is_substitute || targets.iter().any(|target| target.entry.name == *name));
        // Verdicts are too expensive for an idle node.
        let failing = if is_substitute { status.failing_listeners() } else { Vec::new() };
        let mut guests = if is_substitute { takeover.clients.real_connections() } else { Vec::new() };
        guests.retain(|guest| guest.software.ideal_node.is_some() && !guest.is_confined());
        let observed_at = now();
        for target in targets.iter().filter(|target| target.entry.name != own.entry.name && !target.entry.stun_only) {
            let first_entry = first_entries.entry(target.entry.name.clone()).or_insert_with(|| target.entry.clone());
            let serves = target.is_open && target.is_connected && !failing.contains(&target.node);
            let recovery = recoveries.entry(target.node).or_insert_with(|| Recovery::new(now()));
            if recovery.observe(serves.then_some(target.epoch), now()) {
                return_batch(&takeover, target, first_entry, recovery).await;
            }
            for guest in &guests {
                if recovery.was_serving_at(guest.connected_at, observed_at) && prefers(guest, target) {
                    guest.set_confined();
                }
            }
        }
    }
}

async fn return_batch(takeover: &Takeover, target: &ProbeTarget, first_entry: &Node, recovery: &mut Recovery) {
    let mut batch = takeover.clients.real_connections();
    batch.retain(|connection| connection.connected_at < recovery.stable_at && prefers(connection, target));
    if batch.is_empty() {
        recovery.next_attempt = None;
        return;
    }
    let networks = networks_that_may_return(takeover, target, first_entry).await;
    batch.retain(|connection| networks.contains(&connection.network));
    takeover.keep_accepted(target.node, &mut batch).await;
    batch.truncate(BATCH_LEN);
    if batch.is_empty() {
        recovery.next_attempt = Some(now() + RETRY_PAUSE);
        return;
    }
    tracing::info!(node = target.entry.name, connections = batch.len(), "returning clients to their own node");
    recovery.returned_at = Some(now());
    for connection in &batch {
        takeover.clients.send_away(connection, "closed");
        tokio::time::sleep(time_to_move(1)).await;
    }
}

/// A client whose entry has an outdated pin would be cut off: after a failed TLS handshake it does not try the next node.
async fn networks_that_may_return(takeover: &Takeover, target: &ProbeTarget, first_entry: &Node) -> Vec<NetworkId> {
    let (_, findings) = takeover.status.cluster_with_findings();
    if findings.iter().any(|finding| finding.node == Some(target.node) && finding.code == Code::EgressBudgetSpent) {
        return Vec::new();
    }
    let is_unchanged = leads_to_node(first_entry, target);
    let may_return = |answer: &Answer| answer.held.is_yes() || (is_unchanged && !answer.is_at_risk());
    takeover.substitutes(&[target.node]).await.into_iter().filter(may_return).map(|answer| answer.network.id).collect()
}

fn prefers(connection: &ClientConnection, target: &ProbeTarget) -> bool {
    connection.software.ideal_node.as_deref().is_some_and(|ideal| is_name_of(ideal, &target.entry.name))
}

/// A published name may end in `@REGION`, `~DIGEST` or both.
fn is_name_of(published: &str, name: &str) -> bool {
    published.strip_prefix(name).is_some_and(|suffix| suffix.is_empty() || suffix.starts_with(['@', SUFFIX_SEPARATOR]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_name_may_have_suffixes() {
        assert!(["a-1", "a-1@902", "a-1~0f", "a-1@902~0f"].iter().all(|published| is_name_of(published, "a-1")));
        assert!(!["a-10", "a-", "", "b-1@a-1"].iter().any(|published| is_name_of(published, "a-1")));
    }

    #[test]
    fn only_a_client_that_came_while_its_node_served_is_confined() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut recovery = Recovery::new(start);
        recovery.observe(Some(1), at(10));
        assert!(recovery.was_serving_at(at(20), at(30)));
        assert!(!recovery.was_serving_at(at(9), at(30)));
        assert!(!recovery.was_serving_at(at(29), at(30)), "the node may have just stopped");
        recovery.observe(None, at(31));
        assert!(!recovery.was_serving_at(at(40), at(50)));
    }

    #[test]
    fn a_node_that_fails_after_a_return_must_serve_for_longer() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut recovery = Recovery::new(start);
        assert!(!recovery.observe(Some(1), at(0)));
        assert!(!recovery.observe(Some(2), at(29)) && !recovery.observe(Some(2), at(58)), "a restart begins the wait again");
        assert!(recovery.observe(Some(2), at(59)));
        recovery.returned_at = Some(at(59));
        assert!(!recovery.observe(None, at(60)) && !recovery.observe(None, at(200)));
        assert!(!recovery.observe(Some(2), at(200)) && !recovery.observe(Some(2), at(259)));
        assert!(recovery.observe(Some(2), at(260)));
        recovery.returned_at = Some(at(260));
        assert!(!recovery.observe(Some(3), at(2000)) && recovery.observe(Some(3), at(2030)), "it has long been stable");
    }
}
