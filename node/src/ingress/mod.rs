//! The front doors.

pub(crate) mod config;
pub mod debug;
pub mod derp;
pub(crate) mod doors;
pub(crate) mod enrolment;
pub(crate) mod fleet;
pub(crate) mod front;
pub(crate) mod gate;
pub mod http;
pub mod listener;
pub(crate) mod listing;
pub mod mesh;
pub mod metrics;
pub mod operator;
#[cfg(test)]
pub mod pigeon;
mod proxy;
pub(crate) mod quicpipe;
pub(crate) mod refusal;
pub mod round_trips;
pub(crate) mod scrape;
pub mod server_key;
pub(crate) mod socket;
pub mod stun;
pub(crate) mod surroundings;
pub mod tls;
pub(crate) mod transport;
pub(crate) mod turbo;
pub(crate) mod tx3;
mod unencrypted;
pub mod websocket;

pub use crate::compat::door;
