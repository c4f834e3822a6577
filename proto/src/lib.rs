//! Every wire format of Causeway as pure code: bytes and `now` in, values out; no I/O, no clock, no async runtime.
//!
//! | module | holds |
//! |---|---|
//! | [`key`] | Curve25519 node keys and mesh keys, their text forms |
//! | [`key_hash`] | hashing of keys that clients choose |
//! | [`id`] | node, region, epoch and boot ids of the fleet |
//! | [`presence`] | claims, ranks and owner-log operations, and their packed form |
//! | [`packet`] | what the router moves: packet, class, route header |
//! | [`limits`] | every wire-level maximum |
//! | [`codec`] | reading fixed layouts |
//! | [`backoff`], [`token_bucket`] | retry delays and rate limits |
//! | [`derp`] | frames, login, HTTP upgrade of the DERP protocol |
//! | [`derpmap`] | the DERP map and its JSON |
//! | [`enrolment`] | how a machine is given the mesh key |
//! | [`link`] | `causeway-link/1`, packets between nodes |
//! | [`netcheck`] | measuring regions and choosing the home |
//! | [`proxy_protocol`] | the header that load balancers send before a connection |
//! | [`quicpipe`] | QUIC packets forwarded by connection id |
//! | [`stun`] | binding requests and answers |
//! | [`text`] | decoding of user-written text files |
//! | [`transfer`] | files from one machine to another |
//! | [`turbo`] | sessions that outlive their TCP connections |
//! | [`tx3`] | byte streams addressed by the digest of a certificate |
//! | [`websocket`] | frames and handshake of WebSocket, as a server needs them |

#![warn(missing_docs)]

pub mod backoff;
#[doc(hidden)]
pub mod checks;
pub mod codec;
pub mod derp;
pub mod derpmap;
pub mod enrolment;
#[doc(hidden)]
pub mod headscale;
pub mod id;
mod json;
pub mod key;
pub mod key_hash;
#[doc(hidden)]
pub mod key_list;
pub mod limits;
pub mod link;
pub mod netcheck;
#[doc(hidden)]
pub mod network;
#[doc(hidden)]
pub mod outage;
pub mod packet;
mod pasted;
pub mod presence;
pub mod proxy_protocol;
pub mod quicpipe;
pub mod stun;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text;
#[doc(hidden)]
pub mod time;
pub mod token_bucket;
pub mod transfer;
#[doc(hidden)]
pub mod tunnel;
pub mod turbo;
pub mod tx3;
#[doc(hidden)]
pub mod units;
pub mod websocket;
mod yaml;
