//! Code that all listeners share: binding, accepting, refusing, and the metrics of those steps.

pub(crate) mod acceptor;
pub(crate) mod addresses;
pub(crate) mod advertise;
pub(crate) mod gate;
pub(crate) mod metrics;
pub(crate) mod plaintext;
pub(crate) mod proxy_header;
pub(crate) mod refusal;
pub(crate) mod round_trips;
pub(crate) mod sock_diag;
pub(crate) mod socket;
pub(crate) mod tcp;

/// Name of the mesh listener. Enrolment serves it until the node has a mesh key.
pub(crate) const MESH: &str = "mesh";
