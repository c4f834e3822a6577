//! A Causeway node as a library; `causewayd` is a thin binary on it.
//!
//! To run a node inside your own program, start at [`embed`].

#![expect(unreachable_pub, reason = "modules are private: what is `pub` in them is for the rest of the crate")]
// Hidden modules are public only because release 96b31bc exported them; private ones are deprecated where `compat` exports their
// items. The test build still reports what dependencies deprecate.
#![cfg_attr(not(test), allow(deprecated, reason = "the crate uses its own hidden modules"))]

#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod admission;
pub mod app;
mod atomic_file;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod certificates;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod clients;
mod compat;
pub mod config;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod debug;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod derp_mesh;
pub mod embed;
mod fanout;
#[doc(hidden)]
pub mod forward;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod http;
mod http_client;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod ingress;
#[doc(hidden)]
pub mod lifecycle;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod limits;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod listener;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod mesh;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod mesh_port;
mod monitor;
mod networks;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod operator;
mod prober;
mod protocol;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod pump;
#[doc(hidden)]
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod router;
#[doc(hidden)]
pub mod telemetry;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod transport;
mod usage;

pub use lifecycle::ready_file::Ready;
pub use telemetry::stderr::StandardError;

/// The release, and the commit it was built from if that is known, such as `0.1.0+96b31bc`; `-dirty` behind it: with changes.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
