//! The packet path, from a client's socket to the destination's.
//!
//! A reader (`pump`) hands each packet to the `router`, which queues it for a local client (`clients`), another node (`mesh`) or
//! an upstream derper (`derp_mesh`). A writer (`pump`) drains that queue. Nothing between the two sockets blocks.

pub(crate) mod clients;
pub(crate) mod derp_mesh;
pub(crate) mod forward;
pub(crate) mod limits;
pub(crate) mod mesh;
pub(crate) mod networks;
pub(crate) mod pump;
pub(crate) mod router;
pub(crate) mod transport;
