//! smux, versions 1 and 2: many byte streams in one.
//!
//! A [`Session`] consumes the peer's bytes, in order and in chunks of any size, and produces the bytes to send. The caller owns
//! the transport and the clock. A running session can be [serialised](Session::to_bytes) and resumed in another process.

mod frame;
mod session;
mod stream;

use std::time::Duration;

pub use frame::{FrameError, Version};
pub use session::{Event, OpenError, SavedError, Session, SessionError};
pub use stream::Finished;

/// Names a stream of one session. Those that the client opens are odd, the server's are even.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u32);

/// How a session behaves.
#[derive(Clone, Debug)]
pub struct Config {
    /// The version that a client uses. A server adopts its client's version.
    pub version: Version,
    /// Whether the peer still sends after it has received our FIN. Causeway does, and so does the original Go smux from release
    /// 1.5.55 on. Its older releases drop the stream.
    pub half_close: bool,
    /// Maximum number of concurrent streams, opened by either side.
    pub streams_max: usize,
    /// Maximum receive window of a stream in bytes, in version 2. The window shrinks when many streams share the session's
    /// buffer, and is 262144 until the first window update.
    pub stream_buffer: u32,
    /// Maximum number of unread bytes in all streams. At this limit, the session stops accepting input.
    pub session_buffer: usize,
    /// Idle time after which a keepalive is sent.
    pub keepalive_interval: Duration,
    /// Time without a frame after which the peer is considered dead. Detection takes at most twice as long.
    pub keepalive_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            version: Version::V2,
            half_close: false,
            streams_max: 256,
            stream_buffer: 1 << 20,
            session_buffer: 4 << 20,
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(300),
        }
    }
}

#[cfg(test)]
mod tests;
