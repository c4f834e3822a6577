//! What the node calls: starting the control plane, operators' actions, the status, the DERP map and metrics.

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
