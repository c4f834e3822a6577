use std::collections::BTreeSet;
use std::time::Duration;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::derpmap::cross_listing::substitutes;
use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::{NetworkClients, RelayFacts};
use causeway_rpc::wire::v1::RelayEndpoint;
use futures::executor::block_on;
use proptest::prelude::*;
use proptest::sample::select;

use super::failover::{self, faults, members, stun};
use super::public_regions::{arrange, kinds};
use super::source::Fetched;
use super::{own_port, versions};
use crate::publish::fault::{Fault, Symptom};
use crate::publish::fleet::Fleet;
use crate::publish::map::Map;
use crate::publish::other_regions::OtherRegion;
use crate::publish::plan::{Delivery, Facts, Failover, plan, public};
use crate::publish::public_regions::public_map::copy;
use crate::publish::testing::map;

const RELAYS: [(&str, u64); 7] = [("a", 901), ("b", 901), ("c", 902), ("d", 902), ("e", 903), ("f", 904), ("g", 800)];

#[derive(Debug, Clone)]
struct Relay {
    /// 0: removed, 1: an unlisted member, otherwise listed.
    state: u8,
    has_own_port: bool,
    has_report: bool,
    has_new_pin: bool,
    is_stun_only: bool,
    clients: (bool, &'static str),
    rtts: Vec<Option<u32>>,
    fault: Option<(Symptom, bool, BTreeSet<u64>, u32)>,
}

#[derive(Debug, Clone)]
struct Step {
    relays: Vec<Relay>,
    failover: Failover,
    delivery: u8,
    fixed: Option<u64>,
    lists_retired: bool,
    has_members: bool,
    is_recovered: bool,
    other: Option<u64>,
    public: Option<(u8, &'static str, Vec<u64>, u64)>,
}

fn relay() -> impl Strategy<Value = Relay> {
    let often = prop::bool::weighted;
    let symptom = select(vec![Symptom::Refusing, Symptom::Silent, Symptom::Failing]);
    let fault = prop::option::weighted(0.3, (symptom, any::<bool>(), prop::collection::btree_set(901..905_u64, 0..3), 1..4_u32));
    let rtts = prop::collection::vec(prop::option::of(select(vec![5, 20, 90, 100, 230, u32::MAX])), 4);
    let clients = (any::<bool>(), select(vec!["", "", "a", "c", "e", "a@902"]));
    (0..6_u8, often(0.2), often(0.9), often(0.1), often(0.05), clients, rtts, fault).prop_map(
        |(state, has_own_port, has_report, has_new_pin, is_stun_only, clients, rtts, fault)| Relay {
            state,
            has_own_port,
            has_report,
            has_new_pin,
            is_stun_only,
            clients,
            rtts,
            fault,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let often = prop::bool::weighted;
    let id = || prop::option::weighted(0.2, select(vec![1_u64, 901, 903]));
    let failover = select(vec![Failover::On, Failover::On, Failover::On, Failover::On, Failover::Off, Failover::Impossible]);
    let public = (0..3_u8, select(vec!["p | q", "p | r s | t"]), prop::collection::vec(1..5_u64, 0..2), select(vec![0, 2, 9]));
    (
        prop::collection::vec(relay(), 7),
        failover,
        0..9_u8,
        id(),
        any::<bool>(),
        often(0.9),
        often(0.1),
        id(),
        prop::option::of(public),
    )
        .prop_map(|(relays, failover, delivery, fixed, lists_retired, has_members, is_recovered, other, public)| Step {
            relays,
            failover,
            delivery,
            fixed,
            lists_retired,
            has_members,
            is_recovered,
            other,
            public,
        })
}

/// The fleet's answer.
fn answer(step: &Step) -> Fetched {
    let mut fetched = Fetched { fixed_regions: step.fixed.map(RegionId).into_iter().collect(), ..Fetched::default() };
    for ((name, id), relay) in RELAYS.into_iter().zip(&step.relays) {
        let mut region = map(name).render().regions.remove(&RegionId(901)).expect("a region");
        let mut node = region.nodes.remove(0);
        (region.region_id, node.region_id, node.stun_only) = (RegionId(id), RegionId(id), relay.is_stun_only);
        if relay.has_new_pin {
            node.cert_name = "other.example".to_owned();
        }
        if relay.state > 0 && step.has_members {
            let own_port = RelayEndpoint { host_name: node.host_name.clone(), derp_port: 8443, ..RelayEndpoint::default() };
            let clients =
                NetworkClients { network: 0, as_first_entry: relay.clients.0, ideal_nodes: vec![relay.clients.1.to_owned()] };
            let facts = RelayFacts {
                clients: relay.has_report.then_some(clients).into_iter().collect(),
                rtts_ms: (901..).zip(&relay.rtts).filter_map(|(id, rtt)| Some((id, (*rtt)?))).collect(),
                second_entry: relay.has_own_port.then_some(own_port),
            };
            fetched.relays.insert(name.to_owned(), facts);
        }
        if relay.state > 1 || step.lists_retired {
            fetched.map.regions.entry(RegionId(id)).or_insert(region).nodes.extend((relay.state > 1).then_some(node));
        }
    }
    let own = failover::own_entries(&fetched.map);
    for (id, region) in &mut fetched.map.regions {
        if region.nodes.is_empty() || step.fixed == Some(id.0) && step.lists_retired {
            region.nodes.extend(substitutes(*id, &own, 1));
        }
    }
    fetched
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn the_plan_yields_the_maps_of_the_passes(steps in prop::collection::vec(step(), 1..7)) {
        let mut written = DerpMap::default();
        let mut page = DerpMap::default();
        for step in steps {
            let published = Map::parse(&written);
            let known = kinds::fleet_part(failover::in_fleets_terms(&written));
            let mut fetched = answer(&step);
            let mut fleet = Fleet {
                map: Map::parse(&fetched.map), fixed_regions: fetched.fixed_regions.clone(), relays: fetched.relays.clone(), ..Fleet::default()
            };
            block_on(own_port::add_own_ports(&mut fetched, &known, None));
            block_on(crate::publish::own_port::add_own_ports(&mut fleet, &published, None));
            if step.is_recovered {
                (fetched, fleet) = (failover::recover(&known), Fleet::behind(&published));
            }
            let mut all_faults = Vec::new();
            for ((name, _), relay) in RELAYS.into_iter().zip(&step.relays) {
                let server = fleet.map.own_entries().chain(published.own_entries()).find(|entry| entry.relay == name).and_then(|entry| entry.server());
                if let (Some(server), Some((symptom, is_unlisted, regions, number))) = (server, relay.fault.clone()) {
                    let regions = regions.into_iter().map(RegionId).collect();
                    all_faults.push(Fault { name: name.to_owned(), server, symptom, is_unlisted, regions, number });
                }
            }
            let mut others: Vec<OtherRegion> = OtherRegion::all_of("other.yaml", map("x").render()).collect();
            others.retain_mut(|other| step.other.map(|id| other.region.region_id = RegionId(id)).is_some());
            let (kind, text, dropped, days) = step.public.clone().unwrap_or_default();
            let tailscale = || (1..).map(RegionId).zip(map(text).render().regions.into_values());
            let old_copies = DerpMap { regions: tailscale().filter_map(|(id, region)| Some((id, kinds::copy(id, &region)?))).collect(), ..DerpMap::default() };
            let new_copies = Map::default().with_regions(tailscale().filter_map(|(id, region)| copy(id, &region)));
            let (dropped, age) = (dropped.into_iter().map(RegionId).collect::<Vec<_>>(), Duration::from_secs(days * 86_400));
            let is_unmanaged = step.delivery < 2;

            // As `Publisher::plan` was.
            let with_members = (step.failover == Failover::On).then(|| members::keep(&fetched, &known));
            let fetched = with_members.as_ref().unwrap_or(&fetched);
            let mut old = match step.failover {
                Failover::Off => fetched.map.clone(),
                Failover::On => failover::add_substitutes(fetched, &written),
                Failover::Impossible => failover::remove_substitutes(fetched),
            };
            let (mut held_back, mut warnings) = (0, 0);
            for other in others.iter().filter(|other| other.conflicts_with(&Map::parse(&fetched.map))) {
                let id = other.region.region_id;
                if failover::is_retired(&fetched.map.regions[&id]) {
                    old.regions.remove(&id);
                } else if is_unmanaged && written.regions.contains_key(&id) {
                    warnings += 1;
                } else if old.regions.remove(&id).is_some() {
                    held_back += 1;
                }
            }
            if step.public.is_some() {
                let source = [arrange::Source::Off, arrange::Source::Unknown, arrange::Source::Fetched(&old_copies)][usize::from(kind)];
                let taken = &step.other.map(RegionId).into_iter().collect();
                arrange::extend(&mut old, &arrange::Situation { written: &written, source, dropped: &dropped, taken, alias_age: age, copy_age: age });
            }
            own_port::list_proxies_last(&mut old, &fetched.map);
            match step.delivery {
                0 => {}
                1 => versions::add_digests(&mut old, &written, Some(&page)),
                _ => faults::apply(&mut old, &written, &all_faults),
            }
            if step.failover == Failover::On {
                stun::add_copies(&mut old);
            }

            let source = [public::Source::Off, public::Source::Unknown, public::Source::Fetched(&new_copies)][usize::from(kind)];
            let shown = Map::parse(&page);
            let new = plan(&Facts {
                fleet: &fleet,
                published: &published,
                failover: step.failover,
                delivery: match step.delivery { 0 => Delivery::Unobserved, 1 => Delivery::Observed(Some(&shown)), _ => Delivery::Prompt(&all_faults) },
                others: &others,
                public: step.public.as_ref().map(|_| public::Facts { source, dropped: &dropped, alias_age: age, copy_age: age }),
            });
            let names = |map: &DerpMap| map.regions.iter().map(|(id, region)| (id.0, region.nodes.iter().map(|node| node.name.clone()).collect())).collect::<Vec<(u64, Vec<String>)>>();
            prop_assert_eq!(names(&new.map.render()), names(&old), "after {:?}", names(&written));
            prop_assert_eq!(new.map.render().to_json(), old.to_json());
            prop_assert_eq!((new.held_back.len(), new.warnings.len()), (held_back, warnings));
            prop_assert_eq!(new.map.render_for_fleet(), kinds::without_copies(failover::in_fleets_terms(&old)));
            page = std::mem::replace(&mut written, old);
        }
    }
}
