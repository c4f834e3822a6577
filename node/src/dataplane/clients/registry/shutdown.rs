//! The end of all connections when the node goes: clients first, then the stock derpers that watch them.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derp::frame::Frame;
use tokio::time::{Instant, sleep_until, timeout};

use super::{ClientConnection, Registry};

/// Clients of a node that goes come back within this time, not all at once.
const RECONNECT_SPREAD_MS: u32 = 1_000;

/// How long they try before they look for another region.
const TRY_FOR_MS: u32 = 10_000;

/// How long clients have to take what waits for them, and after them the derpers.
pub(super) const GRACE: Duration = Duration::from_millis(500);

impl Registry {
    /// Tells every client that this node goes, each to come back a little later than the others (`derp.md` section 3.1), and ends its
    /// connection once that and all that waits for it is written. Clients are told one after the other, evenly over `over`; zero is all
    /// at once. Stock derpers that watch hear of every departure before theirs ends.
    pub async fn let_go(&self, over: Duration) {
        self.end_all(false, over).await;
        self.end_all(true, Duration::ZERO).await;
    }

    async fn end_all(&self, derpers: bool, over: Duration) {
        let mut connections = self.all(derpers);
        // Who is here for want of a node of his own region goes last: by then it may be back.
        connections.sort_by_key(|connection| connection.facts.is_not_ideal);
        let tell = |connection: &Arc<ClientConnection>| {
            let frame = Frame::Restarting { reconnect_in_ms: rand::random_range(0..RECONNECT_SPREAD_MS), try_for_ms: TRY_FOR_MS };
            // A connection that cannot take it ends anyway.
            let _refused = connection.send(frame);
            connection.meter.close("node_drained");
            self.departs(connection);
            connection.outbox.finish();
        };
        let (start, apart) = (Instant::now(), over.div_f64(connections.len().max(1) as f64));
        for (connection, nth) in connections.iter().zip(0..) {
            if !over.is_zero() {
                sleep_until(start + apart * nth).await;
            }
            tell(connection);
        }
        // Who was logging in meanwhile; the others do not hear it twice.
        self.all(derpers).iter().for_each(tell);
        let mut registrations = self.registrations(derpers).subscribe();
        if timeout(GRACE, registrations.wait_for(|registrations| *registrations == 0)).await.is_err() {
            // Who reads too slowly hears of it by the end of the connection.
            self.all(derpers).iter().for_each(|connection| connection.cancel.cancel());
            let _late = timeout(GRACE, registrations.wait_for(|registrations| *registrations == 0)).await;
        }
    }
}
