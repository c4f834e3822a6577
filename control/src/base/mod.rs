//! The lowest layer of the control plane: configuration, durable files, node identity, discovery and channels to other nodes.

pub(crate) mod config;
pub mod discovery;
pub(crate) mod durable;
pub(crate) mod epoch;
pub mod identity;
pub(crate) mod level;
pub mod mesh_server;
pub(crate) mod peers;
pub(crate) mod platform;
pub(crate) mod refusals;
pub(crate) mod reports;
pub(crate) mod task;
pub(crate) mod ticker;
pub(crate) mod usability;
