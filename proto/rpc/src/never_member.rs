//! Marks a `NOT_FOUND` status to say that no member of the fleet, present or evicted, has ever had the name or ID.

use prost::Message;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::v1::MaintenanceDetails;

/// The metadata that carries [`MaintenanceDetails`].
const KEY: &str = "causeway-maintenance-bin";

/// Adds the mark.
pub fn set_never_member(status: &mut Status) {
    let details = MaintenanceDetails { never_member: true, ..Default::default() };
    status.metadata_mut().insert_bin(KEY, MetadataValue::from_bytes(&details.encode_to_vec()));
}

/// Whether `status` has the mark.
#[must_use]
pub fn is_never_member(status: &Status) -> bool {
    let details = status.metadata().get_bin(KEY).and_then(|value| MaintenanceDetails::decode(value.to_bytes().ok()?).ok());
    details.is_some_and(|details| details.never_member)
}
