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

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    #[default]
    Present,
    Planned,
    Lost,
}

/// Tracks the outages of one peer, or of the quorum.
#[derive(Debug, Default)]
struct Tracker {
    has_been_present: bool,
    began: Option<Instant>,
    /// The arguments of the last observation, and since when they have been the same.
    last: Option<((State, Duration), Instant)>,
    /// The worst state of this outage that has been logged.
    logged: State,
}

impl Tracker {
    /// Returns the outage's length in seconds if `state` is to be logged. An absence must first last for `delay`.
    fn observe(&mut self, state: State, delay: Duration, now: Instant) -> Option<u64> {
        let seconds = (now - *self.began.get_or_insert(now)).as_secs();
        if state == State::Present {
            let ended = std::mem::replace(self, Self { has_been_present: true, ..Self::default() });
            return (ended.logged > state).then_some(seconds);
        }
        self.last.take_if(|(last, _)| *last != (state, delay));
        let (_, since) = *self.last.get_or_insert(((state, delay), now));
        let is_due = state > self.logged && now - since >= if self.has_been_present { delay } else { START_DELAY };
        is_due.then_some(seconds).inspect(|_| self.logged = state)
    }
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
    #[must_use]
    pub fn has_shut_down(&self, node: NodeId) -> bool {
        self.fleet.usability.of(node).is_stopping && !self.fleet.still_reports(node)
    }

    /// `peers` has each node's name, which is needed to log that it has left the fleet.
    fn log_peers(&self, peers: &mut BTreeMap<NodeId, (String, Tracker)>, now: Instant) {
        let nodes = self.fleet.directory.nodes();
        for (id, (peer, tracker)) in peers.extract_if(.., |id, _| nodes.get(*id).is_none()) {
            if tracker.logged > State::Present {
                tracing::info!(peer, %id, "an absent peer is no longer in the fleet");
            }
        }
        for node in nodes.others().filter(|node| node.admitted) {
            let (id, peer) = (node.id(), &node.record.name);
            let state = match self.fleet.reach(id) {
                Reach::Direct => State::Present,
                _ if self.has_shut_down(id) || self.fleet.leases().contains_key(&id) => State::Planned,
                _ => State::Lost,
            };
            let (_, tracker) = peers.entry(id).or_insert_with(|| (peer.clone(), Tracker::default()));
            let Some(seconds) = tracker.observe(state, PEER_DELAY, now) else { continue };
            match state {
                State::Present => tracing::info!(peer, %id, seconds, "a peer is reachable again"),
                State::Planned => tracing::info!(peer, %id, "a peer has shut down or is in maintenance"),
                State::Lost => {
                    let (region, address) = (node.region_code(), &node.record.mesh_addr);
                    let error = self.fleet.dial_failure(id).map(|(error, _)| error.to_string());
                    let transit = self.fleet.view.transits(id).first().and_then(|transit| nodes.get(*transit));
                    let reachable_via = transit.map(|transit| transit.record.name.as_str());
                    tracing::warn!(peer, %id, region, address, error, reachable_via, "lost a peer: it is unreachable");
                }
            }
        }
    }

    fn log_quorum(&self, tracker: &mut Tracker, now: Instant) {
        let seen = self.group();
        // There is no finding either while this node is in no fleet, or after its Raft has stopped, which is logged elsewhere.
        let Some(finding) = self.quorum_problem(&seen) else {
            if let Some(seconds) = seen.quorum.then(|| tracker.observe(State::Present, Duration::ZERO, now)).flatten() {
                let leader = seen.leader.map(|leader| self.fleet.name_of(leader));
                tracing::info!(leader, seconds, "this node sees a Raft quorum again");
            }
            return;
        };
        let awaits_restart = seen.unreachable.iter().any(|voter| self.has_shut_down(*voter))
            && seen.group.tally(|voter| self.has_shut_down(voter) || !seen.unreachable.contains(&voter)).is_majority();
        let state = if finding.code == Code::NodeMaintenance { State::Planned } else { State::Lost };
        match tracker.observe(state, if awaits_restart { RESTART_DELAY } else { QUORUM_DELAY }, now) {
            Some(_) if state == State::Planned => tracing::info!("{}", finding.message),
            Some(_) => {
                let unavailable = self.fleet.names_of(&seen.unreachable);
                tracing::warn!(unavailable, why = finding.message, "lost the Raft quorum, as this node sees it");
            }
            None => {}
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
            let (state, mark) = match state {
                '^' => (State::Present, 'E'),
                'p' => (State::Planned, 'I'),
                _ => (State::Lost, 'W'),
            };
            tracker.observe(state, delay, start + Duration::from_secs(second)).map_or('.', |_| mark)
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
