//! Shares a rate fairly, like a hierarchical token bucket: each active network is guaranteed an equal part, and each of its active
//! senders an equal part of that. Others may borrow what is left unused.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use causeway_proto::network::NetworkId;

/// How much unused credit a share can accumulate, measured in time at its rate.
const BURST: Duration = Duration::from_millis(250);

/// A sender or network that has been silent for this long loses its share.
const IDLE: Duration = Duration::from_secs(2);

/// Once a network is this far in debt, its senders lose their guaranteed shares, so that it cannot raise its rate by using new
/// keys.
const NETWORK_DEBT_MAX: Duration = Duration::from_secs(2);

/// The most senders that are tracked per network. Further senders share one entry.
const SENDERS_MAX: usize = 10_000;

#[derive(Debug)]
struct Share {
    /// The time at which everything sent on this share is paid for, plus [`BURST`].
    paid_at: Instant,
    used_at: Instant,
}

impl Share {
    const fn new(now: Instant) -> Self {
        Self { paid_at: now, used_at: now }
    }

    fn debt(&self, now: Instant) -> Duration {
        self.paid_at.saturating_duration_since(now + BURST)
    }

    fn is_active(&self, now: Instant) -> bool {
        self.paid_at > now || self.used_at + IDLE > now
    }
}

/// Of the shares of a sender, its network and the node, finds the one that has credit soonest. Returns the wait and its index.
fn next_credit(shares: [&Share; 3], now: Instant) -> (Duration, usize) {
    let [sender, network, node] = shares.map(|share| share.debt(now));
    (sender.max(network.saturating_sub(NETWORK_DEBT_MAX)), 0).min((network, 1)).min((node, 2))
}

/// The shares of a sender, its network and the node, each with the number of parts into which the rate is divided for it.
struct Levels<'a>([(&'a mut Share, usize); 3]);

impl Levels<'_> {
    fn next(&self, now: Instant) -> (Duration, usize) {
        next_credit(self.0.each_ref().map(|(share, _)| &**share), now)
    }

    /// Charges bytes that take `seconds` at the full rate to the share that has credit soonest, and to the shares above it.
    fn charge(&mut self, seconds: f64, now: Instant) {
        let (_, level) = self.next(now);
        for (share, parts) in &mut self.0[level..] {
            share.paid_at = share.paid_at.max(now) + Duration::from_secs_f64(seconds * *parts as f64);
        }
    }
}

#[derive(Debug)]
pub(super) struct Throttle {
    bytes_per_second: f64,
    node: Share,
    networks: HashMap<NetworkId, (Share, HashMap<u64, Share>)>,
    swept_at: Instant,
}

impl Throttle {
    /// `None` for a rate of 0.
    pub(super) fn new(bytes_per_second: u64, now: Instant) -> Option<Self> {
        let (node, networks) = (Share::new(now), HashMap::new());
        (bytes_per_second > 0).then_some(Self { bytes_per_second: bytes_per_second as f64, node, networks, swept_at: now })
    }

    /// Counts a packet, or returns false if it must be dropped.
    pub(super) fn admits(&mut self, network: NetworkId, sender: u64, bytes: u64, now: Instant) -> bool {
        let (seconds, mut levels) = (bytes as f64 / self.bytes_per_second, self.levels(network, sender, now));
        let is_admitted = levels.next(now).0.is_zero();
        if is_admitted {
            levels.charge(seconds, now);
        }
        is_admitted
    }

    /// Counts bytes of a stream, and returns how long the stream must pause.
    pub(super) fn spend(&mut self, network: NetworkId, sender: u64, bytes: u64, now: Instant) -> Duration {
        let (seconds, mut levels) = (bytes as f64 / self.bytes_per_second, self.levels(network, sender, now));
        levels.charge(seconds, now);
        levels.next(now).0
    }

    /// How long until [`Self::admits`] accepts a packet of this sender. Asking does not give an idle sender a share.
    pub(super) fn wait(&self, network: NetworkId, sender: u64, now: Instant) -> Duration {
        let Some((network, senders)) = self.networks.get(&network) else { return Duration::ZERO };
        let Some(sender) = senders.get(&sender) else { return Duration::ZERO };
        next_credit([sender, network, &self.node], now).0
    }

    fn levels(&mut self, network: NetworkId, sender: u64, now: Instant) -> Levels<'_> {
        if self.swept_at + IDLE <= now {
            self.swept_at = now;
            self.networks.retain(|_, (network, senders)| {
                senders.retain(|_, sender| sender.is_active(now));
                network.is_active(now) || !senders.is_empty()
            });
        }
        let networks = self.networks.len() + usize::from(!self.networks.contains_key(&network));
        let (network, senders) = self.networks.entry(network).or_insert_with(|| (Share::new(now), HashMap::new()));
        let sender = if senders.len() < SENDERS_MAX || senders.contains_key(&sender) { sender } else { 0 };
        let parts = networks * (senders.len() + usize::from(!senders.contains_key(&sender)));
        let sender = senders.entry(sender).or_insert_with(|| Share::new(now));
        sender.used_at = now;
        Levels([(sender, parts), (network, networks), (&mut self.node, 1)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    enum Load {
        Flood,
        /// A flood with a new key for each packet.
        NewKeys,
        /// 2 % of the rate.
        Light,
        Stream,
    }
    use Load::{Flood, Light, NewKeys, Stream};

    /// The percentage of the rate that each sender, given with its network, gets in 100 s.
    fn shares<const N: usize>(senders: [(u32, Load); N]) -> [u64; N] {
        let start = Instant::now();
        let (mut throttle, mut sent, mut resume) = (Throttle::new(100_000, start).expect("a rate"), [0; N], [start; N]);
        for ms in (0..100_000).step_by(5) {
            let now = start + Duration::from_millis(ms);
            for (index, (network, load)) in senders.into_iter().enumerate() {
                let (network, key) = (NetworkId(network), index as u64);
                sent[index] += match load {
                    Flood if throttle.admits(network, key, 1_000, now) => 1_000,
                    NewKeys if throttle.admits(network, 100 + ms, 1_000, now) => 1_000,
                    Light if ms % 100 == 0 && throttle.admits(network, key, 200, now) => 200,
                    Stream if now >= resume[index] => {
                        resume[index] = now + throttle.spend(network, key, 16_000, now);
                        16_000
                    }
                    _ => 0,
                };
            }
        }
        sent.map(|bytes| bytes / 100_000)
    }

    #[test]
    fn a_light_sender_loses_nothing_and_the_rest_is_used() {
        assert_eq!(shares([(1, Flood), (1, Light), (2, Light)]), [96, 2, 2]);
        assert_eq!(shares([(1, Stream), (2, Light)]), [98, 2]);
    }

    #[test]
    fn networks_share_equally_and_so_do_their_senders() {
        assert_eq!(shares([(1, Flood), (1, Flood), (2, Flood)]), [25, 25, 50]);
        assert_eq!(shares([(1, Flood), (1, Stream), (2, Stream)]), [25, 25, 50]);
        assert_eq!(shares([(1, NewKeys), (2, Flood)]), [51, 50]);
    }
}
