//! The lowest layer of the control plane: configuration, durable files, node identity, discovery and channels to other nodes.

#[doc(hidden)]
pub mod config;
pub mod discovery;
pub(crate) mod durable;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use the items at the crate root"))]
pub mod epoch;
pub mod identity;
pub(crate) mod level;
pub(crate) mod log_target;
pub mod mesh_server;
#[doc(hidden)]
pub mod peers;
pub(crate) mod platform;
pub(crate) mod refusals;
pub(crate) mod reports;
pub(crate) mod task;
pub(crate) mod ticker;
pub(crate) mod usability;
