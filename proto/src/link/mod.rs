//! `causeway-link/1`: the protocol of mesh links, which carry packets between the nodes of a fleet (`docs/protocols/link.md`).

pub mod frame;

/// ALPN name of the protocol.
pub const ALPN: &[u8] = b"causeway-link/1";

/// Version in [`frame::Hello`].
pub const PROTOCOL_VERSION: u8 = 1;
