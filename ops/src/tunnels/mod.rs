//! The user's side of tunnels and file transfer (`tunnels.md`).

pub(crate) mod byte_stream;
pub(crate) mod connect;
pub(crate) mod expose;
mod guests;
pub(crate) mod invitation;
pub(crate) mod pasted;
pub(crate) mod relays;
pub(crate) mod status;
pub(crate) mod target;
pub(crate) mod transfer;
pub(crate) mod turbo;
pub(crate) mod tx3;
