//! quicpipe: forwards QUIC packets between peers by connection id, without being able to decrypt them
//! (`quicpipe.md`).
//!
//! | module | purpose |
//! |---|---|
//! | [`config`] | the `[quicpipe]` options |
//! | `door` | the listener: start, reload and drain |
//! | `forwarder` | the forwarding loop of one socket |
//! | `registrations`, `table`, `ids`, `peer` | registered peers and routing decisions (pure) |
//! | `verdict`, `budget` | reasons for drops and refusals; rate limits |
//! | `fleet`, `claims`, `links` | peers on other nodes |
//! | `xdp`, `ways` | the XDP program and its flow entries |
//! | `http3` | the registration endpoint, on the same sockets |
//! | `tls`, `grants`, `certificate` | authorisation of registrations |
//! | `admin` | status for the operator API |
//! | `metrics` | Prometheus metrics |

mod admin;
mod budget;
mod certificate;
mod claims;
pub(crate) mod config;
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

pub(crate) use admin::QuicpipeAdmin;
pub(crate) use door::{QuicpipeDoor, QuicpipeSettings};
pub(crate) use grants::TokenKeys;

/// The listener's name.
pub(crate) const NAME: &str = "quicpipe";
