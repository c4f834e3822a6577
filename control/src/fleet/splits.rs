//! Detects splits, in which nodes with the same mesh key have different Raft logs, and describes the remedy for each kind
//! (`docs/operations/recovery.md`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use parking_lot::Mutex;

use super::encounter::{Action, Presented, Standing};
use super::{Fleet, now};
use crate::base::reports::DialError;
use crate::fleet::records::record::TX3;
use crate::fleet::verdict::Reach;
use crate::presence::OWNERS_MAX;
use crate::raft::fleet_state::FleetState;
use crate::raft::history::Branch;

/// How long a node is remembered as being on another side of a split. It covers more than two rounds of introductions.
const SIGHTING_AGE_MAX: Duration = Duration::from_secs(15);
/// An evicted node exits within this time, unless it is on the other side of a split.
const EXIT_TIME: Duration = Duration::from_secs(8);

pub(crate) const REJOIN: &str = "`causeway node rejoin --accept-loss`";
const RECOVER: &str = "`causeway raft recover --accept-loss`";

/// The kind of split between another node and this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rift {
    /// The other node has a different fleet ID. `prevails` is set if its fleet [`outranks`] this one.
    OtherFleet {
        prevails: bool,
    },
    /// The other node has a different fleet ID, and its fleet has no settings to preserve, whereas this one has.
    EmptyFleet,
    /// The other node has evicted this node, but is not a member here. If `yields` is set, this side stops accepting changes.
    EvictedThere {
        yields: bool,
    },
    EvictedMutually,
    /// The other node was evicted explicitly, but keeps running.
    EvictedHere,
    /// The other node has begun a recovery that removed this node.
    Recovered,
    /// A recovery removed the other node, but it is still running.
    GivenUp,
    /// The other node is the leader, but lacks entries that this node has committed.
    LeaderBehind,
    /// The other node has committed entries that the leader lacks.
    MemberAhead,
}

/// A node on another side of a split.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rival {
    pub(super) rift: Rift,
    /// The node's name as it appears in messages.
    pub(super) name: String,
}

impl Rival {
    /// The cause and the remedies, the recommended one first. `own` names this node.
    fn describe(&self, own: &str) -> String {
        let name = &self.name;
        let given_up = |node: &str| {
            format!(
                "a recovery gave up {node}, which keeps relaying but accepts no changes. To keep the recovery, run {REJOIN} on {node}. To undo it, run {RECOVER} there instead"
            )
        };
        let ahead = |node: &str| {
            format!(
                "the leader lacks entries that {node} has committed, probably because a voter's disk was restored, so the fleet accepts no changes. To keep those entries, run {RECOVER} on {node}. To discard them, run {REJOIN} there instead"
            )
        };
        let rejoin = |cause: &str, node: &str| {
            format!("{name} {cause}. To unite the sides, run {REJOIN} on {node}, and on any other node of its side")
        };
        let two_fleets = |node: &str| {
            let unite = rejoin("has the same mesh key, but another fleet ID", node);
            format!("{unite}. If two fleets are intended, give each its own seeds, and rotate the mesh key of one")
        };
        let description = match self.rift {
            Rift::OtherFleet { prevails: true } => two_fleets(own),
            Rift::OtherFleet { prevails: false } | Rift::EmptyFleet => two_fleets(name),
            Rift::EvictedThere { .. } => rejoin("has evicted this node", own),
            Rift::EvictedHere => rejoin("is evicted, but still runs", name),
            Rift::EvictedMutually => {
                format!("{name} and this node have evicted each other. Choose a side, and run {REJOIN} on each node of the other")
            }
            Rift::Recovered => given_up(own),
            Rift::GivenUp => given_up(name),
            Rift::LeaderBehind => ahead(own),
            Rift::MemberAhead => ahead(name),
        };
        format!("the fleet has split in two: {description}")
    }
}

/// Whether an operator has stored anything in the fleet. A policy is detected through the record of its key. tx3 certificates do
/// not count, because nodes create them automatically.
pub(super) fn has_settings(state: &FleetState) -> bool {
    state.derp_map.settings.is_some() || state.secrets.iter().any(|record| record.kind != TX3)
}

/// Whether the fleet of `other` has settings and that of `one` has none.
fn lacks_settings(one: &v1::Introduction, other: &v1::Introduction) -> bool {
    one.has_settings == Some(false) && other.has_settings == Some(true)
}

/// Whether the nodes of the `other` fleet should join that of `one`. Both sides come to the same answer.
fn outranks(one: &v1::Introduction, other: &v1::Introduction) -> bool {
    (lacks_settings(other, one), one.generation, one.members, &one.fleet_id)
        > (lacks_settings(one, other), other.generation, other.members, &other.fleet_id)
}

/// The nodes on another side of a split that exchange no health reports with this node, by mesh address.
#[derive(Debug, Default)]
pub(super) struct Sightings(Mutex<BTreeMap<String, Sighting>>);

#[derive(Debug)]
struct Sighting {
    rival: Rival,
    first: Instant,
    last: Instant,
}

impl Sightings {
    /// Records the rival at `addr`. `None` means that the node there is not a rival.
    pub(super) fn record(&self, addr: &str, rival: Option<Rival>, now: Instant) {
        let mut sightings = self.0.lock();
        sightings.retain(|_, seen| now - seen.last < SIGHTING_AGE_MAX);
        let before = sightings.remove(addr);
        if let Some(rival) = rival.filter(|_| sightings.len() < OWNERS_MAX) {
            let first = before.filter(|seen| seen.rival == rival).map_or(now, |seen| seen.first);
            sightings.insert(addr.to_owned(), Sighting { rival, first, last: now });
        }
    }

    pub(super) fn current(&self, now: Instant) -> Vec<(String, Rival)> {
        let counts = |seen: &Sighting| {
            now - seen.last < SIGHTING_AGE_MAX && (seen.rival.rift != Rift::EvictedHere || seen.last - seen.first >= EXIT_TIME)
        };
        self.0.lock().iter().filter(|(_, seen)| counts(seen)).map(|(addr, seen)| (addr.clone(), seen.rival.clone())).collect()
    }
}

impl Fleet {
    /// Records which side an introduction comes from. Returns whether this node may deal with its sender.
    pub(super) fn sight(&self, theirs: &v1::Introduction) -> bool {
        let Some(record) = &theirs.record else { return self.is_compatible_fleet(&theirs.fleet_id) };
        let node = NodeId(record.node_id);
        let prevails = !self.is_compatible_fleet(&theirs.fleet_id) && outranks(theirs, &self.introduction());
        let presented = if prevails { Presented::PrevailingFleet } else { Presented::Fleet };
        let action = self.encounter(node, presented(&theirs.fleet_id));
        if action == Action::None {
            self.sightings.record(&record.mesh_addr, None, now());
            return true;
        }
        self.directory.forget(node);
        if !self.is_compatible_fleet(&theirs.fleet_id) && crate::raft::fleet_state::check_record(record).is_ok() {
            let rift = if lacks_settings(theirs, &self.introduction()) {
                Rift::EmptyFleet
            } else {
                Rift::OtherFleet { prevails: action == Action::Yield }
            };
            self.sightings.record(&record.mesh_addr, Some(Rival { rift, name: format!("node `{}`", record.name) }), now());
        }
        false
    }

    /// Acts on a connection to `addr` that failed, if an eviction is the cause.
    pub(super) fn sight_refusal(&self, addr: &str, error: &DialError) {
        let (node, rift) = match *error {
            DialError::EvictedBy(node) => match self.encounter(node, Presented::Eviction) {
                Action::Exit => return,
                _ if self.standing_of(node) == Standing::Evicted => (node, Rift::EvictedMutually),
                action => (node, Rift::EvictedThere { yields: action == Action::Yield }),
            },
            DialError::Evicted(node) => (node, Rift::EvictedHere),
            _ => return,
        };
        let evicted = self.consensus.machine().read(|state| Some(format!("node `{}`", state.fleet.evicted.get(&node)?.name)));
        let name = format!("{} at {addr}", evicted.unwrap_or_else(|| self.name_of(node)));
        self.sightings.record(addr, Some(Rival { rift, name }), now());
    }

    fn rivals(&self) -> Vec<Rival> {
        let recovered = self.consensus.given_up_by().map(|recovery| (NodeId(recovery.id().1), Rift::Recovered));
        let behind = self.consensus.leader_behind().map(|leader| (leader, Rift::LeaderBehind));
        // Use the newest history that this node has seen: its applied state may predate the latest recovery, or come from one
        // that has been undone.
        let (newest, nodes) = (self.consensus.newest_history(), self.directory.nodes());
        let others = nodes.others().map(|node| node.id()).filter(|node| self.reach(*node) > Reach::Down).filter_map(|node| {
            let is_ahead = || self.report_of(node).is_some_and(|known| known.condition.ahead_of_leader);
            match self.standing_of(node) {
                Standing::Evicted => None,
                _ if recovered.is_none() && newest.has_lost(node) => Some((node, Rift::GivenUp)),
                Standing::Member if is_ahead() => Some((node, Rift::MemberAhead)),
                _ => None,
            }
        });
        let reporting =
            recovered.into_iter().chain(behind).chain(others).map(|(node, rift)| Rival { rift, name: self.name_of(node) });
        reporting.chain(self.sightings.current(now()).into_iter().map(|(_, rival)| rival)).collect()
    }

    /// Describes each split that this node knows of.
    pub(crate) fn splits(&self) -> Vec<String> {
        let own = self.name_of(self.own.id());
        let replaced = self
            .is_fleet_replaced()
            .then(|| format!("this node had begun to form or join a fleet, but its peers are in another: run {REJOIN} on {own}"));
        self.rivals().iter().map(|rival| rival.describe(&own)).chain(replaced).collect()
    }

    /// The split because of which this side must not accept changes, if there is one.
    pub(super) fn frozen_by_split(&self) -> Option<String> {
        let freezes = |rival: &Rival| match rival.rift {
            Rift::Recovered | Rift::LeaderBehind | Rift::MemberAhead => true,
            Rift::OtherFleet { prevails: yields } | Rift::EvictedThere { yields } => yields,
            Rift::EmptyFleet | Rift::EvictedHere | Rift::EvictedMutually | Rift::GivenUp => false,
        };
        self.rivals().into_iter().find(freezes).map(|rival| rival.describe(&self.name_of(self.own.id())))
    }

    /// Whether this node is unable to join the fleet of its peers. That is so if it has no fleet state, but has stored a recovery
    /// of another fleet or leads a half-formed one.
    pub(super) fn is_fleet_replaced(&self) -> bool {
        let (history, nodes) = (self.consensus.history(), self.directory.nodes());
        let mut reports = nodes.others().filter_map(|node| self.report_of(node.id()));
        (history.id.is_some() || self.consensus.is_leader())
            && self.fleet_id().is_empty()
            && reports.any(|known| !known.condition.fleet_id.is_empty() && known.condition.fleet_id != history.fleet_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_or_new_fleet_loses_whatever_its_id() {
        let side = |fleet_id: &str, (has_settings, generation, members)| v1::Introduction {
            fleet_id: fleet_id.to_owned(),
            has_settings,
            generation,
            members,
            ..Default::default()
        };
        for (winner, loser) in [
            ((Some(true), 0, 1), (Some(false), 1, 3)),
            ((Some(true), 0, 2), (Some(true), 0, 1)),
            ((Some(true), 0, 2), (None, 0, 1)),
            ((None, 0, 1), (Some(false), 0, 0)),
        ] {
            assert!(outranks(&side("a", winner), &side("z", loser)) && !outranks(&side("z", loser), &side("a", winner)));
        }
    }

    #[test]
    fn an_evicted_node_gets_time_to_exit_and_a_sighting_expires() {
        let (sightings, start) = (Sightings::default(), Instant::now());
        let rival = Rival { rift: Rift::EvictedHere, name: "node `a1`".to_owned() };
        sightings.record("a1:7443", Some(rival.clone()), start);
        assert_eq!(sightings.current(start + EXIT_TIME), []);
        sightings.record("a1:7443", Some(rival.clone()), start + EXIT_TIME);
        assert_eq!(sightings.current(start + EXIT_TIME), [("a1:7443".to_owned(), rival)]);
        assert_eq!(sightings.current(start + EXIT_TIME + SIGHTING_AGE_MAX), []);
    }
}
