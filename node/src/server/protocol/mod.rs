//! The interface between the node and the client protocols in `ingress`.

pub(crate) mod claims;
pub(crate) mod context;
pub(crate) mod contract;
pub(crate) mod handles;
pub(crate) mod websocket;
