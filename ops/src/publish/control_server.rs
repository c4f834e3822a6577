//! What `causeway link` knows about the control server (Headscale or Tailscale) to which it delivers the DERP map.

use std::path::Path;
use std::time::{Duration, Instant};

use causeway_proto::derpmap::DerpMap;
use causeway_rpc::wire::tokens::{self, Delivery, MapChange};

use super::headscale::embedded;
use super::headscale::local::Config;
use super::headscale::manager_status::{AGE_MAX, ManagerStatus};
use super::headscale::unmanaged::Unmanaged;
use super::map::Map;
use super::other_regions::OtherRegion;

const MANAGER_STOPPED: &str = "the service that restarts Headscale is not running, so new maps do not reach clients: run `causeway link --manage` on Headscale's machine";
const MANAGER_SILENT: &str =
    "the service that restarts Headscale is not reporting: if that lasts, run `causeway link --manage` on Headscale's machine";
/// The age at which the manager's status file counts as late. The manager has then missed two heartbeats.
const AGE_LATE: Duration = Duration::from_secs(AGE_MAX.as_secs() / 3);

pub(super) enum ControlServer<'a> {
    Tailscale,
    HeadscalePolicy(LocalSettings<'a>),
    Managed { status_file: &'a Path, status: Option<Box<ManagerStatus>>, is_late: bool, is_stopped: bool, started: Instant },
    Unmanaged(Box<Unmanaged<'a>>),
}

/// What the configuration of a Headscale that gets the map through its policy says, if it is on this machine.
#[derive(Default)]
pub(super) struct LocalSettings<'a> {
    pub(super) file: Option<&'a Path>,
    /// A region in the policy would replace one of these.
    pub(super) other_regions: Vec<OtherRegion>,
    pub(super) uncovered: Option<String>,
}

/// Whether clients get a region's entries in the written order.
pub(super) enum Order<'a> {
    Kept,
    /// The control server shuffles the entries. Holds the explanation and the remedy.
    Shuffled(&'a str),
    /// The manager has not started yet.
    Unknown,
}

impl<'a> ControlServer<'a> {
    pub(super) fn managed(status_file: &'a Path) -> Self {
        Self::Managed { status_file, status: None, is_late: true, is_stopped: false, started: Instant::now() }
    }

    pub(super) async fn observe(&mut self, written: &Map) {
        match self {
            Self::Tailscale => {}
            Self::HeadscalePolicy(local) => {
                let Some(Ok(config)) = local.file.map(Config::load) else { return };
                local.other_regions = config.foreign_regions();
                let other_gap = || local.other_regions.iter().find_map(|other| other.lack_of_failover(written));
                local.uncovered = embedded::lack_of_failover(&config).or_else(other_gap);
            }
            Self::Managed { status_file, status, is_late, is_stopped, started } => match ManagerStatus::read(status_file) {
                Ok((read, age)) => {
                    *status = Some(Box::new(read));
                    *is_late = age > AGE_LATE;
                    // Count from this process's start at most, because after a reboot it may start before the manager.
                    *is_stopped = age.min(started.elapsed()) > AGE_MAX;
                }
                Err(_) => (*is_late, *is_stopped) = (true, started.elapsed() > AGE_MAX),
            },
            Self::Unmanaged(headscale) => headscale.observe(written).await,
        }
    }

    pub(super) const fn kind(&self) -> tokens::ControlServer {
        match self {
            Self::Tailscale => tokens::ControlServer::Tailscale,
            Self::HeadscalePolicy(_) => tokens::ControlServer::HeadscalePolicy,
            Self::Managed { .. } => tokens::ControlServer::ManagedHeadscale,
            Self::Unmanaged(_) => tokens::ControlServer::Headscale,
        }
    }

    pub(super) fn order(&self) -> Order<'_> {
        match self {
            Self::Tailscale | Self::HeadscalePolicy(_) => Order::Kept,
            Self::Managed { status: Some(status), .. } => status.order_problem.as_deref().map_or(Order::Kept, Order::Shuffled),
            Self::Managed { status: None, .. } => Order::Unknown,
            Self::Unmanaged(_) => {
                Order::Shuffled("Headscale shuffles each region, unless it is linked with `causeway link --manage` or `--policy`")
            }
        }
    }

    /// The regions that the server has from other maps. Those in a policy are checked when it is written.
    pub(super) fn other_regions(&self) -> &[OtherRegion] {
        match self {
            Self::Tailscale | Self::Managed { status: None, .. } => &[],
            Self::HeadscalePolicy(local) => &local.other_regions,
            Self::Managed { status: Some(status), .. } => &status.other_regions,
            Self::Unmanaged(headscale) => &headscale.other_regions,
        }
    }

    /// Whether the server serves `written`, and the entries that it is known to serve. `in_policy` has the regions read from a
    /// policy.
    pub(super) fn delivery(&self, written: &Map, in_policy: Option<&DerpMap>) -> (Delivery, Option<Map>) {
        let served = match self {
            Self::Tailscale | Self::HeadscalePolicy(_) => in_policy.map(Map::parse),
            Self::Managed { status, .. } => status.as_ref().and_then(|status| status.served.clone()),
            Self::Unmanaged(headscale) => return headscale.delivery(written),
        };
        let delivery = match &served {
            Some(served) if served.regions == written.regions && !written.regions.is_empty() => Delivery::Current,
            Some(_) => Delivery::Behind,
            None => Delivery::Unknown,
        };
        (delivery, served)
    }

    /// Why a new map might not be delivered now, with the remedy.
    pub(super) fn obstacle(&self) -> Option<&str> {
        self.problem().or(matches!(self, Self::Managed { is_late: true, .. }).then_some(MANAGER_SILENT))
    }

    /// Describes the clients that get no failover from any map of the fleet, with the remedy.
    pub(super) fn uncovered(&self) -> Option<&str> {
        match self {
            Self::Managed { status: Some(status), .. } => status.uncovered.as_deref(),
            Self::HeadscalePolicy(local) => local.uncovered.as_deref(),
            _ => None,
        }
    }

    /// Warnings for the operator about problems that do not block the delivery of maps.
    pub(super) fn warnings(&self) -> &[String] {
        match self {
            Self::Tailscale | Self::HeadscalePolicy(_) | Self::Managed { status: None, .. } => &[],
            Self::Managed { status: Some(status), .. } => &status.warnings,
            Self::Unmanaged(headscale) => &headscale.warnings,
        }
    }

    /// The latest restarts by Headscale's manager.
    pub(super) fn restarts(&self) -> Vec<MapChange> {
        let Self::Managed { status: Some(status), .. } = self else { return Vec::new() };
        status
            .restarts
            .iter()
            .map(|restart| MapChange { at_us: restart.at_us, is_restart: true, text: restart.cause.clone() })
            .collect()
    }

    pub(super) fn problem(&self) -> Option<&str> {
        match self {
            Self::Managed { is_stopped: true, .. } => Some(MANAGER_STOPPED),
            Self::Managed { status: Some(status), .. } => status.problem.as_deref(),
            _ => None,
        }
    }
}
