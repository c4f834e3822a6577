//! Options and details of drain calls. They travel as metadata, because the released request and response messages cannot gain fields.

use std::time::Duration;

use prost::Message;
use tonic::Request;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::wire::v1::maintenance_options::Action;
use crate::wire::v1::{MaintenanceDetails, MaintenanceOptions};

const KEY: &str = "causeway-maintenance-bin";
const CUT_STREAMS_KEY: &str = "causeway-cut-streams";

/// A rollout lock expires this long after its last renewal.
pub const ROLLOUT_LOCK_TTL: Duration = Duration::from_secs(6);

/// Wraps `message` in a request that carries `action`.
pub fn request<T>(message: T, action: Option<Action>) -> Request<T> {
    let mut request = Request::new(message);
    if action.is_some() {
        put(request.metadata_mut(), &MaintenanceOptions { action });
    }
    request
}

/// The action that a request carries.
#[must_use]
pub fn action(metadata: &MetadataMap) -> Option<Action> {
    get::<MaintenanceOptions>(metadata).action
}

/// Adds `details` to the metadata of a response or an error.
pub fn set_details(metadata: &mut MetadataMap, details: &MaintenanceDetails) {
    put(metadata, details);
}

/// The details of a response or an error. Empty if the node runs an older release.
#[must_use]
pub fn details(metadata: &MetadataMap) -> MaintenanceDetails {
    get(metadata)
}

/// Adds the number of tunnel streams that a drain has cut to the metadata of a response.
pub fn set_cut_streams(metadata: &mut MetadataMap, count: u64) {
    metadata.insert(CUT_STREAMS_KEY, count.into());
}

/// The number of tunnel streams that a drain has cut. Zero if the node runs an older release.
#[must_use]
pub fn cut_streams(metadata: &MetadataMap) -> u64 {
    metadata.get(CUT_STREAMS_KEY).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or_default()
}

fn put(metadata: &mut MetadataMap, message: &impl Message) {
    metadata.insert_bin(KEY, MetadataValue::from_bytes(&message.encode_to_vec()));
}

fn get<T: Message + Default>(metadata: &MetadataMap) -> T {
    metadata.get_bin(KEY).and_then(|value| T::decode(value.to_bytes().ok()?).ok()).unwrap_or_default()
}
