//! Sets up the node on this machine, for `causeway init` and `causeway join`.

mod check;
pub(crate) mod init;
pub(crate) mod installation;
pub(crate) mod join;
pub(crate) mod options;
mod ports;
mod regions;
mod snapshot;
mod verify;
