//! Tunnels by invitation (`tunnels.md`): `causeway tunnel`, `login`, `expose` and `connect`.

pub(super) mod fleet;
pub(super) mod relay_key;
