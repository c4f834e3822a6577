//! What both ends of a tunnel agree on. Its streams are multiplexed by Turbo Tunnel, over tx3 (`tunnels.md` section 3).

use crate::session::OUTAGE_MAX;
use crate::turbo::SessionConfig;

/// The ALPN name of a tx3 stream that carries a tunnel's data.
pub const SESSION_ALPN: &str = "causeway-session/1";

pub(super) const SESSIONS_MAX: usize = 256;

pub(super) const REJECTED: &str = "the service rejected the secret in this address: ask for its current address";

// The replies to a greeting.
pub(super) const ACCEPTED: u8 = 0;
pub(super) const WRONG_SECRET: u8 = 1;
pub(super) const UNKNOWN_SESSION: u8 = 2;
pub(super) const TOO_MANY_SESSIONS: u8 = 3;

pub(super) fn config() -> SessionConfig {
    let mut config = SessionConfig::default();
    config.smux.half_close = true;
    config.smux.keepalive_timeout = OUTAGE_MAX;
    // Room for the windows of all streams, so that paused readers never stall the others.
    config.smux.session_buffer = config.smux.streams_max * config.smux.stream_buffer as usize;
    config
}
