//! quicpipe: passes QUIC packets between peers by connection id, without being able to read them (`quicpipe.md`).
//!
//! | module | holds |
//! |---|---|
//! | [`config`] | the options |
//! | `door` | the sockets, and letting everybody go |
//! | `forwarder` | one socket: what comes in goes on |
//! | `registrations`, `table`, `ids`, `peer` | who is registered, and where a packet goes: pure |
//! | `verdict`, `budget` | what becomes of it, and how much may go |
//! | `fleet`, `claims`, `links` | peers at other nodes |
//! | `xdp`, `ways` | what the kernel passes on by itself |
//! | `http3` | registering, on the same sockets |
//! | `tls`, `grants`, `certificate` | who may register |
//! | `admin` | what operators ask |
//! | `metrics` | what is counted |

mod admin;
mod budget;
mod certificate;
mod claims;
pub mod config;
mod door;
mod fleet;
mod forwarder;
mod grants;
mod http3;
mod ids;
mod links;
mod metrics;
mod peer;
mod registrations;
mod table;
mod tls;
mod verdict;
mod ways;
mod xdp;

pub use admin::QuicpipeAdmin;
pub use door::{QuicpipeDoor, QuicpipeSettings};
pub use grants::TokenKeys;

/// The listener's name.
pub const NAME: &str = "quicpipe";
