//! Looks up where tx3 targets, Turbo Tunnel sessions and quicpipe peers are registered, from their presence claims.

use bytes::Bytes;
use causeway_rpc::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::timestamp;
use crate::client::connection::Settings;

/// The node at which a key is registered.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Place {
    pub(super) node: String,
    pub(super) region: String,
    /// Microseconds since the Unix epoch.
    pub(super) registered_us: u64,
}

impl Place {
    /// The table row for the key called `name`.
    pub(super) fn row(&self, name: &str) -> [String; 4] {
        [name.to_owned(), self.node.clone(), self.region.clone(), timestamp(self.registered_us)]
    }

    /// `None` if the key has no valid claim.
    fn new(entry: &v1::PresenceEntry) -> Option<Self> {
        let registered_us = |claim: &v1::PresenceClaim| claim.rank.map_or(0, |rank| rank.clock_us);
        let claims = entry.claims.iter().filter(|claim| claim.valid);
        let newest = claims.max_by_key(|claim| registered_us(claim))?;
        let (node, region) = (newest.node_name.clone(), newest.region_code.clone());
        Some(Self { node, region, registered_us: registered_us(newest) })
    }
}

/// All claimed keys of a space, each with its node.
pub(super) async fn all(settings: &Settings, space: v1::KeySpace) -> Result<Vec<(Bytes, Place)>, Failure> {
    let request = v1::ListPresenceRequest { space: space.into(), ..v1::ListPresenceRequest::default() };
    let mut entries = settings.open().await?.list_presence(request).await?.into_inner();
    let mut registered = Vec::new();
    while let Some(entry) = entries.message().await? {
        registered.extend(Place::new(&entry).map(|place| (entry.key, place)));
    }
    Ok(registered)
}

/// The node at which one key is registered.
pub(super) async fn one(settings: &Settings, space: v1::KeySpace, key: Vec<u8>) -> Result<Option<Place>, Failure> {
    let request = v1::GetPresenceRequest { key: key.into(), space: space.into(), consistent: false };
    match settings.open().await?.get_presence(request).await {
        Ok(entry) => Ok(Place::new(entry.get_ref())),
        Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}
