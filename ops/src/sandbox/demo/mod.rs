//! The demo. [`bring_up`] starts a fleet with Terraform or as `causeway dev` does, and [`tour`] demonstrates it with the real
//! DERP clients in [`guests`].

pub mod bring_up;
pub mod guests;
pub(crate) mod mesh_proxy;
pub mod terraform;
pub mod tour;
mod traffic;
