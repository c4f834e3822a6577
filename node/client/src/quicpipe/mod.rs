//! QUIC between two peers that can both reach a relay, but not necessarily each other.
//!
//! Each [`Peer`] registers at a relay, which forwards datagrams by connection ID. The connection is encrypted end to
//! end, so the relay cannot read it. The initiator's first datagrams cannot be routed that way and must be delivered
//! out of band, for example over DERP ([`Peer::connect_by_derp`]). An established connection can move to a direct path
//! by UDP hole punching ([`Peer::go_direct`]). The protocol is specified in `docs/protocols/quicpipe.md`.
//!
//! # Examples
//!
//! ```no_run
//! # async fn example(config: quinn::ClientConfig, server: quinn::ServerConfig, first: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
//! use causeway_client::quicpipe::{Peer, quinn};
//! use causeway_client::{CancellationToken, Endpoint, TaskTracker};
//!
//! let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
//! let relay = Endpoint::new("relay.example.com:7443")?;
//! let peer = Peer::at(relay).token("eyJ…").register(&tasks, &cancel).await?;
//! // The initiator delivers its initial datagrams out of band:
//! let connection = peer.connect(config, "other", async |datagram| println!("{datagram:?}")).await?;
//! // The other peer processes them and accepts the connection:
//! peer.serve(server);
//! peer.take_first(first);
//! let connection = peer.accept().await.ok_or("closed")?.await?;
//! # Ok(())
//! # }
//! ```

mod builder;
mod direct;
mod ids;
mod keeper;
mod paths;
mod peer;
mod register;
pub mod socket;
mod token;
mod way;

pub use builder::PeerBuilder;
pub use causeway_proto::quicpipe::registration::Registered;
pub use causeway_proto::quicpipe::token::Claims;
pub use causeway_proto::quicpipe::{PeerKey, RegistrationId};
pub use ids::Ids;
pub use peer::{ConnectError, Peer};
pub use quinn;
pub use register::RegisterError;
pub use token::TokenKey;
