//! A Causeway node as a library; `causewayd` is a thin binary on it.
//!
//! To run a node inside your own program, start at [`embed`].

// The layers, lowest first. Each imports only from those before it.
mod base;

mod dataplane;

mod server;

mod ingress;

mod admin;

pub mod app;
pub mod embed;

#[doc(hidden)]
pub mod internals;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use base::lifecycle::ready_file::Ready;
pub use base::telemetry::stderr::StandardError;

/// The release and, if known, the last commit that changed its sources: `0.1.0+96b31bc`, with `-dirty` after an edit. Debug builds have `+dev`.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
