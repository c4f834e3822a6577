//! The condition that an eviction applies only to a node that is down.
//!
//! It travels as request metadata: clients of the first release evict running nodes with `even_if_alive` unset, so that field cannot carry it.

use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::wire::v1::EvictNodeRequest;

const ONLY_IF_DOWN: &str = "causeway-only-if-down";

/// Wraps `message` so that, unless `even_if_alive` is set, it is refused while any member reaches the node.
#[must_use]
pub fn guarded(message: EvictNodeRequest) -> Request<EvictNodeRequest> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(ONLY_IF_DOWN, MetadataValue::from_static("true"));
    request
}

/// Whether `request` may evict a running node. A signed request must say so in its signed part, which is all that the leader sees.
#[must_use]
pub fn allows_running(request: &Request<EvictNodeRequest>) -> bool {
    let message = request.get_ref();
    message.even_if_alive || (message.signed.is_none() && !request.metadata().contains_key(ONLY_IF_DOWN))
}
