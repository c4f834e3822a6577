//! Decides which map a control server gets, writes it, and describes the result for the fleet.

use std::time::{Duration, SystemTime};

use causeway_proto::derpmap::DerpMap;
use causeway_proto::time::unix_us;
use causeway_rpc::wire::tokens::{MapChange, MapReport};

use super::changes;
use super::control_server::{ControlServer, Order};
use super::destination::{Destination, Published, Written};
use super::failover::faults::{self, Fault};
use super::failover::{add_substitutes, in_fleets_terms, is_cross_listed, is_retired, members, remove_substitutes, stun};
use super::own_port::list_proxies_last;
use super::public_regions::{PublicRegions, copy_ids, fleet_part, without_copies};
use super::source::Fetched;
use super::tailscale::observed::Observed;
use crate::base::failure::Failure;

/// An unchanged tailnet policy is read no more often than this, because its API has rate limits.
const POLICY_RECHECK: Duration = Duration::from_secs(30);

const FAILOVER_OFF: &str = "its link publishes no failover map: run `causeway link --failover` on the link's machine";
const NO_FAULT_RESTARTS: &str = "Headscale may not be restarted for faults, so the idle clients of a silent relay wait up to two \
    minutes, while those of a killed relay still move to a substitute: to change that, run `causeway link --manage \
    --fault-restarts allow` on the link's machine";

pub(super) struct Publisher<'a> {
    destination: Destination<'a>,
    server: ControlServer<'a>,
    wants_failover: bool,
    written: Written,
    /// The latest that this process has published, oldest first.
    changes: Vec<MapChange>,
    /// Only for a managed Headscale, as is `forbids_fault_restarts`.
    pub(super) public_regions: Option<PublicRegions<'a>>,
    pub(super) forbids_fault_restarts: bool,
}

pub(super) struct Plan {
    pub(super) map: DerpMap,
    /// Why entries or regions of the fleet's map are left out.
    pub(super) held_back: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// What it takes into account.
    faults: Vec<Fault>,
}

impl Plan {
    pub(super) fn problems(&self) -> Vec<String> {
        self.held_back.iter().chain(&self.warnings).cloned().collect()
    }
}

impl<'a> Publisher<'a> {
    pub(super) fn new(destination: Destination<'a>, server: ControlServer<'a>, wants_failover: bool) -> Self {
        let (written, changes) = (Written::default(), Vec::new());
        Self { destination, server, wants_failover, written, changes, public_regions: None, forbids_fault_restarts: false }
    }

    /// Reads what an earlier process has published.
    pub(super) async fn load(&mut self) -> Result<(), Failure> {
        self.written.map = self.destination.read().await?;
        self.observe().await;
        Ok(())
    }

    pub(super) async fn observe(&mut self) {
        self.server.observe(&self.written.map).await;
    }

    pub(super) fn written(&self) -> DerpMap {
        fleet_part(in_fleets_terms(&self.written.map))
    }

    /// As [`Self::written`], but exactly as clients get it.
    pub(super) const fn published(&self) -> &DerpMap {
        &self.written.map
    }

    /// Whether faults should be detected, because a new map can reach clients within seconds.
    pub(super) const fn follows_faults(&self) -> bool {
        match self.server {
            ControlServer::Tailscale => self.wants_failover,
            ControlServer::Managed { .. } => !self.forbids_fault_restarts,
            ControlServer::Unmanaged(_) => false,
        }
    }

    /// After this time an unchanged map is written again, which restores regions that something else has changed.
    pub(super) fn recheck_period(&self, interval: Duration) -> Duration {
        match self.destination {
            Destination::Headscale(_) => interval,
            Destination::Tailscale(_) => interval.max(POLICY_RECHECK),
        }
    }

    /// Why failover is wanted but impossible.
    pub(super) fn failover_obstacle(&self) -> Option<&str> {
        match self.server.order() {
            Order::Shuffled(why) if self.wants_failover => Some(why),
            _ => None,
        }
    }

    fn is_order_kept(&self) -> bool {
        match self.server.order() {
            Order::Kept => true,
            Order::Shuffled(_) => false,
            Order::Unknown => self.written.map.regions.values().any(is_cross_listed),
        }
    }

    pub(super) fn plan(&self, fetched: &Fetched, faults: &[Fault]) -> Plan {
        let has_failover = self.wants_failover && self.is_order_kept();
        let with_members = has_failover.then(|| members::keep(fetched, &self.written()));
        let fetched = with_members.as_ref().unwrap_or(fetched);
        let map = match (self.wants_failover, self.is_order_kept()) {
            (false, _) => fetched.map.clone(),
            (true, true) => add_substitutes(fetched, &self.written.map),
            (true, false) => remove_substitutes(fetched),
        };
        let mut plan = Plan { map, held_back: fetched.held_back.clone(), warnings: Vec::new(), faults: faults.to_vec() };
        for other in self.server.other_regions().iter().filter(|other| other.conflicts_with(&fetched.map)) {
            let id = other.region.region_id;
            if is_retired(&fetched.map.regions[&id]) {
                // It may have been renumbered to end this conflict.
                plan.map.regions.remove(&id);
            } else if matches!(self.server, ControlServer::Unmanaged(_)) && self.written.map.regions.contains_key(&id) {
                // Clients may depend on a region that is published already. A manager leaves it out in any case.
                plan.warnings.push(format!("clients get only one of two regions, because {}", other.conflict()));
            } else if let Some(region) = plan.map.regions.remove(&id) {
                plan.held_back.push(format!("the region {} is held back, because {}", region.region_code, other.conflict()));
            }
        }
        if let Some(public_regions) = &self.public_regions {
            public_regions.extend(&mut plan.map, &self.written.map, self.server.other_regions());
        }
        list_proxies_last(&mut plan.map, &fetched.map);
        if let ControlServer::Unmanaged(headscale) = &self.server {
            headscale.name_entries(&mut plan.map, &self.written.map);
        } else {
            faults::apply(&mut plan.map, &self.written.map, faults);
        }
        if has_failover {
            stun::add_copies(&mut plan.map);
        }
        plan
    }

    pub(super) async fn publish(&mut self, plan: &Plan, dry_run: bool) -> Result<Published, Failure> {
        if plan.map.regions.is_empty() {
            return Err(anyhow::anyhow!("nothing was published: {}", plan.held_back.join("; ")).into());
        }
        let (written, published) = self.destination.write(&plan.map, dry_run).await?;
        if published.changed && !dry_run && written.map.regions != self.written.map.regions {
            let text = changes::describe(&self.written.map, &written.map, &plan.faults);
            self.changes.push(MapChange { at_us: unix_us(SystemTime::now()), is_restart: false, text });
            self.changes.drain(..self.changes.len().saturating_sub(changes::KEPT));
        }
        if let Some(public_regions) = self.public_regions.as_mut().filter(|_| !dry_run) {
            public_regions.record(&self.written.map, &written.map, self.server.other_regions());
        }
        self.written = written;
        Ok(published)
    }

    /// `failure` is that of the latest attempt to publish.
    pub(super) fn report(&self, interval: Duration, mut problems: Vec<String>, failure: Option<&str>) -> MapReport {
        let observed = self.destination.observed();
        let off = (!self.wants_failover).then_some(FAILOVER_OFF);
        let obstacle = failure.or(self.server.obstacle()).or(self.failover_obstacle()).or(off).or(self.server.uncovered());
        let obstacle = obstacle.or(self.forbids_fault_restarts.then_some(NO_FAULT_RESTARTS));
        let mut warnings = self.server.warnings().to_vec();
        warnings.extend(observed.and_then(|observed| observed.warning(SystemTime::now())));
        warnings.extend(self.public_regions.as_ref().and_then(|regions| regions.warning(&self.written.map)));
        problems.extend(self.written.conflicts.iter().cloned());
        problems.extend(self.server.problem().map(str::to_owned));
        let other_ids = self.server.other_regions().iter().map(|other| &other.region.region_id).chain(&self.written.other_ids);
        let mut changes: Vec<MapChange> = self.changes.iter().cloned().chain(self.server.restarts()).collect();
        changes.sort_by_key(|change| change.at_us);
        let mut report = MapReport {
            server: self.server.kind().into(),
            interval_ms: interval.as_millis().try_into().unwrap_or(u32::MAX),
            failover: self.wants_failover && self.is_order_kept(),
            failover_obstacle: Some(obstacle.unwrap_or_default().to_owned()),
            problems,
            warnings,
            changes,
            other_region_ids: other_ids.chain(&copy_ids(&self.written.map)).map(|id| id.0).collect(),
            ..MapReport::default()
        };
        if !self.written.map.regions.is_empty() {
            let (delivery, served) = self.server.delivery(&self.written.map, observed.and_then(Observed::regions));
            report.written = without_copies(in_fleets_terms(&self.written.map)).to_json().into();
            report.set_delivery(delivery);
            if let Some(served) = served {
                report.served = without_copies(in_fleets_terms(&served)).to_json().into();
            }
        }
        report
    }
}

#[cfg(test)]
mod tests;
