//! The packet path, from a client's socket to the destination's.
//!
//! A reader (`pump`) hands each packet to the `router`, which queues it for a local client (`clients`), another node (`mesh`) or
//! an upstream derper (`derp_mesh`). A writer (`pump`) drains that queue. Nothing between the two sockets blocks.

pub mod clients;
pub mod derp_mesh;
pub mod forward;
pub mod limits;
pub mod mesh;
pub(crate) mod networks;
pub mod pump;
pub mod router;
pub(crate) mod transport;
