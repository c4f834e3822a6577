//! Where a reconnecting client connects.

use std::sync::Arc;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::builder::Server;
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::error::{ConfigError, ConnectError};
use crate::login::{CONNECT_TIMEOUT, Login};
use crate::region::{connect_region, find_region, relay_nodes};

#[derive(Clone, Debug)]
pub(super) enum Target {
    Endpoint(Endpoint),
    Region {
        map: Arc<DerpMap>,
        region: RegionId,
    },
    Nearest {
        map: Arc<DerpMap>,
        /// The home region, or `None` until a measurement has chosen one.
        home: Option<RegionId>,
    },
}

impl Target {
    pub(super) fn new(server: Server) -> Result<Self, ConfigError> {
        match server {
            Server::Endpoint(endpoint) => Ok(Self::Endpoint(endpoint)),
            Server::Region { map, region } => {
                find_region(&map, region)?;
                Ok(Self::Region { map, region })
            }
            Server::Nearest { map } => {
                any_region(&map).ok_or(ConfigError::NoRegions)?;
                Ok(Self::Nearest { map, home: None })
            }
        }
    }

    /// Makes one connection attempt. Also returns the region, if the target has a map.
    pub(super) async fn connect(
        self,
        login: Login,
        tasks: TaskTracker,
        cancel: CancellationToken,
    ) -> Result<(Option<RegionId>, Connection), ConnectError> {
        let (map, region) = match &self {
            Self::Endpoint(endpoint) => {
                let deadline = Instant::now() + CONNECT_TIMEOUT;
                return Ok((None, Connection::open(endpoint, None, &login, deadline, &tasks, &cancel).await?));
            }
            Self::Region { map, region } => (map, *region),
            Self::Nearest { map, home } => (map, home.or_else(|| any_region(map)).ok_or(ConfigError::NoRegions)?),
        };
        Ok((Some(region), connect_region(find_region(map, region)?, &login, &tasks, &cancel).await?))
    }

    /// Whether the region has more than one node.
    pub(super) fn has_another_node(&self) -> bool {
        let (map, region) = match self {
            Self::Endpoint(_) => return false,
            Self::Region { map, region } => (map, Some(*region)),
            Self::Nearest { map, home } => (map, *home),
        };
        region.and_then(|region| map.regions.get(&region)).is_some_and(|region| relay_nodes(region).nth(1).is_some())
    }
}

/// An arbitrary but stable choice among the regions that can be a home.
pub(super) fn any_region(map: &DerpMap) -> Option<RegionId> {
    let may_be_home = map.regions.values().filter(|region| !region.no_measure_no_home);
    may_be_home.filter(|region| relay_nodes(region).next().is_some()).map(|region| region.region_id).next()
}
