//! The parts of `causeway expose` and `causeway connect` (`tunnels.md`). Internal: public only for the node and the CLI.

mod session;

pub use session::{Connector, OpenError, SESSION_ALPN, SessionTable};

pub use crate::channel::Channel;
pub use crate::channel::frames::{Frame, FrameReader, FrameWriter, PAYLOAD_LEN_MAX, PeerReset};
