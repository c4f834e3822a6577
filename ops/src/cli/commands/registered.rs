//! Whom the doors have claimed: where each registered last.

use bytes::Bytes;
use causeway_rpc::wire::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::timestamp;
use crate::client::connection::Settings;

/// Where somebody is registered.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Place {
    pub(super) node: String,
    pub(super) region: String,
    /// Microseconds since the Unix epoch.
    pub(super) registered_us: u64,
}

impl Place {
    /// The table row of whatever is registered here as `name`.
    pub(super) fn row(&self, name: &str) -> [String; 4] {
        [name.to_owned(), self.node.clone(), self.region.clone(), timestamp(self.registered_us)]
    }

    /// `None`: its node is not heard any more, or is of an older release, which speaks of DERP clients whatever it is asked for.
    fn new(entry: &v1::PresenceEntry, space: v1::KeySpace) -> Option<Self> {
        let registered_us = |claim: &v1::PresenceClaim| claim.rank.map_or(0, |rank| rank.clock_us);
        let claims = entry.claims.iter().filter(|claim| claim.valid && entry.space() == space);
        let newest = claims.max_by_key(|claim| registered_us(claim))?;
        let (node, region) = (newest.node_name.clone(), newest.region_code.clone());
        Some(Self { node, region, registered_us: registered_us(newest) })
    }
}

/// All keys of a space that are claimed, and where.
pub(super) async fn all(settings: &Settings, space: v1::KeySpace) -> Result<Vec<(Bytes, Place)>, Failure> {
    let request = v1::ListPresenceRequest { space: space.into(), ..v1::ListPresenceRequest::default() };
    let mut entries = settings.open().await?.list_presence(request).await?.into_inner();
    let mut registered = Vec::new();
    while let Some(entry) = entries.message().await? {
        registered.extend(Place::new(&entry, space).map(|place| (entry.key, place)));
    }
    Ok(registered)
}

/// Where one of them is.
pub(super) async fn one(settings: &Settings, space: v1::KeySpace, key: Vec<u8>) -> Result<Option<Place>, Failure> {
    let request = v1::GetPresenceRequest { key: key.into(), space: space.into(), consistent: false };
    match settings.open().await?.get_presence(request).await {
        Ok(entry) => Ok(Place::new(entry.get_ref(), space)),
        Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}
