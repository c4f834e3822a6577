//! The bytes that this process has put on the wire.

use std::sync::Arc;

use parking_lot::Mutex;

use super::sockets::Sockets;
use crate::dataplane::forward::Accounting;
use crate::dataplane::networks::Egress;

/// The last measurement of the TCP sockets.
#[derive(Debug, Default)]
struct Measured {
    payload: u64,
    /// The bytes sent in addition to the payload.
    overhead: u64,
    failure: Option<String>,
}

/// Counts the bytes sent. Payload and datagrams are always up to date. The overhead of TCP is that of the last measurement.
///
/// Payload is counted after it is written, so a measurement during a write mistakes that write for overhead. The total is then too
/// high by that much until the next measurement. The error does not accumulate.
#[derive(Debug)]
pub(crate) struct Wire {
    accounting: Arc<Accounting>,
    egress: Arc<Egress>,
    sockets: Option<Sockets>,
    measured: Mutex<Measured>,
}

impl Wire {
    pub(crate) fn new(accounting: Arc<Accounting>, egress: Arc<Egress>) -> Self {
        Self { accounting, egress, sockets: None, measured: Mutex::default() }
    }

    /// Also measures the process's sockets, except for local scrapes of `metrics_port`. The listeners must be bound. Blocks.
    pub(crate) fn with_sockets(mut self, metrics_port: Option<u16>) -> Self {
        match Sockets::new(metrics_port) {
            Ok(sockets) => self.sockets = Some(sockets),
            Err(error) => self.measured.get_mut().failure = Some(error.to_string()),
        }
        self
    }

    fn payload(&self) -> u64 {
        self.accounting.totals().delivered_bytes.iter().sum::<u64>() + self.egress.stream_bytes()
    }

    pub(super) fn total(&self) -> u64 {
        self.payload() + self.measured.lock().overhead + self.egress.datagram_bytes()
    }

    /// The payload whose overhead is not in the total yet.
    pub(super) fn unmeasured(&self) -> u64 {
        self.payload().saturating_sub(self.measured.lock().payload)
    }

    /// Reads the sockets' counters from the kernel. Blocks.
    pub(super) fn measure(&self) {
        let Some(sockets) = &self.sockets else { return };
        let (sent, payload) = (sockets.measure(), self.payload());
        let mut measured = self.measured.lock();
        match sent {
            Ok(sent) => *measured = Measured { payload, overhead: sent.saturating_sub(payload), failure: None },
            Err(error) => measured.failure = Some(error.to_string()),
        }
    }

    /// Why the sockets cannot be measured.
    pub(super) fn failure(&self) -> Option<String> {
        self.measured.lock().failure.clone()
    }

    pub(super) async fn follow(&self) {
        if let Some(sockets) = &self.sockets
            && let Err(error) = sockets.follow().await
        {
            tracing::warn!(%error, "failed to follow closing sockets; the egress budget may miss short connections");
        }
    }
}
