//! The interface between the node and the protocols in `ingress`. Nothing here names a particular protocol.

pub mod claims;
pub mod context;
pub mod contract;
pub mod handles;
pub mod websocket;
