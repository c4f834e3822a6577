//! The parts of `causeway expose` and `causeway connect` (`tunnels.md`). Internal: public only for the node and the CLI.

mod channel;
mod frames;
mod session;

pub use channel::Channel;
pub(crate) use frames::cut;
pub use frames::{Frame, FrameReader, FrameWriter, PAYLOAD_LEN_MAX, PeerReset};
pub use session::{Connector, OpenError, SESSION_ALPN, SessionTable};
