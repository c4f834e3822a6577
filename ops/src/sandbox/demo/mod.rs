//! The demo. [`bring_up`] starts a fleet with Terraform or as `causeway dev` does, and [`tour`] demonstrates it with the real
//! DERP clients in [`guests`].

pub(crate) mod bring_up;
pub(crate) mod guests;
pub(crate) mod mesh_proxy;
pub(crate) mod terraform;
pub(crate) mod tour;
mod traffic;
