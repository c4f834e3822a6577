//! Turbo Tunnel: byte streams that survive the loss of the TCP connections that carry them.
//!
//! A session multiplexes streams with smux over KCP, which retransmits whatever a broken connection lost. Each
//! connection that carries the session is called a carrier. The protocol is specified in `docs/protocols/turbo.md`.
//!
//! Applications need only [`Tunnel`], which reconnects with exponential backoff, and its [`Stream`]s. [`Session`],
//! [`Driver`] and [`Carriers`] run a session over any other transport. The types marked as internal are public because
//! nodes share them.
//!
//! # Examples
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use causeway_client::tokio::io::AsyncWriteExt;
//! use causeway_client::turbo::Tunnel;
//! use causeway_client::{CancellationToken, Endpoint, TaskTracker};
//!
//! let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
//! let tunnel = Tunnel::to(Endpoint::new("relay.example.com:8443")?).start(&tasks, &cancel);
//! let mut stream = tunnel.connect("echo").await?;
//! stream.write_all(b"hello").await?;
//! # Ok(())
//! # }
//! ```

mod carrier;
mod dial;
mod driver;
mod keeper;
mod key;
mod memory;
mod moving;
mod session;
mod state;
mod stream;
mod tunnel;

pub use carrier::{Carried, Io, Returned};
pub use driver::Driver;
pub use key::load_or_make_key;
pub use memory::Memory;
pub use moving::{Away, RestoreError, Restored, Standing};
pub use session::{Carriers, Session, SessionConfig};
pub use state::SessionEnd;
pub use stream::Stream;
pub use tunnel::{Connectivity, GIVE_UP_AFTER, Tunnel, TunnelBuilder};

pub use crate::error::tunnel::TunnelError;

#[cfg(test)]
mod tests;
