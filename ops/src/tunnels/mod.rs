//! The user's side of tunnels and file transfer (`tunnels.md`).

pub(crate) mod byte_stream;
pub(crate) mod connect;
mod expiry;
pub(crate) mod expose;
mod fleets;
mod guests;
pub(crate) mod invitation;
pub(crate) mod login;
pub(crate) mod pasted;
pub(crate) mod relays;
mod service_login;
pub(crate) mod status;
pub(crate) mod target;
pub(crate) mod transfer;
pub(crate) mod turbo;
pub(crate) mod tx3;
