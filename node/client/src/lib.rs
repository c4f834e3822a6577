//! An async client for DERP, Tailscale's relay protocol, and for the tunnel protocols of a Causeway fleet.
//!
//! A DERP client is identified by its public key. It connects to a relay node and exchanges packets with other clients,
//! addressed by their keys. Delivery is best effort, as with UDP, and the relay sees each payload, so encrypt it if it
//! is confidential. The client works with Causeway nodes and with Tailscale's `derper`, and runs on [`tokio`].
//!
//! # Example
//!
//! This complete program needs no other dependency. It sends a packet to itself; any other client of the fleet is
//! reached by its key in the same way.
//!
//! ```no_run
//! use causeway_client::{CancellationToken, ClientBuilder, Endpoint, NodePrivate, TaskTracker, tokio};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let (key, server) = (NodePrivate::generate(), Endpoint::new("relay.example.com:443")?);
//!     let client = ClientBuilder::new(key.clone()).endpoint(server);
//!     let mut connection = client.connect(&TaskTracker::new(), &CancellationToken::new()).await?;
//!     connection.sender().send(&key.public(), b"hello").await?;
//!     println!("{:?}", connection.recv().await?);
//!     Ok(())
//! }
//! ```
//!
//! The crate's examples `echo`, `ping` and `pick_region` show more.
//!
//! # Overview
//!
//! Start with a [`ClientBuilder`], which sets the key, the server, the TLS [`Trust`] and an optional [`Proxy`]. Then
//! choose:
//!
//! - [`ClientBuilder::start`] for a [`Client`], which reconnects with backoff and can follow the region with the lowest
//!   latency in a [`DerpMap`] (see [`load_map`] and [`measure_regions`]).
//! - [`ClientBuilder::connect`] for a single [`Connection`], which splits into a [`Sender`] and a [`Receiver`].
//! - [`ClientBuilder::watch`] for a [`Watch`], which reports the clients of a node. It requires the DERP mesh key.
//!
//! Other protocols have their own modules:
//!
//! - [`tx3`]: end-to-end encrypted streams to services behind a NAT.
//! - [`turbo`]: streams that survive the loss of their TCP connection. They can also carry DERP.
//! - `quicpipe`: QUIC between peers through a relay that cannot read it, with optional UDP hole punching.
//!
//! # Tasks and shutdown
//!
//! Functions that spawn background tasks take a [`TaskTracker`] and a [`CancellationToken`]. To shut down gracefully,
//! cancel the token, then close the tracker and wait for it.
//!
//! # Feature flags
//!
//! - `quicpipe`: enables the `quicpipe` module, which depends on `quinn` and `h3`. Off by default.

#![warn(missing_docs)]

mod backoff;
mod builder;
mod channel;
mod connection;
mod derpmap;
mod dial;
#[doc(hidden)]
pub mod dialled;
mod endpoint;
pub mod enrolment;
pub mod error;
mod http;
mod login;
mod netcheck;
mod outbox;
mod private_file;
#[doc(hidden)]
pub mod probe;
mod proxy;
#[cfg(feature = "quicpipe")]
pub mod quicpipe;
mod reconnect;
mod region;
mod sender;
#[doc(hidden)]
pub mod session;
mod shared;
mod sync;
mod tls;
#[doc(hidden)]
pub mod token;
mod transport;
#[doc(hidden)]
pub mod tunnel;
pub mod turbo;
pub mod tx3;
mod watch;
mod websocket;

// What callers of this library need of others, so that a program can do with this dependency alone.
pub use causeway_proto::derp::frame::{PeerGoneReason, PresentFlags};
pub use causeway_proto::derpmap::DerpMap;
pub use causeway_proto::id::RegionId;
pub use causeway_proto::key::{MeshKey, NodePrivate, NodePublic};
pub use causeway_proto::netcheck::Report;
pub use tokio_util::sync::CancellationToken;
pub use tokio_util::task::TaskTracker;
pub use {bytes, causeway_proto as proto, tokio};

pub use builder::{ClientBuilder, Server};
pub use connection::{Connection, Event, READ_TIMEOUT, Receiver};
pub use derpmap::{MAP_TIMEOUT, load_map, load_map_json};
/// Internal to the `causeway` CLI.
#[doc(hidden)]
pub use derpmap::{get as http_get, parse_url as parse_http_url};
pub use dial::NODE_DIAL_TIMEOUT;
pub use endpoint::Endpoint;
pub use error::{ConfigError, ConnectError, ConnectionError, MapError, Phase, PingError, SendError};
pub use login::{CONNECT_TIMEOUT, LoggedIn};
pub use netcheck::measure_regions;
pub use proxy::Proxy;
pub use reconnect::{Client, ClientEvent, ClientHandle};
pub use sender::{Sender, WRITE_STALL_MAX};
pub use shared::ConnectionInfo;
pub use tls::Trust;
pub use watch::{WATCH_RETRY, WATCHED_PEERS_MAX, Watch, WatchEvent, WatchFailure};
/// Internal to the node.
#[doc(hidden)]
pub use {dial::is_private, tls::offers_alpn};
