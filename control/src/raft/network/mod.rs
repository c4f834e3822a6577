//! Sends Raft calls to other nodes, over gRPC on the mesh port. [`service`](super::service) answers them.

mod client;

pub(crate) use client::Network;

/// The metadata in which a Raft call names its history.
pub(super) const HISTORY_METADATA: &str = "causeway-history-bin";
