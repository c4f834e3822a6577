//! Decides when the node can stop serving a previous DERP map entry. Only the node's running time counts, so neither an outage
//! nor a wrong clock expires an entry.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derpmap::{DerpMap, Node};

use super::served::Served;
use crate::admin::links::{Link, relays};

/// How long an entry is still served after it was replaced. This covers a map that `causeway link` fetched before a change was
/// reverted, and clients that are reconnecting to their control server.
pub(super) const MARGIN: Duration = Duration::from_secs(120);
/// How long to keep an entry about which no `causeway link` reports. Headscale rereads its map every three hours, but a
/// handwritten map needs an operator's edit.
pub(super) const IDLE_HOURS_MAX: u8 = 24;
const HOUR: Duration = Duration::from_secs(3600);

/// Whether clients still have a previous entry in their DERP map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Demand {
    Held,
    #[default]
    Unknown,
    /// Every network's control server has another entry of this node, or this entry never reached a control server.
    Replaced,
}

impl Demand {
    pub(super) fn of(previous: &Served, current: &Served, links: &[Link], is_every_network_linked: bool) -> Self {
        let is_previous = |held: &Node| previous.covers(held) && !current.covers(held);
        let has_previous = |map: &Option<Arc<DerpMap>>| map.as_deref().is_some_and(|map| relays(map).any(is_previous));
        let lists_node = |map: &DerpMap| relays(map).any(|held| held.name == current.entry.name);
        let holds = |link: &Link| has_previous(&link.served) || has_previous(&link.written) || link.serves_unknown_map();
        if links.iter().any(|link| link.is_alive && holds(link)) {
            Self::Held
        } else if is_every_network_linked
            && links.iter().all(|link| link.served.as_deref().is_some_and(lists_node) && !holds(link))
        {
            Self::Replaced
        } else {
            Self::Unknown
        }
    }
}

#[derive(Default)]
pub(super) struct Expiry {
    pub(super) demand: Demand,
    unchanged_for: Duration,
}

impl Expiry {
    /// Returns whether the entry is still needed after `step`.
    pub(super) fn advance(&mut self, demand: Demand, step: Duration, idle_hours: &mut u8) -> bool {
        self.unchanged_for = if demand == self.demand { self.unchanged_for + step } else { Duration::ZERO };
        self.demand = demand;
        match demand {
            Demand::Replaced => return self.unchanged_for < MARGIN,
            Demand::Held => *idle_hours = 0,
            Demand::Unknown if self.unchanged_for >= HOUR => {
                self.unchanged_for = Duration::ZERO;
                *idle_hours = idle_hours.saturating_add(1);
            }
            Demand::Unknown => {}
        }
        *idle_hours < IDLE_HOURS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minute in which the entry expires, if it does within a week.
    fn end(mut idle_hours: u8, demand: impl Fn(u32) -> Demand) -> Option<u32> {
        let mut expiry = Expiry::default();
        (1..7 * 24 * 60).find(|minute| !expiry.advance(demand(*minute), Duration::from_secs(60), &mut idle_hours))
    }

    #[test]
    fn an_entry_ends_after_the_margin_or_after_a_day_without_evidence() {
        assert_eq!(end(0, |_| Demand::Held), None);
        assert_eq!(end(0, |_| Demand::Replaced), Some(3));
        assert_eq!(end(0, |minute| if minute == 2 { Demand::Held } else { Demand::Replaced }), Some(5));
        assert_eq!(end(0, |_| Demand::Unknown), Some(24 * 60));
        assert_eq!(end(23, |_| Demand::Unknown), Some(60), "after a restart");
    }
}
