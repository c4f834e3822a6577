//! The identity of an owner log.

use causeway_proto::id::{BootId, Epoch, NodeId};

/// Identifies an owner log by the process that writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogIdentity {
    /// The owner.
    pub node: NodeId,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its process.
    pub boot_id: BootId,
}
