//! Works out from the nodes' ledgers (usage records) which copies a usage report must read, which records are missing, and which
//! node inherits a budget.
//!
//! Ledgers are never merged. A report reads each from one node, so that nothing counts twice however often it was copied.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, UNIX_EPOCH};

use causeway_rpc::report::{DAY_SECONDS, day_of};
use causeway_rpc::wire::networks::{Holdings, Ledger, Member, Unanswered};

/// How long a node that was drained for replacement waits for its successor. A node that is created later is not its successor.
const VACANCY_US: u64 = DAY_SECONDS * 1_000_000;

pub(super) fn day_of_us(at_us: u64) -> u32 {
    day_of(UNIX_EPOCH + Duration::from_micros(at_us))
}

fn time_text(at_us: u64) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp((at_us / 1_000_000).cast_signed());
    at.map_or_else(|_| "an unknown time".to_owned(), |at| format!("{} {:02}:{:02} UTC", at.date(), at.hour(), at.minute()))
}

/// Records that the node `id` was running on the days of `seen`.
pub(super) fn note_member(members: &mut BTreeMap<u64, Member>, id: u64, seen: &Member) {
    let known = members.entry(id).or_insert_with(|| seen.clone());
    (known.first_day, known.last_day) = (known.first_day.min(seen.first_day), known.last_day.max(seen.last_day));
}

/// How a current member has responded to a request for its usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Answered,
    Silent,
}

/// What a report needs beyond the nodes' own ledgers.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Ledger IDs, by the node to read them from.
    pub(crate) copies: BTreeMap<u64, Vec<u64>>,
    pub(crate) gaps: Vec<Unanswered>,
}

/// The holdings of several nodes.
#[derive(Debug)]
pub(crate) struct Catalogue<'a> {
    holdings: &'a [Holdings],
    /// The newest version of each ledger, and the node that holds it.
    newest: BTreeMap<u64, (&'a Ledger, u64)>,
    pub(super) members: BTreeMap<u64, Member>,
}

impl<'a> Catalogue<'a> {
    pub(crate) fn new(holdings: &'a [Holdings]) -> Self {
        let (mut newest, mut members) = (BTreeMap::new(), BTreeMap::new());
        for held in holdings {
            // Version 0 is a copy whose first transfer has not finished.
            for ledger in held.own.iter().chain(held.copies.values()).filter(|ledger| ledger.version > 0) {
                let best = newest.entry(ledger.id).or_insert((ledger, held.node_id));
                if ledger.version > best.0.version {
                    *best = (ledger, held.node_id);
                }
            }
            held.members.iter().for_each(|(id, member)| note_member(&mut members, *id, member));
        }
        Self { holdings, newest, members }
    }

    fn ledgers(&self) -> impl Iterator<Item = &'a Ledger> {
        self.newest.values().map(|(ledger, _)| *ledger)
    }

    /// Whether the node that writes this ledger has answered.
    pub(crate) fn is_live(&self, id: u64) -> bool {
        self.holdings.iter().any(|held| held.own.as_ref().is_some_and(|own| own.id == id))
    }

    /// The other ledgers of the same node. They exist only if the node has lost a database.
    fn siblings(&self, of: &Ledger) -> impl Iterator<Item = &'a Ledger> {
        self.ledgers().filter(|other| other.id != of.id && other.node_ids.iter().any(|id| of.node_ids.contains(id)))
    }

    pub(crate) fn plan(&self, current: &BTreeMap<u64, Response>, days: &RangeInclusive<u32>) -> Plan {
        let mut plan = Plan::default();
        let mut gap = |node: &str, first: u32, last: u32, why: String| {
            if first <= *days.end() && *days.start() <= last.max(first) {
                plan.gaps.push(Unanswered { node: node.to_owned(), why, lost: true });
            }
        };
        for &(ledger, holder) in self.newest.values() {
            let created = self.siblings(ledger).map(|other| other.created_us);
            let (earlier, later): (Vec<u64>, Vec<u64>) = created.partition(|at_us| *at_us < ledger.created_us);
            if ledger.follows_loss && earlier.is_empty() {
                let why = format!("its records before {} were lost with its database", time_text(ledger.created_us));
                gap(&ledger.node, 0, day_of_us(ledger.created_us), why);
            }
            // A node that was rolled back to an older release still reports its usage, but not its ledger's ID. Reading a copy
            // too would count that usage twice.
            let owner = ledger.node_ids.last().and_then(|id| current.get(id)).filter(|_| later.is_empty());
            if self.is_live(ledger.id) || owner == Some(&Response::Answered) {
                continue;
            }
            plan.copies.entry(holder).or_default().push(ledger.id);
            let last_seen = || ledger.node_ids.iter().filter_map(|id| Some(self.members.get(id)?.last_day)).max();
            let last_day = later.into_iter().min().map(day_of_us).or_else(last_seen).unwrap_or(0);
            if owner.is_none() && !ledger.closed {
                let why = format!("what it relayed after {} was not handed over", time_text(ledger.written_us));
                gap(&ledger.node, day_of_us(ledger.written_us), last_day, why);
            }
        }
        for (id, member) in &self.members {
            if !current.contains_key(id) && !self.ledgers().any(|ledger| ledger.node_ids.contains(id)) {
                let why = "it has left the fleet, and no node that answered has its records".to_owned();
                gap(&member.name, member.first_day, member.last_day, why);
            }
        }
        plan
    }

    /// The ledgers whose egress counts against the budget of `own`'s node.
    pub(super) fn predecessors(&self, own: &Ledger, is_member: impl Fn(&Ledger) -> bool) -> Vec<&'a Ledger> {
        let fills = |new: &Ledger, old: &Ledger| {
            new.region_id == old.region_id && new.created_us.checked_sub(old.vacated_us).is_some_and(|after| after < VACANCY_US)
        };
        let has_other_heir = |old: &Ledger| {
            self.ledgers().filter(|other| other.id != old.id && other.id != own.id).any(|other| {
                other.egress.contains_key(&old.id)
                    || (other.node == old.node && other.created_us > old.created_us)
                    || (fills(other, old) && other.created_us < own.created_us && other.egress.len() <= 1)
            })
        };
        let precedes = |old: &&Ledger| {
            old.node == own.node
                || own.egress.contains_key(&old.id)
                || (fills(own, old) && own.egress.len() <= 1 && !is_member(old) && !has_other_heir(old))
        };
        self.ledgers().filter(|old| old.id != own.id && !self.is_live(old.id)).filter(precedes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Response::{Answered, Silent};
    use super::*;

    const DAY_US: u64 = DAY_SECONDS * 1_000_000;

    /// A ledger of the node with the same ID, written on day 10.
    fn ledger(id: u64, node: &str) -> Ledger {
        Ledger { id, version: 1, node_ids: vec![id], node: node.to_owned(), written_us: 10 * DAY_US, ..Ledger::default() }
    }

    /// The holdings of a node that has seen node 9 from day 5 to day 11.
    fn holder(own: &Ledger, copies: &[&Ledger]) -> Holdings {
        Holdings {
            node_id: own.node_ids[0],
            own: Some(own.clone()),
            copies: copies.iter().map(|copy| (copy.id, (*copy).clone())).collect(),
            members: [(9, Member { name: "old".to_owned(), first_day: 5, last_day: 11 })].into(),
        }
    }

    /// The holder of each copy that is read, and the number of gaps.
    fn plan(holdings: &[Holdings], old: Option<Response>, days: RangeInclusive<u32>) -> (Vec<u64>, usize) {
        let current = holdings.iter().map(|held| (held.node_id, Answered)).chain(old.map(|response| (9, response))).collect();
        let Plan { copies, gaps } = Catalogue::new(holdings).plan(&current, &days);
        (copies.iter().flat_map(|(holder, ledgers)| vec![*holder; ledgers.len()]).collect(), gaps.len())
    }

    #[test]
    fn a_ledger_is_read_once_from_its_newest_copy_unless_its_node_answers() {
        let (a, b, old) = (ledger(1, "a"), ledger(2, "b"), ledger(9, "old"));
        let all = [holder(&a, &[&b, &old]), holder(&b, &[&a, &Ledger { version: 2, closed: true, ..old.clone() }])];
        assert_eq!(plan(&all, None, 0..=20), (vec![2], 0));
        assert_eq!(plan(&all, Some(Silent), 0..=20), (vec![2], 0));
        assert_eq!(plan(&all, Some(Answered), 0..=20), (vec![], 0), "it was rolled back");
    }

    #[test]
    fn only_the_days_that_lack_records_have_a_gap() {
        let gaps = |held: Holdings| [4, 9, 10, 11, 12].map(|day| plan(std::slice::from_ref(&held), None, day..=day).1);
        let (a, old) = (ledger(1, "a"), ledger(9, "old"));
        assert_eq!(gaps(holder(&a, &[&old])), [0, 0, 1, 1, 0]);
        assert_eq!(gaps(holder(&a, &[])), [0, 1, 1, 1, 0]);
        let after_damage = Ledger { id: 10, follows_loss: true, created_us: 10 * DAY_US, ..old.clone() };
        assert_eq!(gaps(holder(&after_damage, &[])), [1, 1, 1, 0, 0]);
        assert_eq!(gaps(holder(&after_damage, &[&old])), [0, 0, 1, 0, 0]);
    }

    #[test]
    fn a_budget_passes_to_a_namesake_or_else_to_the_first_node_that_fills_the_vacancy() {
        let heirs = |vacated_us, names: [&str; 2]| {
            let old = Ledger { vacated_us, ..ledger(9, "old") };
            let new = [0, 1].map(|nth| Ledger { created_us: 10 * DAY_US + nth, ..ledger(nth + 1, names[nth as usize]) });
            let all = new.each_ref().map(|own| holder(own, &[&old]));
            new.each_ref().map(|own| Catalogue::new(&all).predecessors(own, |_| false).len())
        };
        assert_eq!(heirs(0, ["a", "old"]), [0, 1]);
        assert_eq!(heirs(10 * DAY_US, ["a", "old"]), [0, 1]);
        assert_eq!(heirs(10 * DAY_US, ["a", "b"]), [1, 0]);
        assert_eq!(heirs(8 * DAY_US, ["a", "b"]), [0, 0]);
    }
}
