//! Finds out where bytes wait: in a DERP connection's socket, or in the network, which shows in its TCP RTT.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use causeway_tests_integration::netns::Host;

use crate::statistics::median;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default)]
pub(super) struct Queue {
    pub(super) unsent_kb: f64,
    pub(super) rtt_ms: f64,
}

/// Samples the busiest connection of `host` that matches an `ss` filter, until the channel closes. Returns the medians.
pub(super) fn watch(host: &Host, filter: &str, stopped: &Receiver<()>) -> anyhow::Result<Queue> {
    let field = |line: &str, name: &str| {
        line.split([' ', '/']).find_map(|word| word.strip_prefix(name)?.parse::<f64>().ok()).unwrap_or_default()
    };
    let (mut unsent, mut rtts) = (Vec::new(), Vec::new());
    while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // At the lowest priority, so that it does not stall the sender.
        let list = String::from_utf8(host.command("chrt").args(["--idle", "0", "ss", "-HtinO", filter]).output()?.stdout)?;
        let busiest = list.lines().max_by_key(|line| field(line, "bytes_sent:") as u64).unwrap_or_default();
        unsent.push(field(busiest, "notsent:") / 1e3);
        rtts.push(field(busiest, "rtt:"));
    }
    Ok(Queue { unsent_kb: median(&mut unsent), rtt_ms: median(&mut rtts) })
}
