//! Tunnels by invitation (`tunnels.md`): `causeway tunnel`, `login`, `expose` and `connect`.

pub(super) mod connect;
pub(super) mod expose;
pub(super) mod fleet;
mod guests;
pub(super) mod invitation;
pub(super) mod relay_key;
mod status;
