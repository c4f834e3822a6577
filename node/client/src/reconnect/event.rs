//! What a reconnecting client reports to the application.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::RegionId;

use crate::connection::Event;
use crate::error::{ConnectError, ConnectionError};
use crate::shared::ConnectionInfo;

/// An event of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ClientEvent {
    /// The client connected. Discard any presence information from earlier connections.
    Connected {
        /// The number of this connection, starting at 1.
        generation: u64,
        /// The region, if the client uses a DERP map.
        region: Option<RegionId>,
        /// Information about the connection.
        info: Box<ConnectionInfo>,
    },
    /// The connection closed. The client will reconnect.
    Disconnected {
        /// The number of the connection that closed.
        generation: u64,
        /// Why it closed.
        reason: Arc<ConnectionError>,
        /// The delay before the next attempt.
        retry_in: Duration,
    },
    /// A connection attempt failed. The client will retry.
    ConnectFailed {
        /// Why it failed.
        error: Arc<ConnectError>,
        /// The number of consecutive failures.
        failures: u32,
        /// The delay before the next attempt.
        retry_in: Duration,
    },
    /// The client chose a new home region. It keeps the old connection until the new one is established.
    HomeChanged {
        /// The previous home region, if any.
        from: Option<RegionId>,
        /// The new home region.
        to: RegionId,
        /// The latency to the new region, if it was measured.
        latency: Option<Duration>,
    },
    /// The server sent a message.
    Received {
        /// The number of the connection that received it.
        generation: u64,
        /// The message.
        event: Event,
    },
}
