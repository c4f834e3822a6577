//! Holds a connection's packets during a liveness check.

use super::{Outbox, Parcel};

impl<C, P: Parcel> Outbox<C, P> {
    /// Holds all packets, including those already queued. Control frames are still written.
    pub(crate) fn pause(&self) {
        self.queues.lock().paused = true;
    }

    /// Releases the held packets, in order.
    pub(crate) fn resume(&self) {
        let mut queues = self.queues.lock();
        if std::mem::take(&mut queues.paused) {
            self.wake(&mut queues);
        }
    }

    /// Removes and returns all queued packets, liveness first and each flow in order, and ends the pause. The caller must route
    /// or drop them, as if they had just been accepted.
    pub(crate) fn take_back(&self) -> Vec<P> {
        let mut queues = self.queues.lock();
        queues.paused = false;
        queues.release(usize::MAX);
        let held = queues.held;
        let mut packets = Vec::with_capacity(queues.liveness.len() + queues.data.len());
        while let Some(waiting) = queues.liveness.pop_any().or_else(|| queues.data.pop_any()) {
            queues.left(&waiting);
            packets.push(waiting.packet);
        }
        let freed = held - queues.held;
        drop(queues);
        self.shared.budget.give_back(freed);
        self.shared.accounting.taken_back(packets.len() as u64);
        packets
    }
}
