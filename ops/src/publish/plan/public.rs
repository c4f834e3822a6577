//! Keeps the region IDs of Tailscale's public relays in the map of a managed Headscale, as [copies](Kind::PublicCopy) or
//! [aliases](Kind::Alias).
//!
//! A client whose home region leaves the map is unreachable until it measures again.
//!
//! Each change of these regions restarts Headscale, so it is deferred until the fleet's relays change too. It is never combined
//! with a failover: adding or removing a region alters Headscale's shuffle of the others, which costs a second restart.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_client::Endpoint;
use causeway_proto::id::RegionId;

use super::substitutes;
use crate::publish::map::{Entry, Kind, Map, Region, Role, Suffix, is_public_id};
use crate::publish::other_regions::OtherRegion;

/// Maximum number of copied regions. Tailscale has about 30.
pub(in crate::publish) const REGIONS_MAX: usize = 64;
/// The most relays in one copy or alias.
pub(in crate::publish) const ENTRIES_MAX: usize = 4;
const DAY: Duration = Duration::from_secs(86_400);
/// Minimum time for which an alias stays in the map. A client leaves an alias after about a minute without relayed traffic, and
/// nodes cannot tell whether any client remains.
pub(in crate::publish) const ALIAS_AGE_MIN: Duration = DAY;
/// The age at which an outdated copy is refreshed even though that needs an extra restart of Headscale.
pub(in crate::publish) const COPY_AGE_MAX: Duration = Duration::from_secs(7 * DAY.as_secs());
/// Replaces `COPY_AGE_MAX` if most regions of the copy no longer list any current relay.
const USELESS_COPY_AGE_MAX: Duration = DAY;

type Regions = BTreeMap<RegionId, Region>;

#[derive(Clone, Copy)]
pub(in crate::publish) enum Source<'a> {
    /// No copy is wanted.
    Off,
    /// This process has not fetched Tailscale's map yet.
    Unknown,
    /// Tailscale's latest map, with its regions already converted to copies.
    Fetched(&'a Map),
}

#[derive(Clone, Copy)]
pub(in crate::publish) struct Facts<'a> {
    pub(in crate::publish) source: Source<'a>,
    /// The IDs that Headscale is about to lose.
    pub(in crate::publish) dropped: &'a [RegionId],
    /// The time since the latest alias was added.
    pub(in crate::publish) alias_age: Duration,
    /// The time since the published copy was last current.
    pub(in crate::publish) copy_age: Duration,
    /// The operator is running `causeway link` interactively. A copy written by release 0.5.0, which lacks the placeholder
    /// entries and so delays clients, is then replaced at once.
    pub(in crate::publish) is_attended: bool,
}

/// The copies and aliases that go with the regions of the `fleet`.
pub(super) fn regions(fleet: &[Region], published: &Map, others: &[OtherRegion], facts: &Facts<'_>) -> Vec<Region> {
    let own = || fleet.iter().flat_map(|region| &region.entries).filter(|entry| entry.role == Role::Own);
    let servers: Vec<Endpoint> = own().filter_map(Entry::server).collect();
    if servers.is_empty() {
        return Vec::new();
    }
    let is_free = |id: RegionId| is_public_id(id) && !is_taken(id, others) && fleet.iter().all(|region| region.id() != id);
    let former_servers: Vec<Endpoint> = published.own_entries().filter_map(Entry::server).collect();
    let has_fleet_changed = servers.iter().any(|server| !former_servers.contains(server))
        || former_servers.iter().any(|server| !servers.contains(server));
    let former_copies = copies_in(published, is_free);
    let copies = match facts.source {
        Source::Off => Regions::new(),
        Source::Unknown => former_copies.clone(),
        Source::Fetched(latest) => {
            let latest = copies_in(latest, is_free);
            let delays_clients = published.entries().all(|entry| entry.role != Role::Placeholder);
            let is_due =
                has_fleet_changed || (facts.is_attended && delays_clients) || facts.copy_age >= patience(&former_copies, &latest);
            if is_due { latest } else { former_copies.clone() }
        }
    };

    let mut former_ids: Vec<RegionId> = facts.dropped.iter().copied().chain(published.ids_of(Kind::PublicCopy)).collect();
    let restarts_anyway = has_fleet_changed || copies != former_copies;
    if !restarts_anyway || facts.alias_age < ALIAS_AGE_MIN {
        former_ids.extend(published.ids_of(Kind::Alias));
    }
    let mut aliases = Regions::new();
    for id in former_ids.into_iter().filter(|id| is_free(*id) && !copies.contains_key(id)) {
        if aliases.len() < REGIONS_MAX {
            let mut entries = substitutes::choose(id, own(), ENTRIES_MAX);
            entries.truncate(ENTRIES_MAX);
            aliases.insert(id, Region::alias(id, entries));
        }
    }
    copies.into_values().chain(aliases.into_values()).collect()
}

/// Whether the copies in `map` are those of `latest`.
pub(in crate::publish) fn is_current(map: &Map, latest: &Map, others: &[OtherRegion]) -> bool {
    let fleet = map.ids_of(Kind::Fleet);
    let is_free = |id: RegionId| !is_taken(id, others) && !fleet.contains(&id);
    copies_in(map, is_free) == copies_in(latest, is_free)
}

fn is_taken(id: RegionId, others: &[OtherRegion]) -> bool {
    others.iter().any(|other| other.region.region_id == id)
}

/// How long an outdated copy waits for a change of the fleet.
fn patience(published: &Regions, latest: &Regions) -> Duration {
    let is_usable = |region: &&Region| {
        let current = latest.get(&region.id()).map_or(&[][..], |region| &region.entries);
        region.entries.iter().filter_map(Entry::server).any(|old| current.iter().any(|new| new.server().as_ref() == Some(&old)))
    };
    if published.is_empty() {
        Duration::ZERO
    } else if 2 * published.values().filter(is_usable).count() < published.len() {
        USELESS_COPY_AGE_MAX
    } else {
        COPY_AGE_MAX
    }
}

fn copies_in(map: &Map, is_free: impl Fn(RegionId) -> bool) -> Regions {
    let copy =
        |region: &Region| region.with_entries(region.entries.iter().map(|entry| entry.with_suffix(Suffix::None)).collect());
    map.regions_of(Kind::PublicCopy).filter(|region| is_free(region.id())).map(|region| (region.id(), copy(region))).collect()
}

#[cfg(test)]
mod tests {
    use causeway_proto::derpmap;

    use super::*;
    use crate::publish::public_regions::public_map::copy;
    use crate::publish::testing::{entries, map};

    const NEW: Duration = Duration::ZERO;

    /// In the notation of [`map`], with IDs from 1.
    fn public(text: &str) -> Map {
        let regions = (1..).map(RegionId).zip(map(text).render().regions.into_values());
        Map::default().with_regions(regions.filter_map(|(id, region)| copy(id, &region)))
    }

    fn facts(source: Source<'_>, age: Duration) -> Facts<'_> {
        Facts { source, dropped: &[], alias_age: age, copy_age: age, is_attended: false }
    }

    fn taken(ids: &[u64]) -> Vec<OtherRegion> {
        let region = |id: &u64| derpmap::Region { region_id: RegionId(*id), ..derpmap::Region::default() };
        ids.iter().map(|id| OtherRegion { source: String::new(), region: region(id) }).collect()
    }

    /// Plans the map for `fleet` with its public regions, and checks that the result is valid and does not change again by
    /// itself.
    fn extended(fleet: &str, published: &Map, others: &[OtherRegion], facts: &Facts<'_>) -> Map {
        let fleet = Vec::from_iter(map(fleet).regions.into_values());
        let first = Map::default().with_regions(fleet.iter().cloned().chain(regions(&fleet, published, others, facts)));
        let second = regions(&fleet, &first, others, &Facts { dropped: &[], ..*facts });
        assert_eq!((&first.with_regions(fleet.iter().cloned().chain(second)), first.render().validate()), (&first, Ok(())));
        assert!(first.regions_of(Kind::Fleet).eq(&fleet));
        first
    }

    fn after_dropping(ids: &[u64], fleet: &str) -> Map {
        let dropped: Vec<RegionId> = ids.iter().copied().map(RegionId).collect();
        extended(fleet, &Map::default(), &[], &Facts { dropped: &dropped, ..facts(Source::Off, 9 * DAY) })
    }

    #[test]
    fn a_dropped_id_leads_to_a_few_nodes_of_the_fleet() {
        let aliased = after_dropping(&[1, 901, 950], "a b c | d e");
        assert_eq!(entries(&aliased), "a@1 d@1 b@1 e@1 | a b c | d e");
        let alias = &aliased.regions[&RegionId(1)];
        assert!(alias.labels.no_measure_no_home && alias.entries.iter().all(|entry| entry.node.stun_port == -1));
        assert_eq!(aliased.render_for_fleet(), aliased.render());
        assert_eq!(after_dropping(&Vec::from_iter(1..900), "a").ids_of(Kind::Alias).len(), REGIONS_MAX);
    }

    #[test]
    fn an_alias_follows_the_fleet_and_leaves_only_with_a_later_change() {
        let mut written = after_dropping(&[1], "a | b");
        // A failover is no change of the fleet.
        written.regions.values_mut().for_each(|region| region.entries[0].suffix = Suffix::Outage(1));
        for (fleet, age, expected) in [
            ("a | b", 9 * DAY, "a@1 b@1 | a | b"),
            ("a b@901 | b a@902", 9 * DAY, "a@1 b@1 | a b@901 | b a@902"),
            ("c | b", DAY / 2, "c@1 b@1 | c | b"),
            ("c | b", DAY, "c | b"),
        ] {
            assert_eq!(entries(&extended(fleet, &written, &[], &facts(Source::Off, age))), expected);
        }
    }

    #[test]
    fn every_id_survives_each_switch() {
        let tailscale = public("p | q");
        let dropped = after_dropping(&[1, 2, 3], "a");
        let fallback = extended("a", &dropped, &[], &facts(Source::Fetched(&tailscale), NEW));
        assert_eq!(entries(&fallback), "1-1@public | 2-1@public | a@3 | a");
        assert_eq!(entries(&Map::parse(&fallback.render_for_fleet())), "a@3 | a");
        assert_eq!(extended("a", &fallback, &[], &facts(Source::Off, NEW)), dropped);

        for written in [&dropped, &fallback] {
            assert_eq!(extended("a", written, &taken(&[1, 2, 3]), &facts(Source::Off, NEW)), map("a"));
        }
    }

    #[test]
    fn a_copy_never_replaces_another_region() {
        let (tailscale, taken) = (public("p | q"), taken(&[1]));
        let written = extended("a", &map("a"), &taken, &facts(Source::Fetched(&tailscale), NEW));
        assert_eq!(entries(&written), "2-1@public | a");
        assert!(is_current(&written, &tailscale, &taken) && !is_current(&written, &tailscale, &[]));
    }

    #[test]
    fn a_copy_of_an_earlier_release_gets_its_placeholders_with_the_next_change() {
        let tailscale = public("p");
        let current = extended("a", &map("a"), &[], &facts(Source::Fetched(&tailscale), NEW));
        let names: Vec<String> = current.entries_of(RegionId(1)).iter().map(Entry::name).collect();
        assert_eq!(names, ["1-1@placeholder", "1-2@placeholder", "1-3@placeholder", "1-1@public"]);
        let mut earlier = current.clone();
        earlier.regions.values_mut().for_each(|region| region.entries.retain(|entry| entry.role != Role::Placeholder));
        assert_eq!(extended("a", &earlier, &[], &facts(Source::Fetched(&tailscale), 6 * DAY)), earlier);
        assert_eq!(extended("a", &earlier, &[], &facts(Source::Fetched(&tailscale), 7 * DAY)), current);
        assert_eq!(
            extended("a", &earlier, &[], &Facts { is_attended: true, ..facts(Source::Fetched(&tailscale), NEW) }),
            current
        );
    }

    #[test]
    fn a_changed_copy_waits_for_the_fleet_or_until_it_is_old() {
        let written = extended("a", &map("a"), &[], &facts(Source::Fetched(&public("p | q r | s")), NEW));
        assert_eq!(extended("a", &written, &[], &facts(Source::Unknown, 99 * DAY)), written);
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
            let next = extended(fleet, &written, &[], &facts(Source::Fetched(&tailscale), age));
            assert_eq!(is_current(&next, &tailscale, &[]), is_adopted, "{latest}, {fleet}, {age:?}");
            assert!(is_adopted || next == written);
            assert!(next.regions.keys().eq(written.regions.keys()));
        }
    }
}
