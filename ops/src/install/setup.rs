//! Sets up the node on this machine, for `causeway init` and `causeway join`.

pub(crate) mod config;
mod daemon;
mod installation;
mod ports;
pub(crate) mod regions;
mod snapshot;
mod verify;

pub(crate) use installation::Installation;
pub(crate) use snapshot::Snapshot;
pub(crate) use verify::{Relay, verify};
