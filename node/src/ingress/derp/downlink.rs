//! Keeps the queue towards a client short. Pings measure the queueing delay during a download, and if it stays high, a full-size
//! ("bulk") packet is dropped so that the sender slows down. [`Backlog`] decides when.
//!
//! The state is shared, because the connection's writer sends the pings and its reader receives the pongs.

use std::time::{Duration, Instant};

use causeway_proto::derp::frame::Frame;
use parking_lot::Mutex;

use super::backlog::{Backlog, BulkCount, Path, Transfer};
use crate::base::lifecycle::clock;
use crate::dataplane::clients::ClientConnection;

/// The download state of one client connection. The `Backlog` is allocated at the first bulk packet.
#[derive(Default)]
pub(super) struct Downlink(Mutex<Option<Box<Backlog>>>);

impl Downlink {
    /// Counts the bulk packets of one write, and sends a ping or schedules a drop if one is due.
    pub(super) fn count(&self, packets: BulkCount, connection: &ClientConnection) {
        let now = clock::now();
        let mut slot = self.0.lock();
        let backlog = Backlog::current(&mut slot, Transfer::Download, now);
        if backlog.takes_drop(now) {
            connection.outbox().drop_next_bulk();
        }
        if let Some(data) = backlog.count(packets, now) {
            let _closed = connection.send(Frame::Ping { data });
        }
    }

    pub(super) fn pong(&self, payload: [u8; 8], target: Duration, path: Path, now: Instant) -> Option<Duration> {
        self.0.lock().as_mut()?.pong(payload, target, path, now)
    }
}
