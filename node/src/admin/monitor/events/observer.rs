//! Records changes of the fleet's leader, voters, members, feature level and health findings in the event log.
//!
//! Every node observes, because any of them may be the one that fails. The nodes take turns in the order of their IDs, and
//! a node records a change only if the log does not have it yet.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor::Event;
use tokio::time::{Instant, sleep};

use super::guests::Guests;
use super::map_changes::MapChanges;
use super::{EventLog, info, shortened};
use crate::admin::monitor::Monitor;
use crate::admin::monitor::health::Snapshot;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a node starts observing. One that has just started or joined is not connected yet, and lacks the events
/// of the others.
const WARM_UP: Duration = Duration::from_secs(4);
/// Shorter changes, such as the handover of the leadership, are not recorded.
const SETTLE_TIME: Duration = Duration::from_millis(1_500);
/// The delay between the turns of two nodes. All nodes after the first few share the last turn.
const TURN: Duration = Duration::from_secs(2);
const TURNS_MAX: usize = 4;
/// If the log has the same finding from longer ago than this, that was an earlier occurrence whose end no running node observed,
/// so the finding is recorded again.
const SAME_OCCURRENCE_US: u64 = 60_000_000;

/// The event that describes the present state of each subject. A subject whose state is empty has no entry.
type Facts = BTreeMap<String, Event>;

pub(in crate::admin::monitor) async fn observe(monitor: &Monitor) {
    let (status, log) = (&monitor.status, &*monitor.events);
    while status.fleet_id().is_empty() {
        status.tick(CHECK_INTERVAL).await;
    }
    sleep(WARM_UP).await;
    let mut observer = Observer::resuming(log);
    let mut map_changes = MapChanges::default();
    let mut guests = Guests::default();
    loop {
        let snapshot = Snapshot::take(status);
        // A node that has discarded its log for a recovery knows no members for a moment.
        if !snapshot.cluster.fleet_id.is_empty() {
            observer.look(facts(&snapshot), SETTLE_TIME + TURN * turn(&snapshot), Instant::now());
        }
        for link in monitor.links.all() {
            map_changes.look(log, link.network.id, &link.network.name, link.changes(), Instant::now());
        }
        guests.look(log, monitor.displaced_clients(), Instant::now());
        status.tick(CHECK_INTERVAL).await;
    }
}

/// How many nodes come before this one.
pub(super) fn turn(snapshot: &Snapshot) -> u32 {
    let ahead = snapshot.nodes().filter(|(record, summary)| summary.heard && NodeId(record.node_id) < snapshot.own);
    u32::try_from(ahead.take(TURNS_MAX).count()).unwrap_or_default()
}

pub(super) struct Observer<'a> {
    log: &'a EventLog,
    facts: Facts,
    /// Changes that wait for this node's turn, by subject.
    pending: BTreeMap<String, (Instant, Event)>,
}

impl<'a> Observer<'a> {
    /// Starts from the state in the log, so that changes during a restart of all nodes are recorded too.
    pub(super) fn resuming(log: &'a EventLog) -> Self {
        let mut facts: Facts = log.events.borrow().all.iter().map(|event| (event.subject.clone(), event.clone())).collect();
        facts.retain(|_, event| !event.state.is_empty());
        Self { log, facts, pending: BTreeMap::new() }
    }

    /// Processes the current facts, and records the changes that have lasted for `delay`.
    pub(super) fn look(&mut self, facts: Facts, delay: Duration, now: Instant) {
        let gone = self.facts.values().filter(|fact| !facts.contains_key(&fact.subject)).filter_map(|fact| ended(fact, &facts));
        let changed = facts.values().filter(|fact| self.facts.get(&fact.subject).is_none_or(|old| old.state != fact.state));
        self.pending.extend(gone.chain(changed.cloned()).map(|event| (event.subject.clone(), (now, event))));
        // A finding's first wording often lacks its cause.
        for (subject, (_, event)) in &mut self.pending {
            facts.get(subject).into_iter().for_each(|fact| event.message.clone_from(&fact.message));
        }
        self.facts = facts;
        for (_, (_, event)) in self.pending.extract_if(.., |_, (since, _)| now >= *since + delay) {
            if is_news(self.log, &event) {
                self.log.record(event);
            }
        }
    }
}

fn is_news(log: &EventLog, event: &Event) -> bool {
    match log.events.borrow().all.iter().rfind(|known| known.subject == event.subject) {
        None => !event.state.is_empty(),
        Some(known) => {
            known.state != event.state || (event.kind == "raised" && event.at_us.saturating_sub(known.at_us) > SAME_OCCURRENCE_US)
        }
    }
}

fn facts(snapshot: &Snapshot) -> Facts {
    let cluster = &snapshot.cluster;
    let of_fleet = |kind: &str, state: String, text: &str| {
        let event = info(kind, format!("{text} {state}"));
        Event { subject: kind.to_owned(), state, ..event }
    };
    let mut voters: Vec<&str> = cluster.voters.iter().map(|voter| snapshot.name_of(Some(NodeId(*voter)))).collect();
    voters.sort_unstable();
    let fleet = [
        of_fleet("leader", snapshot.leader().to_owned(), "the leader is"),
        of_fleet("voters", voters.join(", "), "the voters are"),
        of_fleet("feature_level", cluster.feature_level.to_string(), "the feature level is"),
    ];
    let members = snapshot.nodes().filter(|(_, summary)| summary.role() != v1::RaftRole::None).map(|(record, _)| member(record));
    let findings = snapshot.findings.iter().map(|finding| raised(finding, snapshot.name_of(finding.node)));
    let all = fleet.into_iter().chain(members).chain(findings).filter(|event| !event.state.is_empty()).map(shortened);
    all.map(|event| (event.subject.clone(), event)).collect()
}

fn member(record: &v1::NodeRecord) -> Event {
    let (id, name, version) = (NodeId(record.node_id), &record.name, &record.version);
    let event = info("member", format!("node `{name}` ({id}) is a member, and runs version {version}"));
    Event { node: name.clone(), subject: format!("member/{id}"), state: format!("runs {version}"), ..event }
}

pub(super) fn raised(finding: &Finding, node: &str) -> Event {
    let (code, severity) = (finding.code.entry().name, finding.severity.name());
    Event {
        severity: severity.to_owned(),
        code: code.to_owned(),
        node: node.to_owned(),
        subject: format!("finding/{code}/{}", finding.node.map(|id| id.to_string()).unwrap_or_default()),
        state: severity.to_owned(),
        ..info("raised", finding.message.clone())
    }
}

/// The event to record when a fact no longer holds. The loss of the leader needs none, because a health finding reports it.
fn ended(fact: &Event, now: &Facts) -> Option<Event> {
    let Event { node, code, .. } = fact;
    let has = |kind: &str| {
        now.values().any(|other| other.node == *node && other.kind == kind && other.severity != Severity::Warning.name())
    };
    let event = match fact.kind.as_str() {
        "member" if has("member") => info("member", format!("node `{node}` has replaced the earlier node of that name")),
        "member" => info("member", format!("node `{node}` has left the fleet")),
        "raised" => info("cleared", resolution(code, node, has("member") && !has("raised"))),
        _ => return None,
    };
    Some(Event { code: code.clone(), node: node.clone(), subject: fact.subject.clone(), ..event })
}

/// The message for a finding that has ended. `is_back` says that its node is still a member, and has no other failure.
pub(super) fn resolution(code: &str, node: &str, is_back: bool) -> String {
    match Code::named(code) {
        Some(Code::NoQuorum) => "the fleet has a quorum again".to_owned(),
        Some(Code::NodeMaintenance) => format!("node `{node}` is no longer in maintenance"),
        Some(Code::NodeUnreachable | Code::LinkDown) if is_back => format!("node `{node}` is reachable again"),
        known => {
            let cause = known.map_or(code, |code| code.entry().cause);
            // Keep only the cause, and cut off its consequences.
            let end = [";", ", so "].iter().filter_map(|mark| cause.find(mark)).min().unwrap_or(cause.len());
            let place = if node.is_empty() { String::new() } else { format!(" at node `{node}`") };
            format!("no longer the case{place}: {}", &cause[..end])
        }
    }
}
