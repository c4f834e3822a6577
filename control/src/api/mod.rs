//! The interface that the rest of the node uses: control plane startup, operator actions, status, the DERP map and metrics.

pub(crate) mod admin;
pub(crate) mod derpmap;
pub(crate) mod metrics;
pub(crate) mod newcomer;
mod restart_marker;
pub(crate) mod start;
pub(crate) mod status;
