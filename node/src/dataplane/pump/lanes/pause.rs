//! Holds a connection's packets during a liveness check.

use super::{Outbox, Parcel};

impl<C, P: Parcel> Outbox<C, P> {
    /// Holds all packets, including those already queued. Control frames are still written.
    pub(crate) fn pause(&self) {
        self.lanes.lock().paused = true;
    }

    /// Releases the held packets, in order.
    pub(crate) fn resume(&self) {
        let mut lanes = self.lanes.lock();
        if std::mem::take(&mut lanes.paused) {
            self.wake(&mut lanes);
        }
    }

    /// Removes and returns all queued packets, liveness first and each flow in order, and ends the pause. The caller must route
    /// or drop them, as if they had just been accepted.
    pub(crate) fn take_back(&self) -> Vec<P> {
        let mut lanes = self.lanes.lock();
        lanes.paused = false;
        let held = lanes.held;
        let mut packets = Vec::with_capacity(lanes.liveness.len() + lanes.data.len());
        while let Some(waiting) = lanes.liveness.pop_front().or_else(|| lanes.data.pop_any()) {
            lanes.left(&waiting);
            packets.push(waiting.packet);
        }
        let freed = held - lanes.held;
        drop(lanes);
        self.shared.budget.give_back(freed);
        self.shared.accounting.taken_back(packets.len() as u64);
        packets
    }
}
