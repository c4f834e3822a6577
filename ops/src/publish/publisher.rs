//! Gathers the facts for a plan, writes its map, and describes the result for the fleet.

use std::time::{Duration, SystemTime};

use causeway_proto::time::unix_us;
use causeway_rpc::wire::tokens::{self, MapChange, MapReport};

use super::changes;
use super::control_server::{ControlServer, Order};
use super::destination::{Destination, Published, Written};
use super::fault::Fault;
use super::fleet::Fleet;
use super::map::{Kind, Map};
use super::plan::{Delivery, Facts, Failover, Plan, plan};
use super::policy::observed::Observed;
use super::public_regions::PublicRegions;
use crate::base::failure::Failure;

/// Tailscale's unchanged policy is read no more often than this, because its API has rate limits.
const TAILSCALE_RECHECK: Duration = Duration::from_secs(30);
/// Headscale's is read at least this often. A new map may be a failover that clients wait for, so a failed or undone write is
/// repeated sooner.
const HEADSCALE_RECHECK: Duration = Duration::from_secs(10);
const NEW_MAP_RECHECK: Duration = Duration::from_secs(1);
const NEW_MAP_AGE_MAX: Duration = Duration::from_secs(60);

const FAILOVER_OFF: &str = "its link publishes no failover map: run `causeway link --failover` on the link's machine";
const NO_FAULT_RESTARTS: &str = "Headscale may not be restarted for faults, so the idle clients of a silent relay wait up to two \
    minutes, while those of a killed relay still move to a substitute: to change that, run `causeway link --manage \
    --fault-restarts allow` on the link's machine";

pub(super) struct Publisher<'a> {
    destination: Destination<'a>,
    server: ControlServer<'a>,
    wants_failover: bool,
    written: Written,
    /// The latest changes that this process has published, oldest first.
    changes: Vec<MapChange>,
    /// This field and `forbids_fault_restarts` are set only for a managed Headscale.
    pub(super) public_regions: Option<PublicRegions<'a>>,
    pub(super) forbids_fault_restarts: bool,
}

impl<'a> Publisher<'a> {
    pub(super) fn new(destination: Destination<'a>, server: ControlServer<'a>, wants_failover: bool) -> Self {
        let (written, changes) = (Written::default(), Vec::new());
        Self { destination, server, wants_failover, written, changes, public_regions: None, forbids_fault_restarts: false }
    }

    /// Reads what an earlier process has published.
    pub(super) async fn load(&mut self) -> Result<(), Failure> {
        self.written = self.destination.read().await?;
        self.observe().await;
        Ok(())
    }

    pub(super) async fn observe(&mut self) {
        self.server.observe(&self.written.map).await;
    }

    pub(super) const fn published(&self) -> &Map {
        &self.written.map
    }

    /// Whether the policy was last seen without the published regions.
    pub(super) fn is_overwritten(&self) -> bool {
        let in_policy = self.destination.observed().and_then(Observed::regions);
        in_policy.is_some() && self.server.delivery(&self.written.map, in_policy).0 == tokens::Delivery::Behind
    }

    /// Whether the map is rearranged when a relay fails. That is done only if a new map can reach clients within seconds.
    pub(super) const fn follows_faults(&self) -> bool {
        match self.server {
            ControlServer::Tailscale | ControlServer::HeadscalePolicy(_) => self.wants_failover,
            ControlServer::Managed { .. } => !self.forbids_fault_restarts,
            ControlServer::Unmanaged(_) => false,
        }
    }

    /// After this time a map of this `age` is written again, which restores regions that something else has changed.
    pub(super) fn recheck_period(&self, interval: Duration, age: Duration) -> Duration {
        match self.server {
            ControlServer::Managed { .. } | ControlServer::Unmanaged(_) => interval,
            ControlServer::Tailscale => interval.max(TAILSCALE_RECHECK),
            ControlServer::HeadscalePolicy(_) if age < NEW_MAP_AGE_MAX => interval.min(NEW_MAP_RECHECK),
            ControlServer::HeadscalePolicy(_) => interval.min(HEADSCALE_RECHECK),
        }
    }

    /// Why failover is wanted but impossible.
    pub(super) fn failover_obstacle(&self) -> Option<&str> {
        match self.server.order() {
            Order::Shuffled(why) if self.wants_failover => Some(why),
            _ => None,
        }
    }

    fn failover(&self) -> Failover {
        match self.server.order() {
            _ if !self.wants_failover => Failover::Off,
            Order::Kept => Failover::On,
            Order::Unknown if self.written.map.has_failover() => Failover::On,
            Order::Unknown | Order::Shuffled(_) => Failover::Impossible,
        }
    }

    pub(super) fn plan(&self, fleet: &Fleet, faults: &[Fault]) -> Plan {
        let latest = self.public_regions.as_ref().and_then(PublicRegions::latest);
        plan(&Facts {
            fleet,
            published: &self.written.map,
            failover: self.failover(),
            delivery: match &self.server {
                ControlServer::Unmanaged(headscale) if headscale.is_observed() => Delivery::Observed(headscale.shown()),
                ControlServer::Unmanaged(_) => Delivery::Unobserved,
                _ => Delivery::Prompt(faults),
            },
            others: self.server.other_regions(),
            public: self.public_regions.as_ref().map(|regions| regions.facts(latest.as_deref())),
        })
    }

    /// Writes the plan's map, and records the change. `faults` are those that the plan has taken into account.
    pub(super) async fn publish(&mut self, plan: &Plan, faults: &[Fault], dry_run: bool) -> Result<Published, Failure> {
        if plan.map.regions.is_empty() {
            return Err(anyhow::anyhow!("nothing was published: {}", plan.held_back.join("; ")).into());
        }
        let (written, published) = self.destination.write(&plan.map, dry_run).await?;
        if published.changed && !dry_run && written.map.regions != self.written.map.regions {
            let text = changes::describe(&self.written.map, &written.map, faults);
            self.changes.push(MapChange { at_us: unix_us(SystemTime::now()), is_restart: false, text });
            self.changes.drain(..self.changes.len().saturating_sub(changes::KEPT));
        }
        if let Some(public_regions) = self.public_regions.as_mut().filter(|_| !dry_run) {
            public_regions.record(&self.written.map, &written.map, self.server.other_regions());
        }
        self.written = written;
        Ok(published)
    }

    /// Builds the report for the fleet. `failure` is the error of the latest attempt to publish.
    pub(super) fn report(&self, interval: Duration, mut problems: Vec<String>, failure: Option<&str>) -> MapReport {
        let observed = self.destination.observed();
        let off = (!self.wants_failover).then_some(FAILOVER_OFF);
        let obstacle = failure.or(self.server.obstacle()).or(self.failover_obstacle()).or(off).or(self.server.uncovered());
        let obstacle = obstacle.or(self.forbids_fault_restarts.then_some(NO_FAULT_RESTARTS));
        let mut warnings = self.server.warnings().to_vec();
        // While writes fail, the regions are not restored, and the failure may be why they were lost.
        warnings.extend(observed.filter(|_| failure.is_none()).and_then(|observed| observed.warning(SystemTime::now())));
        warnings.extend(self.public_regions.as_ref().and_then(|regions| regions.warning(&self.written.map)));
        problems.extend(self.written.conflicts.iter().cloned());
        problems.extend(self.server.problem().map(str::to_owned));
        let other_ids = self.server.other_regions().iter().map(|other| &other.region.region_id).chain(&self.written.other_ids);
        let mut changes: Vec<MapChange> = self.changes.iter().cloned().chain(self.server.restarts()).collect();
        changes.sort_by_key(|change| change.at_us);
        let mut report = MapReport {
            server: self.server.kind().into(),
            interval_ms: interval.as_millis().try_into().unwrap_or(u32::MAX),
            failover: self.failover() == Failover::On,
            failover_obstacle: Some(obstacle.unwrap_or_default().to_owned()),
            problems,
            warnings,
            changes,
            other_region_ids: other_ids.chain(&self.written.map.ids_of(Kind::PublicCopy)).map(|id| id.0).collect(),
            ..MapReport::default()
        };
        let has_written = !self.written.map.regions.is_empty();
        if has_written {
            report.written = self.written.map.render_for_fleet().to_json().into();
        }
        // After a failed first write, the fleet must learn that clients have none of its regions.
        let in_policy = observed.and_then(Observed::regions);
        if has_written || failure.is_some() && in_policy.is_some() {
            let (delivery, served) = self.server.delivery(&self.written.map, in_policy);
            report.set_delivery(delivery);
            report.served = served.map(|served| served.render_for_fleet().to_json().into()).unwrap_or_default();
        }
        report
    }
}
