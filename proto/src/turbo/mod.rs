//! Turbo Tunnel: byte streams that outlive the TCP connections carrying them.
//!
//! | module | layer |
//! |---|---|
//! | [`carrier`] | packets on a TCP connection that may be cut anywhere |
//! | [`kcp`] | ordering and retransmission over lossy packets |
//! | [`smux`] | many byte streams in one |
//! | [`dialect`] | client authentication and service selection between Causeway programs |
//! | [`mesh`] | messages between nodes about sessions |

pub mod carrier;
pub mod dialect;
pub mod kcp;
pub mod mesh;
pub mod smux;
