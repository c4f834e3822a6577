//! Logs the loss of a peer or of the quorum, once when it begins and once when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_proto::checks::Code;
use causeway_proto::id::NodeId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Status;
use crate::fleet::verdict::Reach;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer must be unreachable before that is logged. It is long enough for a reconnect to succeed first.
const PEER_DELAY: Duration = Duration::from_millis(1_500);
/// How long quorum must be lost before that is logged. It is long enough for an election to finish first.
const QUORUM_DELAY: Duration = Duration::from_millis(4_500);
/// How long quorum must be lost before that is logged, if a voter that it needs has shut down gracefully. It is long enough for a
/// restart.
const RESTART_DELAY: Duration = Duration::from_secs(15);
/// How long a peer or quorum must be missing before that is logged, if this process has never seen it. The nodes of a fleet start
/// at different times.
const START_DELAY: Duration = Duration::from_secs(30);

/// An absence, and how long it must last to be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Absence {
    is_planned: bool,
    delay: Duration,
}

/// What to log.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Planned,
    Lost,
    Ended { seconds: u64 },
}

#[derive(Debug)]
struct Outage {
    began: Instant,
    absence: Absence,
    /// When `absence` last changed.
    changed: Instant,
    is_logged: bool,
    has_warned: bool,
}

/// Tracks the outages of one peer, or of the quorum.
#[derive(Debug, Default)]
struct Tracker {
    has_been_present: bool,
    outage: Option<Outage>,
}

impl Tracker {
    /// Records the current state, and returns the change to log, if any. A planned absence can still become a loss, for example
    /// when a maintenance lease expires.
    fn observe(&mut self, absence: Option<Absence>, now: Instant) -> Option<Change> {
        let Some(absence) = absence else {
            self.has_been_present = true;
            let outage = self.outage.take().filter(|outage| outage.is_logged)?;
            return Some(Change::Ended { seconds: (now - outage.began).as_secs() });
        };
        let outage = self.outage.get_or_insert(Outage { began: now, absence, changed: now, is_logged: false, has_warned: false });
        if outage.absence != absence {
            (outage.absence, outage.changed) = (absence, now);
        }
        let delay = if self.has_been_present { absence.delay } else { START_DELAY };
        let is_news = if absence.is_planned { !outage.is_logged } else { !outage.has_warned };
        if !is_news || now - outage.changed < delay {
            return None;
        }
        (outage.is_logged, outage.has_warned) = (true, !absence.is_planned);
        Some(if absence.is_planned { Change::Planned } else { Change::Lost })
    }
}

#[derive(Debug, Default)]
struct Peer {
    /// The peer's name, which is needed to log that it has left the fleet.
    name: String,
    tracker: Tracker,
}

/// Logs outages until `cancel` fires or this node begins to shut down.
pub(crate) async fn log_outages(status: Status, cancel: CancellationToken) {
    let (mut peers, mut quorum) = (BTreeMap::new(), Tracker::default());
    while cancel.run_until_cancelled(status.fleet.ticker.tick(CHECK_INTERVAL)).await.is_some() {
        if status.fleet.usability.of(status.own()).is_stopping {
            return;
        }
        status.log_peers(&mut peers, Instant::now());
        status.log_quorum(&mut quorum, Instant::now());
    }
}

impl Status {
    /// Whether the last heartbeat of `node` announced a graceful shutdown. False if its reports show that it is running again
    /// behind a broken mesh link.
    fn has_shut_down(&self, node: NodeId) -> bool {
        self.fleet.usability.of(node).is_stopping && !self.fleet.still_reports(node)
    }

    fn log_peers(&self, peers: &mut BTreeMap<NodeId, Peer>, now: Instant) {
        let nodes = self.fleet.directory.nodes();
        for (id, mut peer) in peers.extract_if(.., |id, _| nodes.get(*id).is_none()) {
            if peer.tracker.observe(None, now).is_some() {
                tracing::info!(
                    peer = peer.name, %id, "an absent peer is no longer in the fleet"
                );
            }
        }
        for node in nodes.others().filter(|node| node.admitted) {
            let (id, name) = (node.id(), &node.record.name);
            let peer = peers.entry(id).or_default();
            peer.name.clone_from(name);
            let absence = (self.fleet.reach(id) != Reach::Direct).then(|| Absence {
                is_planned: self.has_shut_down(id) || self.fleet.leases().contains_key(&id),
                delay: PEER_DELAY,
            });
            match peer.tracker.observe(absence, now) {
                Some(Change::Planned) => tracing::info!(
                    peer = name, %id, "a peer has shut down or is in maintenance"
                ),
                Some(Change::Lost) => {
                    let (region, address) = (node.region_code(), &node.record.mesh_addr);
                    let error = self.fleet.dial_failure(id).map(|(error, _)| error.to_string());
                    let transit = self.fleet.view.transits(id).first().and_then(|transit| nodes.get(*transit));
                    let reachable_via = transit.map(|transit| transit.record.name.as_str());
                    tracing::warn!(
                        peer = name, %id, region, address, error, reachable_via, "lost a peer: it is unreachable"
                    );
                }
                Some(Change::Ended { seconds }) => tracing::info!(
                    peer = name, %id, seconds, "a peer is reachable again"
                ),
                None => {}
            }
        }
    }

    fn log_quorum(&self, tracker: &mut Tracker, now: Instant) {
        let seen = self.group();
        if seen.quorum {
            if let Some(Change::Ended { seconds }) = tracker.observe(None, now) {
                let leader = seen.leader.map(|leader| self.fleet.name_of(leader));
                tracing::info!(leader, seconds, "this node sees a Raft quorum again");
            }
            return;
        }
        // There is no finding while this node is in no fleet, or after its Raft has stopped, which is logged elsewhere.
        let Some(finding) = self.quorum_problem(&seen) else { return };
        let stopped: Vec<NodeId> = seen.unreachable.iter().copied().filter(|voter| self.has_shut_down(*voter)).collect();
        let awaits_restart = !stopped.is_empty()
            && seen.group.tally(|voter| stopped.contains(&voter) || !seen.unreachable.contains(&voter)).is_majority();
        let absence = Absence {
            is_planned: finding.code == Code::NodeMaintenance,
            delay: if awaits_restart { RESTART_DELAY } else { QUORUM_DELAY },
        };
        match tracker.observe(Some(absence), now) {
            Some(Change::Planned) => tracing::info!("{}", finding.message),
            Some(Change::Lost) => {
                let unavailable = self.fleet.names_of(&seen.unreachable);
                tracing::warn!(unavailable, why = finding.message, "lost the Raft quorum, as this node sees it");
            }
            Some(Change::Ended { .. }) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character per second. In the input, `^` is present, `p` planned, `r` a restart and `_` lost. In the output, `I` is the
    /// beginning of a planned absence, `W` that of a loss, and `E` the end of either.
    fn logged(seconds: &str) -> String {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        let log = |(second, state): (u64, char)| {
            let delay = if state == 'r' { RESTART_DELAY } else { PEER_DELAY };
            let absence = (state != '^').then_some(Absence { is_planned: state == 'p', delay });
            match tracker.observe(absence, start + Duration::from_secs(second)) {
                None => '.',
                Some(Change::Planned) => 'I',
                Some(Change::Lost) => 'W',
                Some(Change::Ended { .. }) => 'E',
            }
        };
        (0..).zip(seconds.chars()).map(log).collect()
    }

    #[test]
    fn each_outage_is_logged_at_its_beginning_and_its_end() {
        assert_eq!(logged("^______^^___^"), "...W...E...WE");
        assert_eq!(logged("^__^_^"), "......");
    }

    #[test]
    fn a_planned_absence_warns_only_if_it_becomes_a_loss() {
        assert_eq!(logged("^pppp_^"), "...I..E");
        assert_eq!(logged("^rrrrrr__^"), "..........");
        assert_eq!(logged("^ppp___ppp___^"), "...I..W......E");
    }

    #[test]
    fn a_starting_node_waits_longer() {
        assert_eq!(logged(&"_".repeat(40)).match_indices('W').collect::<Vec<_>>(), [(30, "W")]);
    }
}
