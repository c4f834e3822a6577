//! `causeway tx3 ls`, `get` and `kick`: list, find and disconnect registered targets.

use causeway_client::tx3::CertDigest;
use causeway_rpc::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::cli::commands::registered::{Place, all, one};
use crate::client::connection::Settings;
use crate::client::names::node_id_text;

/// A target and its latest registration.
#[derive(Debug, Serialize)]
struct Target {
    digest: String,
    #[serde(flatten)]
    place: Place,
}

fn table(targets: &[Target]) -> Table {
    Table::of(["TARGET", "NODE", "REGION", "REGISTERED (UTC)"], targets, |target| target.place.row(&target.digest))
}

/// Prints all targets of the fleet.
pub(super) async fn list(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let digest = |key: &[u8]| key.try_into().ok().map(|bytes| CertDigest::from_bytes(bytes).to_string());
    let targets = all(settings, v1::KeySpace::Certificate).await?.into_iter();
    let mut targets: Vec<_> = targets.filter_map(|(key, place)| Some(Target { digest: digest(&key)?, place })).collect();
    targets.sort_by(|a, b| a.digest.cmp(&b.digest));
    Ok(output.list(&targets, table)?)
}

/// Prints where a target is registered.
pub(super) async fn get(digest: CertDigest, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let place = one(settings, v1::KeySpace::Certificate, digest.as_bytes().to_vec()).await?;
    let place = place.ok_or_else(|| Failure::NotFound(format!("no target {digest} is registered")))?;
    let target = Target { digest: digest.to_string(), place };
    Ok(output.one(&target, || table(std::slice::from_ref(&target)).to_string())?)
}

#[derive(Serialize)]
struct Kicked {
    digest: String,
    /// The IDs of the nodes that disconnected the target, as 16 hex digits each.
    node_ids: Vec<String>,
}

/// Disconnects a target.
pub(super) async fn kick(digest: CertDigest, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let request = v1::KickTargetRequest { digest: digest.as_bytes().to_vec().into() };
    let kicked = settings.open().await?.kick_target(request).await?.into_inner();
    let kicked = Kicked { digest: digest.to_string(), node_ids: kicked.node_ids.into_iter().map(node_id_text).collect() };
    Ok(output.one(&kicked, || format!("{digest} is disconnected"))?)
}
