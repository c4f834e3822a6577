//! quicpipe: QUIC packets forwarded by connection ID (`quicpipe.md`).
//!
//! | module | holds |
//! |---|---|
//! | [`direct`] | discovery of direct paths |
//! | [`id`] | connection ids, and the key they are derived from |
//! | [`mesh`] | records between nodes about peers |
//! | [`packet`] | where a datagram goes, by its first header |
//! | [`registration`] | registration requests and responses |
//! | [`token`] | registration tokens and their limits |

pub mod direct;
pub mod id;
pub mod mesh;
pub mod packet;
pub mod registration;
pub mod token;

pub use id::{ConnectionId, PeerKey, RegistrationId};
pub use packet::{Destination, Unroutable, destination};
