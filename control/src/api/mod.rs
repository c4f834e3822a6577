//! The interface that the rest of the node uses: control plane startup, operator actions, status, the DERP map and metrics.

pub mod admin;
pub(crate) mod derpmap;
pub mod metrics;
pub(crate) mod newcomer;
mod restart_marker;
pub(crate) mod start;
pub mod status;
