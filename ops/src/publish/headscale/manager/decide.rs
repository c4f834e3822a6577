//! Whether the manager restarts Headscale, and with which map: pure functions of the [`Facts`].

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::limit::{Limit, Reason};
use super::link_file::has_relay;
use super::postponed::Postponed;
use crate::publish::map::Map;
use crate::publish::other_regions::OtherRegion;

/// How long Headscale may be down before that is reported. An operator's own restart takes less.
const ABSENCE_GRACE: Duration = Duration::from_secs(10);
/// Maximum number of attempts to start a Headscale that the manager's own restart has left down.
const RESCUES_MAX: u32 = 20;
const RESCUE_INTERVAL: Duration = Duration::from_secs(30);

/// What is known while Headscale runs and could be restarted.
pub(super) struct Facts<'a> {
    /// The map in the file that `causeway link` writes.
    pub(super) published: &'a Map,
    /// The regions of Headscale's other maps.
    pub(super) others: &'a [OtherRegion],
    /// The last map that Headscale has started with.
    pub(super) delivered: &'a Map,
    /// A restart was interrupted, so Headscale may have another map.
    pub(super) is_uncertain: bool,
    /// Headscale serves `delivered` in the wrong order, and a restart can correct that.
    pub(super) has_wrong_order: bool,
    pub(super) postponed: &'a Postponed,
    pub(super) limit: &'a Limit,
    pub(super) now: Instant,
}

#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    /// No restart is needed. `problem` describes a region that is withheld from Headscale, or a limit that would delay the next
    /// failover.
    Keep {
        problem: Option<String>,
    },
    /// A restart is due within seconds.
    Wait,
    Restart {
        map: Map,
        reason: Reason,
    },
}

/// Decides whether to restart Headscale. Fails if a restart is needed, but cannot happen soon.
pub(super) fn decide(facts: &Facts<'_>) -> anyhow::Result<Decision> {
    let (wanted, conflict) = without_conflicts(facts.published, facts.others)?;
    let reason = if wanted != *facts.delivered || facts.is_uncertain {
        Reason::of_change(facts.delivered, &wanted)
    } else if facts.has_wrong_order {
        Reason::Correction
    } else {
        let delay = facts.limit.allows(Reason::Urgent, facts.now).err().map(|error| error.to_string());
        return Ok(Decision::Keep { problem: delay.or(conflict) });
    };
    let map = facts.postponed.choose(&wanted, facts.delivered, facts.now)?;
    Ok(if facts.limit.allows(reason, facts.now)? { Decision::Restart { map, reason } } else { Decision::Wait })
}

/// The `published` map without the regions that would replace those of another map, and a description of one such conflict.
pub(super) fn without_conflicts(published: &Map, others: &[OtherRegion]) -> anyhow::Result<(Map, Option<String>)> {
    let mut map = published.clone();
    let mut conflict = None;
    for other in others {
        if other.conflicts_with(&map) {
            map.regions.remove(&other.region.region_id);
            ensure!(has_relay(&map), other.conflict());
            conflict = Some(other.conflict());
        }
    }
    Ok((map, conflict))
}

/// Since when Headscale is not running, and what the manager has done about it.
pub(super) struct Absence {
    last_seen: Instant,
    rescues: u32,
    next_rescue: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Response {
    Start,
    Report,
    Wait,
}

impl Absence {
    pub(super) const fn new(now: Instant) -> Self {
        Self { last_seen: now, rescues: 0, next_rescue: now }
    }

    /// Decides what to do while Headscale is down. It is started only if the manager's own restart has stopped it.
    pub(super) fn respond(&self, is_restarting: bool, has_problem: bool, now: Instant) -> Response {
        if is_restarting && self.rescues < RESCUES_MAX && now >= self.next_rescue {
            Response::Start
        } else if has_problem || now >= self.last_seen + ABSENCE_GRACE {
            Response::Report
        } else {
            Response::Wait
        }
    }

    pub(super) fn count_start_attempt(&mut self, now: Instant) {
        self.rescues += 1;
        self.next_rescue = now + RESCUE_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::{entries, map};

    #[test]
    fn only_a_new_map_a_doubt_or_a_wrong_order_restarts_headscale() {
        let now = Instant::now();
        let (mut limit, postponed, delivered) = (Limit::new(now), Postponed::default(), map("a b"));
        let others: Vec<_> = OtherRegion::all_of("other.yaml", map("x | y").render()).skip(1).collect();
        for (published, is_uncertain, has_wrong_order, at_first, after_a_restart) in [
            ("a b", false, false, "keep", "keep"),
            ("a b", true, false, "Change: a b", "wait"),
            ("a b", false, true, "Correction: a b", "Correction: a b"),
            ("a b c", false, true, "Change: a b c", "wait"),
            ("b a~1", false, false, "Urgent: b a~1", "Urgent: b a~1"),
            ("a b | c", false, false, "conflict", "conflict"),
        ] {
            let published = &map(published);
            for expected in [at_first, after_a_restart] {
                let (others, delivered, postponed) = (&others[..], &delivered, &postponed);
                let facts = Facts { published, others, delivered, is_uncertain, has_wrong_order, postponed, limit: &limit, now };
                let decided = match decide(&facts).expect("a decision") {
                    Decision::Keep { problem: None } => "keep".to_owned(),
                    Decision::Keep { problem: Some(_) } => "conflict".to_owned(),
                    Decision::Wait => "wait".to_owned(),
                    Decision::Restart { map, reason } => format!("{reason:?}: {}", entries(&map)),
                };
                assert_eq!(decided, expected);
                limit.record(Reason::Change, now);
            }
            limit = Limit::new(now);
        }
    }

    #[test]
    fn a_headscale_that_the_operator_has_stopped_stays_stopped() {
        let now = Instant::now();
        let mut absence = Absence::new(now);
        assert_eq!(absence.respond(false, false, now), Response::Wait);
        assert_eq!(absence.respond(false, false, now + ABSENCE_GRACE), Response::Report);
        for attempt in 0..RESCUES_MAX {
            let now = now + RESCUE_INTERVAL * attempt;
            assert_eq!(absence.respond(true, true, now), Response::Start);
            absence.count_start_attempt(now);
            assert_eq!(absence.respond(true, true, now), Response::Report);
        }
        assert_eq!(absence.respond(true, true, now + RESCUE_INTERVAL * RESCUES_MAX), Response::Report);
    }
}
