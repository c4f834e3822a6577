//! Code that all listeners share: binding, accepting, refusing, and the metrics of those steps.

pub mod acceptor;
pub mod addresses;
pub mod advertise;
pub mod gate;
pub mod metrics;
pub mod plaintext;
pub mod proxy_header;
pub mod refusal;
pub mod round_trips;
pub(crate) mod sock_diag;
pub mod socket;
pub mod tcp;

/// Name of the mesh listener. Enrolment serves it until the node has a mesh key.
pub const MESH: &str = "mesh";
