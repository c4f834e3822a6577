//! The interface between the node and the client protocols in `ingress`.

pub mod claims;
pub mod context;
pub mod contract;
pub mod handles;
pub mod websocket;
