//! Sets up the node on this machine, for `causeway init` and `causeway join`.

mod addresses;
pub(crate) mod adoption;
mod advice;
pub(crate) mod change;
mod check;
pub(crate) mod container;
pub(crate) mod departure;
pub(crate) mod embedded_relay;
mod hairpin;
pub(crate) mod init;
pub(crate) mod installation;
pub(crate) mod ipv6;
pub(crate) mod join;
mod link_token;
pub(crate) mod options;
pub(crate) mod own_port;
mod ports;
pub(crate) mod progress;
pub(crate) mod proxy;
mod region_id;
mod regions;
mod replace;
pub(crate) mod restore;
mod snapshot;
mod verify;
