//! A Causeway node as a library; `causewayd` is a thin binary on it.
//!
//! To run a node inside your own program, start at [`embed`].

#![expect(unreachable_pub, reason = "modules are private: what is `pub` in them is for the rest of the crate")]

mod admission;
pub mod app;
mod clients;
pub mod config;
mod derp_mesh;
pub mod embed;
mod forward;
mod http_client;
mod ingress;
mod lifecycle;
mod limits;
mod mesh;
mod operator;
mod pump;
mod router;
mod telemetry;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use lifecycle::ready_file::Ready;
pub use telemetry::stderr::StandardError;

/// The release, and the commit it was built from if that is known, such as `0.1.0+96b31bc`; `-dirty` behind it: with changes.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
