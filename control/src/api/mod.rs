//! The interface that the rest of the node uses: control plane startup, operator actions, status, the DERP map and metrics.

#[doc(hidden)]
pub mod admin;
pub(crate) mod derpmap;
#[doc(hidden)]
pub mod metrics;
pub(crate) mod newcomer;
mod restart_marker;
pub(crate) mod start;
#[doc(hidden)]
pub mod status;
