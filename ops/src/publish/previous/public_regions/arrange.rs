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
const REGIONS_MAX: usize = 64;
use crate::publish::previous::failover::own_entries;
use crate::publish::previous::suffix::without_suffixes;
use crate::publish::previous::verify::server;

const DAY: Duration = Duration::from_secs(86_400);
/// A client leaves an alias after about a minute without relayed traffic, and nodes cannot tell whether one remains.
const ALIAS_AGE_MIN: Duration = DAY;
/// An outdated copy of this age gets a restart of its own.
pub(crate) const COPY_AGE_MAX: Duration = Duration::from_secs(7 * DAY.as_secs());
/// The same, if most of its regions are useless.
const USELESS_COPY_AGE_MAX: Duration = DAY;

type Regions = BTreeMap<RegionId, Region>;

#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// No copy is wanted.
    Off,
    /// This process has not fetched Tailscale's map yet.
    Unknown,
    Fetched(&'a DerpMap),
}

pub(crate) struct Situation<'a> {
    pub(crate) written: &'a DerpMap,
    pub(crate) source: Source<'a>,
    /// The IDs that Headscale is about to lose.
    pub(crate) dropped: &'a [RegionId],
    /// The IDs of Headscale's other maps.
    pub(crate) taken: &'a BTreeSet<RegionId>,
    /// Since the latest alias was added.
    pub(crate) alias_age: Duration,
    /// Since the published copy was last current.
    pub(crate) copy_age: Duration,
}

/// Adds copies and aliases to the fleet's `map`.
pub(crate) fn extend(map: &mut DerpMap, situation: &Situation<'_>) {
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
pub(crate) fn is_current(map: &DerpMap, latest: &DerpMap, taken: &BTreeSet<RegionId>) -> bool {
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
