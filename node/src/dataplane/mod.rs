//! The packet path, from a client's socket to the destination's.
//!
//! A reader (`pump`) hands each packet to the `router`, which queues it for a local client (`clients`), another node (`mesh`) or
//! an upstream derper (`derp_mesh`). A writer (`pump`) drains that queue. Nothing between the two sockets blocks.

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod clients;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod derp_mesh;
pub mod forward;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod limits;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod mesh;
pub(crate) mod networks;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod pump;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod router;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub(crate) mod transport;
