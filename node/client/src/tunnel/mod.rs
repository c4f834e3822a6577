//! The parts of `causeway expose` and `causeway connect` (`tunnels.md`). Internal: public only for the node and the CLI.

mod connector;
mod host;
mod protocol;

pub use connector::{Connector, OpenError};
pub use host::{Accepted, Host};
pub use protocol::SESSION_ALPN;

pub use crate::channel::Channel;
#[doc(hidden)]
pub use crate::channel::connect::connect_service;
pub use crate::channel::frames::{Frame, FrameReader, FrameWriter, PAYLOAD_LEN_MAX, PeerReset};
