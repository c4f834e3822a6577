//! Raft between nodes, over gRPC on the mesh port.

mod attempts;
mod client;
mod service;

pub(crate) use client::Network;
pub(crate) use service::{IsNewest, RaftService};

/// The metadata in which a Raft call names its history.
const HISTORY_METADATA: &str = "causeway-history-bin";
