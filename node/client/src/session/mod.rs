//! The session layer of tunnels and file transfers (`tunnels.md` section 3). Internal: public only for the CLI.
//!
//! | module | job |
//! |---|---|
//! | `state` | how a session fails, and what its user is shown meanwhile |
//! | `retry` | connecting and reconnecting |
//! | `side` | the second connection, on which a failure overtakes queued data |
//!
//! Data travels in a [`Channel`](crate::tunnel::Channel), which has the keepalive and the closing handshake.

mod retry;
mod side;
mod state;

pub use retry::{ATTEMPT_TIMEOUT, Limits, OUTAGE_MAX, retry};
pub use side::{PROBE_ALPN, SIDE_ALPN};
pub use state::{Abort, Session};

pub use crate::channel::{CLOSE_TIMEOUT, KEEPALIVE};
