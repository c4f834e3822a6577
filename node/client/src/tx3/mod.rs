//! End-to-end encrypted streams to services behind a NAT, using the tx3 protocol.
//!
//! A [`Peer`] is identified by the digest of its certificate. It can [bind](Peer::bind) to a relay to accept
//! connections even if its network blocks inbound traffic; such a peer is called a target. It can also
//! [connect](Peer::connect) to other peers. The relay splices the two TCP connections and cannot read the TLS stream
//! inside them. The protocol is specified in `docs/protocols/tx3.md`.
//!
//! # Examples
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use causeway_client::tokio::io::{AsyncReadExt, AsyncWriteExt};
//! use causeway_client::tx3::{Address, Event, Identity, Peer};
//!
//! let relay: Address = "tx3-rst://relay.example.com:7000/ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0".parse()?;
//! let mut inbound = Peer::new(Identity::generate()?)?.bind(&relay).await?;
//! println!("reach me at {}", inbound.address());
//! loop {
//!     if let Event::Incoming(caller) = inbound.recv().await {
//!         let mut stream = caller.accept().await?;
//!         stream.write_all(b"hello").await?;
//!         stream.shutdown().await?;
//!     }
//! }
//! # }
//! ```

mod control;
mod dial;
mod error;
mod identity;
mod inbound;
mod options;
mod peer;
mod profile;
mod registered;
mod relays;
mod stream;

pub use causeway_proto::tx3::{Address, CertDigest, Dialect, Place, RefusalCode, Stack};

pub use error::{ConnectError, IdentityError, LostReason, WrongPeer};
pub use identity::Identity;
pub use inbound::{Caller, Event, Inbound};
#[doc(hidden)]
pub use options::{Framing, Options};
pub use peer::{CONNECT_TIMEOUT, Peer};
pub use profile::{Admitted, SERVER_NAME, TlsProfile};
#[doc(hidden)]
pub use relays::{Expiry, Learned, Relays};
pub use stream::Stream;
