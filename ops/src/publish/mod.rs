//! Publishes the DERP map to Headscale and Tailscale.

pub(crate) mod headscale;
mod names;
pub(crate) mod other_regions;
mod roots;
pub(crate) mod settings;
mod source;
pub(crate) mod sync;
pub(crate) mod tailscale;
mod verify;
