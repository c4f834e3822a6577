//! Packets that wait until it is clear whether their connection lives.

use super::{Outbox, Parcel};

impl<C, P: Parcel> Outbox<C, P> {
    /// From now on packets wait, those that are there already too. Control frames go on.
    pub(crate) fn pause(&self) {
        self.lanes.lock().paused = true;
    }

    /// Packets go on, in their order.
    pub(crate) fn resume(&self) {
        let mut lanes = self.lanes.lock();
        if std::mem::take(&mut lanes.paused) {
            self.wake(&mut lanes);
        }
    }

    /// Gives back the packets that wait, in the order in which they would have been written, and pauses no more. Whoever takes them answers
    /// for them again, as if they had just been accepted.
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
