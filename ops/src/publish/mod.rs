//! Publishes the DERP map to Headscale and Tailscale.

mod changes;
mod control_server;
mod destination;
mod failover;
mod feed;
pub(crate) mod headscale;
mod job;
pub(crate) mod names;
pub(crate) mod other_regions;
mod own_port;
pub(crate) mod public_regions;
mod publisher;
mod roots;
pub(crate) mod settings;
mod silence;
mod source;
mod suffix;
pub(crate) mod sync;
pub(crate) mod tailscale;
#[cfg(test)]
mod testing;
mod verify;
mod watch;
