//! Disconnects all connections on a drain or shutdown: first the clients, then the derpers that watch them.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derp::frame::Frame;
use tokio::time::{Instant, sleep_until, timeout};

use super::{ClientConnection, Registry};

/// Clients are told to spread their reconnects over this time.
const RECONNECT_SPREAD_MS: u32 = 1_000;

/// How long clients retry before they look for another region.
const TRY_FOR_MS: u32 = 10_000;

/// How long the clients, and then the derpers, get to read what is queued for them.
pub(super) const GRACE: Duration = Duration::from_millis(500);

impl Registry {
    /// Sends each client a Restarting frame with a random delay (`derp.md` section 3.1), and closes its connection once the
    /// queues are flushed. The frames are spread evenly over `over`; zero sends all at once. Watching derpers see every
    /// disconnect before their own connections close.
    pub(crate) async fn let_go(&self, over: Duration) {
        self.end_all(false, over).await;
        self.end_all(true, Duration::ZERO).await;
    }

    /// Whether the node must exit without waiting for clients to close their side.
    pub(crate) fn is_hurried(&self) -> bool {
        self.hurry.is_cancelled()
    }

    /// Closes one connection as a drain does. `reason` is stored with the client's usage.
    pub(crate) fn send_away(&self, connection: &Arc<ClientConnection>, reason: &'static str) {
        let frame = Frame::Restarting { reconnect_in_ms: rand::random_range(0..RECONNECT_SPREAD_MS), try_for_ms: TRY_FOR_MS };
        // A connection that refuses the frame is closing anyway.
        let _refused = connection.send(frame);
        connection.meter.close(reason);
        self.departs(connection);
        connection.outbox.finish();
    }

    async fn end_all(&self, derpers: bool, over: Duration) {
        let mut connections = self.all(derpers);
        // Clients that are here because their preferred node is down go last, since it may be back by then.
        connections.sort_by_key(|connection| connection.facts.is_not_ideal);
        let tell = |connection: &Arc<ClientConnection>| self.send_away(connection, "node_drained");
        let (start, apart) = (Instant::now(), over.div_f64(connections.len().max(1) as f64));
        for (connection, nth) in connections.iter().zip(0..) {
            if !over.is_zero() {
                sleep_until(start + apart * nth).await;
            }
            tell(connection);
        }
        // Repeat for clients that logged in meanwhile. The others' queues are finished, and ignore the second frame.
        self.all(derpers).iter().for_each(tell);
        let mut registrations = self.registrations(derpers).subscribe();
        if timeout(GRACE, registrations.wait_for(|registrations| *registrations == 0)).await.is_err() {
            // Clients that read too slowly only see the connection close.
            self.all(derpers).iter().for_each(|connection| connection.cancel.cancel());
            let _late = timeout(GRACE, registrations.wait_for(|registrations| *registrations == 0)).await;
        }
    }
}
