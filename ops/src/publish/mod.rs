//! Publishes the DERP map to Headscale and Tailscale, for `causeway derpmap sync` and for `causeway link`, which keeps it
//! current.
//!
//! `feed` fetches and verifies the fleet's map, and `silence` probes its relays. From those facts, `plan` decides what clients
//! get, and `publisher` writes it. `headscale::manager` then makes Headscale serve it.

pub(crate) mod api;
mod changes;
mod control_server;
pub(crate) mod destination;
mod fault;
mod feed;
mod fleet;
pub(crate) mod headscale;
pub(crate) mod headscale_url;
mod job;
pub(crate) mod map;
pub(crate) mod names;
pub(crate) mod other_regions;
mod own_port;
mod plan;
pub(crate) mod policy;
mod public_regions;
mod publisher;
mod roots;
pub(crate) mod settings;
mod silence;
mod source;
pub(crate) mod sync;
#[cfg(test)]
mod testing;
mod verify;
mod watch;
