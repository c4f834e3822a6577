//! Measures one connection on demand, so that `causeway client get` can name what slows it now.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use causeway_proto::derp::frame::Frame;
use causeway_rpc::wire::monitor::{Measurement, Pings, ReachedLimit, TcpMeasurement};
use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval, sleep, sleep_until};

use super::micros;
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::{ClientConnection, Registry};
use crate::dataplane::forward::{DropCounts, DropReason};
use crate::server::listener::sock_diag::{self, Socket};

const WINDOW: Duration = Duration::from_secs(2);
const OTHERS_WINDOW: Duration = Duration::from_secs(1);
pub(super) const DURATION_MAX: Duration = WINDOW.saturating_add(OTHERS_WINDOW);

/// The interval between pings. It is short, so that heavy loss shows even on an idle connection.
const PING_INTERVAL: Duration = Duration::from_millis(10);
const PINGS_IN_FLIGHT_MAX: usize = 8;

/// If the client's added delay reaches this, or its connection has loss, other clients are pinged too. That shows whether the
/// fault is at the node's end.
const DELAY_TO_COMPARE_US: u32 = 30_000;
const OTHERS_MAX: usize = 4;

/// Clients enforce the advertised limit themselves, so one that uses this share of it counts as limited.
const ADVERTISED_SHARE: f64 = 0.8;

/// Measures the connection. `None` if it closes meanwhile.
pub(super) async fn measure(registry: &Registry, connection: &ClientConnection) -> Option<Measurement> {
    let traffic = connection.traffic();
    let backlog_drops = || dropped(&traffic.drops, DropReason::SenderBacklog);
    let queue_drops = || dropped(connection.outbox().drops(), DropReason::QueueHead);

    let socket_before = Sockets::read().await.of(connection);
    let started = Instant::now();
    let sent_before = traffic.received();
    let backlog_drops_before = backlog_drops();
    let queue_drops_before = queue_drops();

    let pings = connection.cancel().run_until_cancelled(ping(connection, WINDOW)).await?;

    let sockets = Sockets::read().await;
    let seconds = started.elapsed().as_secs_f64();
    let tcp = socket_before.zip(sockets.of(connection)).and_then(|(before, after)| difference(&before, &after, seconds));
    let is_delayed =
        pings.zip(tcp).is_some_and(|(pings, tcp)| pings.median_us.saturating_sub(tcp.lowest_rtt_us) >= DELAY_TO_COMPARE_US);
    let has_loss = tcp.is_some_and(|tcp| tcp.retransmitted + tcp.out_of_order > 0);
    let limits = reached_limits(registry, connection, started, (traffic.received() - sent_before) as f64 / seconds);
    let (backlog_drops, queue_drops) = (backlog_drops() - backlog_drops_before, queue_drops() - queue_drops_before);
    let others = if is_delayed || has_loss { measure_others(registry, connection, &sockets).await } else { Vec::new() };
    Some(Measurement {
        pings,
        tcp,
        backlog_drops,
        queue_drops,
        limits,
        budget_spent: registry.networks().egress().is_throttled(),
        others_delay_us: others.iter().filter(|_| is_delayed).map(|(delay_us, _)| *delay_us).collect(),
        others_tcp: others.iter().map(|(_, tcp)| *tcp).collect(),
    })
}

fn dropped(counts: &DropCounts, reason: DropReason) -> u64 {
    counts.by_label().remove(reason.label()).unwrap_or(0)
}

/// Pings the client throughout `window`. Takes that long even if the client cannot be pinged.
async fn ping(connection: &ClientConnection, window: Duration) -> Option<Pings> {
    if !connection.facts().can_ack_pings {
        sleep(window).await;
        return None;
    }
    let end = Instant::now() + window;
    let mut pongs = connection.traffic().subscribe_to_pongs();
    let mut in_flight = HashMap::new();
    let mut times = Vec::new();
    let mut ticks = interval(PING_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = sleep_until(end.into()) => break,
            _ = ticks.tick(), if in_flight.len() < PINGS_IN_FLIGHT_MAX => {
                let data: [u8; 8] = rand::random();
                in_flight.insert(data, Instant::now());
                // Unlike `send`, this does not close a connection whose queue is full.
                let _unanswered = connection.outbox().push_control(Frame::Ping { data });
            }
            pong = pongs.recv() => {
                if let Ok((data, at)) = pong
                    && let Some(sent_at) = in_flight.remove(&data)
                {
                    times.push(at.saturating_duration_since(sent_at));
                }
            }
        }
    }
    times.sort_unstable();
    let time = |index: usize| micros(times.get(index).copied().unwrap_or(window));
    Some(Pings {
        answered: u32::try_from(times.len()).unwrap_or(u32::MAX),
        fastest_us: time(0),
        median_us: time(times.len() / 2),
    })
}

/// The kernel's TCP sockets, by cookie.
#[derive(Default)]
struct Sockets(HashMap<u64, Socket>);

impl Sockets {
    async fn read() -> Self {
        let read = || {
            let mut sockets = HashMap::new();
            let dumped = sock_diag::read_all(|socket| {
                sockets.insert(socket.cookie, socket);
            });
            if let Err(error) = dumped {
                tracing::debug!(%error, "failed to read the TCP counters of clients");
            }
            Self(sockets)
        };
        spawn_blocking(read).await.unwrap_or_default()
    }

    /// The connection's socket. `None` if its peer is a proxy, which any peer on this host is assumed to be.
    fn of(&self, connection: &ClientConnection) -> Option<Socket> {
        let socket = self.0.get(&connection.facts().socket?)?;
        let peer = socket.remote.ip().to_canonical();
        let is_local = peer.is_loopback() || socket.remote.ip() == socket.local.ip();
        (!is_local && peer == connection.facts().remote.ip().to_canonical()).then_some(*socket)
    }
}

fn difference(before: &Socket, after: &Socket, seconds: f64) -> Option<TcpMeasurement> {
    let old = before.delivery?;
    let new = after.delivery?;
    Some(TcpMeasurement {
        rtt_us: micros(after.info.round_trip),
        lowest_rtt_us: micros(after.info.min_rtt),
        segments_to: new.segments_out.wrapping_sub(old.segments_out),
        retransmitted: new.retransmitted.wrapping_sub(old.retransmitted),
        segments_from: new.segments_in.wrapping_sub(old.segments_in),
        out_of_order: new.out_of_order.wrapping_sub(old.out_of_order),
        acknowledged_bytes_per_second: (new.bytes_acked.checked_sub(old.bytes_acked)? as f64 / seconds).ceil(),
    })
}

fn reached_limits(registry: &Registry, connection: &ClientConnection, since: Instant, sent_rate: f64) -> Vec<ReachedLimit> {
    let rates = registry.limits().rates;
    let own = [("limits.client_rate_bytes_per_second", rates.client), ("limits.key_rate_bits_per_second", rates.key)];
    let lowest = own.into_iter().filter_map(|(key, rate)| Some((rate?.per_second, key))).min();
    let limits_itself = rates.client.is_some_and(|rate| sent_rate >= rate.per_second as f64 * ADVERTISED_SHARE);
    let mut limits = Vec::new();
    if let Some((bytes_per_second, key)) = lowest
        && (limits_itself || connection.traffic().has_paused(since))
    {
        limits.push(ReachedLimit { key: key.to_owned(), bytes_per_second, of_network: false });
    }
    let shared = &connection.meter.network.rate;
    if shared.has_paused(since) {
        limits.push(ReachedLimit {
            key: "rate_bits_per_second".to_owned(),
            bytes_per_second: shared.bytes_per_second(),
            of_network: true,
        });
    }
    limits
}

/// Pings some other clients, and returns the delay and the TCP counters of each that answers. The rest may be asleep.
///
/// Clients at one address share a network path, so each address counts once.
async fn measure_others(registry: &Registry, connection: &ClientConnection, before: &Sockets) -> Vec<(u32, TcpMeasurement)> {
    let mut addresses = HashSet::from([connection.facts().remote.ip()]);
    let mut others = registry.real_connections();
    others.retain(|other| before.of(other).is_some() && other.is_active() && addresses.insert(other.facts().remote.ip()));
    others.truncate(OTHERS_MAX);
    let pings = join_all(others.iter().map(|other| ping(other, OTHERS_WINDOW))).await;
    let after = Sockets::read().await;
    let measured = |other: &ClientConnection, pings: Option<Pings>| {
        let (pings, before) = (pings.filter(|pings| pings.answered > 0)?, before.of(other)?);
        let tcp = difference(&before, &after.of(other)?, OTHERS_WINDOW.as_secs_f64())?;
        Some((pings.median_us.saturating_sub(micros(before.info.min_rtt)), tcp))
    };
    others.iter().zip(pings).filter_map(|(other, pings)| measured(other, pings)).collect()
}
