//! Decides which copies and aliases a map has. No I/O.
//!
//! Each change restarts Headscale, so it waits for a change of the fleet's relays. It never joins a failover: a region that comes
//! or goes alters Headscale's shuffle of the others, which costs a second restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use causeway_client::Endpoint;
use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;

use super::kinds::{alias, alias_ids, copy_ids, fleet_part, is_copy, is_public_id};
use super::public_map::REGIONS_MAX;
use crate::publish::failover::own_entries;
use crate::publish::suffix::without_suffixes;
use crate::publish::verify::server;

const DAY: Duration = Duration::from_secs(86_400);
/// A client leaves an alias after about a minute without relayed traffic, and nodes cannot tell whether one remains.
const ALIAS_AGE_MIN: Duration = DAY;
/// An outdated copy of this age gets a restart of its own.
pub(super) const COPY_AGE_MAX: Duration = Duration::from_secs(7 * DAY.as_secs());
/// The same, if most of its regions are useless.
const USELESS_COPY_AGE_MAX: Duration = DAY;

type Regions = BTreeMap<RegionId, Region>;

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// No copy is wanted.
    Off,
    /// This process has not fetched Tailscale's map yet.
    Unknown,
    Fetched(&'a DerpMap),
}

pub(super) struct Situation<'a> {
    pub(super) written: &'a DerpMap,
    pub(super) source: Source<'a>,
    /// The IDs that Headscale is about to lose.
    pub(super) dropped: &'a [RegionId],
    /// The IDs of Headscale's other maps.
    pub(super) taken: &'a BTreeSet<RegionId>,
    /// Since the latest alias was added.
    pub(super) alias_age: Duration,
    /// Since the published copy was last current.
    pub(super) copy_age: Duration,
}

/// Adds copies and aliases to the fleet's `map`.
pub(super) fn extend(map: &mut DerpMap, situation: &Situation<'_>) {
    let Situation { written, source, dropped, taken, alias_age, copy_age } = *situation;
    let own = own_relays(map);
    if own.is_empty() {
        return;
    }
    let is_free = |id: &RegionId| is_public_id(*id) && !taken.contains(id) && !map.regions.contains_key(id);
    let published = copies_in(written, is_free);
    let has_fleet_changed = !have_same_servers(&own, &own_relays(written));
    let copies = match source {
        Source::Off => Regions::new(),
        Source::Unknown => published.clone(),
        Source::Fetched(latest) => {
            let latest = copies_in(latest, is_free);
            if has_fleet_changed || copy_age >= patience(&published, &latest) { latest } else { published.clone() }
        }
    };

    let mut former: Vec<RegionId> = dropped.iter().copied().chain(copy_ids(written)).collect();
    let restarts_anyway = has_fleet_changed || copies != published;
    if !restarts_anyway || alias_age < ALIAS_AGE_MIN {
        former.extend(alias_ids(written));
    }
    let mut aliases = Regions::new();
    for id in former.into_iter().filter(|id| is_free(id) && !copies.contains_key(id)) {
        if aliases.len() < REGIONS_MAX {
            aliases.insert(id, alias(id, &own));
        }
    }
    map.regions.extend(copies.into_iter().chain(aliases));
}

/// Whether the copies in `map` are those of `latest`.
pub(super) fn is_current(map: &DerpMap, latest: &DerpMap, taken: &BTreeSet<RegionId>) -> bool {
    let fleet = fleet_part(map.clone());
    let is_free = |id: &RegionId| !taken.contains(id) && !fleet.regions.contains_key(id);
    copies_in(map, is_free) == copies_in(latest, is_free)
}

/// How long an outdated copy waits for a change of the fleet.
fn patience(published: &Regions, latest: &Regions) -> Duration {
    let is_usable = |region: &&Region| {
        let current = latest.get(&region.region_id).map_or(&[][..], |region| &region.nodes);
        region.nodes.iter().any(|old| current.iter().any(|new| server(old) == server(new)))
    };
    if published.is_empty() {
        Duration::ZERO
    } else if 2 * published.values().filter(is_usable).count() < published.len() {
        USELESS_COPY_AGE_MAX
    } else {
        COPY_AGE_MAX
    }
}

fn copies_in(map: &DerpMap, is_free: impl Fn(&RegionId) -> bool) -> Regions {
    without_suffixes(map).regions.into_iter().filter(|(id, region)| is_free(id) && is_copy(region)).collect()
}

fn own_relays(map: &DerpMap) -> BTreeMap<RegionId, Vec<Node>> {
    let mut own = own_entries(&without_suffixes(map));
    own.retain(|_, nodes| {
        nodes.retain(|node| !node.stun_only);
        !nodes.is_empty()
    });
    own
}

fn have_same_servers(one: &BTreeMap<RegionId, Vec<Node>>, other: &BTreeMap<RegionId, Vec<Node>>) -> bool {
    let [one, other]: [Vec<Endpoint>; 2] = [one, other].map(|own| own.values().flatten().filter_map(server).collect());
    one.iter().all(|server| other.contains(server)) && other.iter().all(|server| one.contains(server))
}

#[cfg(test)]
mod tests {
    use super::super::kinds::{copy, without_copies};
    use super::*;
    use crate::publish::suffix::add_suffix;
    use crate::publish::testing::{entries, map};

    const NEW: Duration = Duration::ZERO;
    const NONE_TAKEN: &BTreeSet<RegionId> = &BTreeSet::new();

    /// In the notation of [`map`], with IDs from 1.
    fn public(text: &str) -> DerpMap {
        let regions = (1..).map(RegionId).zip(map(text).regions.into_values());
        DerpMap { regions: regions.filter_map(|(id, region)| Some((id, copy(id, &region)?))).collect(), ..DerpMap::default() }
    }

    fn situation<'a>(written: &'a DerpMap, source: Source<'a>, age: Duration) -> Situation<'a> {
        Situation { written, source, dropped: &[], taken: NONE_TAKEN, alias_age: age, copy_age: age }
    }

    /// Also checks that the result is valid, and does not change again by itself.
    fn extended(fleet: &str, situation: &Situation<'_>) -> DerpMap {
        let (mut first, mut second) = (map(fleet), map(fleet));
        extend(&mut first, situation);
        extend(&mut second, &Situation { written: &first, dropped: &[], ..*situation });
        assert_eq!((&second, first.validate()), (&first, Ok(())));
        assert_eq!(fleet_part(second), map(fleet));
        first
    }

    fn after_dropping(ids: &[u64], fleet: &str) -> DerpMap {
        let dropped: Vec<RegionId> = ids.iter().copied().map(RegionId).collect();
        extended(fleet, &Situation { dropped: &dropped, ..situation(&DerpMap::default(), Source::Off, 9 * DAY) })
    }

    #[test]
    fn a_dropped_id_leads_to_a_few_nodes_of_the_fleet() {
        let aliased = after_dropping(&[1, 901, 950], "a b c | d e");
        assert_eq!(entries(&aliased), "a@1 d@1 b@1 e@1 | a b c | d e");
        let alias = &aliased.regions[&RegionId(1)];
        assert!(alias.no_measure_no_home && alias.nodes.iter().all(|node| node.stun_port == -1));
        assert_eq!(without_copies(aliased.clone()), aliased);
        assert_eq!(alias_ids(&after_dropping(&Vec::from_iter(1..900), "a")).len(), REGIONS_MAX);
    }

    #[test]
    fn an_alias_follows_the_fleet_and_leaves_only_with_a_later_change() {
        let mut written = after_dropping(&[1], "a | b");
        // A failover is no change of the fleet.
        written.regions.values_mut().for_each(|region| add_suffix(&mut region.nodes[0], "1"));
        for (fleet, age, expected) in [
            ("a | b", 9 * DAY, "a@1 b@1 | a | b"),
            ("a b@901 | b a@902", 9 * DAY, "a@1 b@1 | a b@901 | b a@902"),
            ("c | b", DAY / 2, "c@1 b@1 | c | b"),
            ("c | b", DAY, "c | b"),
        ] {
            assert_eq!(entries(&extended(fleet, &situation(&written, Source::Off, age))), expected);
        }
    }

    #[test]
    fn every_id_survives_each_switch() {
        let tailscale = public("p | q");
        let dropped = after_dropping(&[1, 2, 3], "a");
        let fallback = extended("a", &situation(&dropped, Source::Fetched(&tailscale), NEW));
        assert_eq!(entries(&fallback), "1-1@public | 2-1@public | a@3 | a");
        assert_eq!(entries(&without_copies(fallback.clone())), "a@3 | a");
        assert_eq!(extended("a", &situation(&fallback, Source::Off, NEW)), dropped);

        let taken = [1, 2, 3].map(RegionId).into();
        for written in [&dropped, &fallback] {
            assert_eq!(extended("a", &Situation { taken: &taken, ..situation(written, Source::Off, NEW) }), map("a"));
        }
    }

    #[test]
    fn a_copy_never_replaces_another_region() {
        let (tailscale, taken) = (public("p | q"), [RegionId(1)].into());
        let written = extended("a", &Situation { taken: &taken, ..situation(&map("a"), Source::Fetched(&tailscale), NEW) });
        assert_eq!(entries(&written), "2-1@public | a");
        assert!(is_current(&written, &tailscale, &taken) && !is_current(&written, &tailscale, NONE_TAKEN));
    }

    #[test]
    fn a_changed_copy_waits_for_the_fleet_or_until_it_is_old() {
        let written = extended("a", &situation(&map("a"), Source::Fetched(&public("p | q r | s")), NEW));
        assert_eq!(extended("a", &situation(&written, Source::Unknown, 99 * DAY)), written);
        for (latest, fleet, age, is_adopted) in [
            ("p | r q | s", "a", NEW, true),
            ("p | q x | y", "a", 6 * DAY, false),
            ("p | q x | y", "a", 7 * DAY, true),
            ("p | q x | y", "a b", NEW, true),
            ("p | x | y", "a", DAY / 2, false),
            ("p | x | y", "a", DAY, true),
            ("p | q r", "a", 7 * DAY, true),
        ] {
            let tailscale = public(latest);
            let next = extended(fleet, &situation(&written, Source::Fetched(&tailscale), age));
            assert_eq!(is_current(&next, &tailscale, NONE_TAKEN), is_adopted, "{latest}, {fleet}, {age:?}");
            assert!(is_adopted || next == written);
            assert!(next.regions.keys().eq(written.regions.keys()));
        }
    }
}
