//! Records the round-trip times to clients, as the kernel's TCP measures them. All sockets are read together every 10 s.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry as MetricsRegistry, Unit};
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use super::sock_diag;
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::Registry;
use crate::dataplane::pump::tcp_info::TcpInfo;

/// The same period as in derper.
const PERIOD: Duration = Duration::from_secs(10);

/// The histogram's upper bounds in seconds, the same as in derper.
const BOUNDS: [f64; 7] = [0.01, 0.02, 0.05, 0.1, 0.15, 0.25, 0.5];

/// The socket's cookie, the kernel's unique identifier for it. `None` if it is unavailable.
#[must_use]
pub(crate) fn cookie_of(socket: &TcpStream) -> Option<u64> {
    rustix::net::sockopt::socket_cookie(socket).ok()
}

/// The round-trip metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RoundTripMetrics {
    seconds: Histogram,
    unread: Counter,
}

impl Default for RoundTripMetrics {
    fn default() -> Self {
        Self { seconds: Histogram::new(BOUNDS), unread: Counter::default() }
    }
}

impl RoundTripMetrics {
    pub(super) fn register(&self, area: &mut MetricsRegistry) {
        let help = "TCP round-trip time (RTT) to clients, sampled every 10 s per connection";
        area.register_with_unit("tcp_round_trip", help, Unit::Seconds, self.seconds.clone());
        area.register("tcp_round_trips_unread", "Client RTT samples that the kernel did not report", self.unread.clone());
    }
}

/// Reads the round trip times of the clients that connected through `listeners`, until cancelled.
pub(crate) async fn keep_reading(
    registry: Arc<Registry>,
    listeners: Vec<SocketAddr>,
    metrics: RoundTripMetrics,
    cancel: CancellationToken,
) {
    let mut ticks = interval_at(tokio::time::Instant::now() + PERIOD, PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut should_log_error = true;
    loop {
        tokio::select! {
            () = cancel.cancelled() => return,
            _ = ticks.tick() => {}
        }
        // A dump walks the kernel's whole table, which takes milliseconds even if it is empty.
        if registry.key_count() == 0 {
            continue;
        }
        let listeners = listeners.clone();
        // The dump blocks while the kernel lists every connection.
        let Ok(read) = spawn_blocking(move || read_all(&listeners)).await else { return };
        if let Err(error) = &read
            && std::mem::take(&mut should_log_error)
        {
            tracing::info!(%error, "failed to read the TCP round-trip times of clients");
        }
        apply_samples(&registry, &read.unwrap_or_default(), &metrics);
    }
}

/// Connections by cookie. Blocks.
fn read_all(listeners: &[SocketAddr]) -> io::Result<HashMap<u64, TcpInfo>> {
    let mut all = HashMap::new();
    for listener in listeners {
        sock_diag::read(listener, |cookie, info| {
            all.insert(cookie, info);
        })?;
    }
    Ok(all)
}

/// Stores each connection's RTT in its outbox and its traffic statistics, and updates the metrics.
fn apply_samples(registry: &Registry, read: &HashMap<u64, TcpInfo>, metrics: &RoundTripMetrics) {
    for connection in registry.connections() {
        match connection.facts().socket.and_then(|socket| read.get(&socket)) {
            Some(info) => {
                connection.outbox().set_round_trip(info.min_rtt);
                connection.traffic().set_round_trip(info.round_trip);
                metrics.seconds.observe(info.round_trip.as_secs_f64());
            }
            None => {
                metrics.unread.inc();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::net::Ipv6Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Connects a client to `listener` and sends it a byte. Returns both ends.
    async fn connected(listener: &TcpListener, to: SocketAddr) -> (TcpStream, TcpStream) {
        let mut client = TcpStream::connect(to).await.unwrap();
        let (mut here, _) = listener.accept().await.unwrap();
        here.write_all(b"x").await.unwrap();
        client.read_exact(&mut [0]).await.unwrap();
        (client, here)
    }

    #[tokio::test]
    async fn the_kernel_tells_the_round_trips_of_a_listeners_connections_and_of_no_others() {
        for (address, dial) in [
            (SocketAddr::from(([127, 0, 0, 1], 0)), None),
            // IPv4 clients of a listener for both families.
            (SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), Some([127, 0, 0, 1])),
        ] {
            let listener = TcpListener::bind(address).await.unwrap();
            let bound = listener.local_addr().unwrap();
            let to = dial.map_or(bound, |dial| SocketAddr::from((dial, bound.port())));
            let (one, two) = (connected(&listener, to).await, connected(&listener, to).await);
            let read = match read_all(&[bound]) {
                Ok(read) => read,
                // Sandboxes forbid netlink; a kernel may lack the module.
                Err(error) => {
                    return causeway_test_support::skip(format!("the kernel does not tell the round trips of sockets: {error}"));
                }
            };
            assert_eq!(read.len(), 2, "{read:?}");
            for (client, here) in [&one, &two] {
                let round_trip = read[&cookie_of(here).unwrap()].round_trip;
                assert!(round_trip > Duration::ZERO && round_trip < Duration::from_secs(1), "{round_trip:?}");
                assert!(!read.contains_key(&cookie_of(client).unwrap()), "the other end has another port");
            }
            drop((one, two));
        }
    }
}
