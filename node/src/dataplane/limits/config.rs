//! `[limits]`: the values behind `threat-model.md` section 4. The defaults exceed any legitimate load, such as an office of 5,000
//! devices that reconnect at once from one address after a restart.

use causeway_proto::limits::PACKET_LEN_MAX;
use causeway_proto::units;

use crate::base::config::{Check, Section, section};

/// Default of `limits.client_queue_bytes`. It holds 32 packets of the maximum size, because Tailscale's prober keeps 30 in flight
/// and treats any loss as a failure (`stock-clients.md` section 4).
pub(crate) const CLIENT_QUEUE_BYTES: usize = 33 * PACKET_LEN_MAX;

/// Default of `limits.queue_bytes_total`.
pub(crate) const MEMORY_BUDGET_BYTES: usize = 256 << 20;

/// Default of `limits.connections_per_key`.
pub(crate) const CONNECTIONS_PER_KEY: usize = 16;

/// The minimum size of a queue or a burst, which must fit the largest packet.
const PACKET_ROOM: u64 = 128 * 1024;

/// The lowest rate limit, in bytes per second. Below it, a single packet would pause reading for many seconds.
const RATE_MIN: u64 = 8 * 1024;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

section! {
    pub struct Limits {
        /// Maximum DERP connections. Lowered at startup to fit the limit on open files. The last eighth is
        /// reserved for sources (IPv4 address or IPv6 /64) with few connections.
        connections: usize = 50_000, range: 1..=1_000_000, live: true;
        /// Maximum concurrent logins, in total and per source. Further connections are queued for up to 8
        /// s.
        unauthenticated: usize = 2_048, range: 1..=1_000_000, live: true;
        unauthenticated_per_source: usize = 1_024, range: 1..=1_000_000, live: true;
        /// Rate and burst of new connections per source.
        accepts_per_second_per_source: u64 = 200, range: 1..=1_000_000, live: true;
        accept_burst_per_source: u64 = 10_000, range: 1..=1_000_000, live: true;
        /// Rate of new connections from all sources, per core. The burst is twice the rate; further
        /// connections are queued for up to 8 s.
        accepts_per_second_per_core: u64 = 500, range: 1..=1_000_000, live: true;
        // The defaults are high, because Tailscale clients hold a connection to the home region of each peer they talk to.
        /// Maximum logged-in connections per source.
        authenticated_per_ipv4: usize = 25_000, range: 1..=1_000_000, live: true;
        authenticated_per_ipv6: usize = 25_000, range: 1..=1_000_000, live: true;
        /// Maximum concurrent TLS handshakes per core.
        tls_handshakes_per_core: usize = 256, range: 1..=10_000, live: true;
        /// Memory limit for all packets queued for clients and links.
        #[serde(deserialize_with = "units::bytes")]
        queue_bytes_total: usize = MEMORY_BUDGET_BYTES, range: MIB..=1024 * GIB;
        /// Queue size per client. The default holds 32 packets of 64 KiB, which the upstream prober keeps
        /// in flight. It shrinks to 64 KiB while more than 75 % of queue_bytes_total is in use, and to 16
        /// KiB above 90 %.
        #[serde(deserialize_with = "units::bytes")]
        client_queue_bytes: usize = CLIENT_QUEUE_BYTES, range: PACKET_ROOM..=GIB;
        // For the client behaviour behind this limit, see `stock-clients.md` section 2.
        /// Maximum connections per key on this node; a further one closes the least recently active. Set it
        /// to at least the number of regions: with a cross-listed DERP map, a Tailscale client that reaches
        /// only one region opens a connection for each home region of its peers.
        connections_per_key: usize = CONNECTIONS_PER_KEY, range: 1..=1_024, live: true;
        /// Ingress rate limit and burst per key, across all of its connections on this node. 0: no limit;
        /// otherwise at least 65536. The node pauses reading from a faster sender.
        #[serde(deserialize_with = "units::bits_per_second")]
        key_rate_bits_per_second: u64 = 0, range: 0..=1_000_000_000_000, live: true;
        // Large enough for a prober's packets in flight.
        #[serde(deserialize_with = "units::bytes")]
        key_burst_bytes: u64 = CLIENT_QUEUE_BYTES as u64, range: PACKET_ROOM..=GIB, live: true;
        /// Ingress rate limit and burst per connection, in frame bytes without headers. 0: no limit;
        /// otherwise at least 8192. The limit is advertised at login, and Tailscale clients drop packets
        /// that exceed it. A burst below 65568 is raised to that value.
        #[serde(deserialize_with = "units::bytes_per_second")]
        client_rate_bytes_per_second: u64 = 0, range: 0..=125_000_000_000, live: true;
        #[serde(deserialize_with = "units::bytes")]
        client_burst_bytes: u64 = CLIENT_QUEUE_BYTES as u64, range: 0..=GIB, live: true;
        /// Queueing delay that a transfer may cause between a client and this node, in each direction. Beyond it,
        /// the node drops an occasional full-size packet, so that the transfer slows down. 0: never;
        /// at most 10000. See docs/operations/throughput.md.
        sender_backlog_ms: u32 = 30, range: 0..=10_000, live: true;
        /// Spread the acknowledgements for distant clients, which speeds up their transfers. See
        /// docs/operations/throughput.md.
        // Deliberately not `live`, so that no fleet policy can set it: a node on release 0.5.0 could not read such a policy.
        pacing: bool = true;
        /// Maximum STUN responses per second.
        stun_answers_per_second: u64 = 100_000, range: 1..=100_000_000;
        /// Bytes that this node may send in a billing period, including headers and mesh traffic. It warns
        /// at 80 %, and moves or throttles clients at 100 %. 0: no budget. See docs/operations/usage.md.
        #[serde(deserialize_with = "units::bytes")]
        egress_bytes_per_month: u64 = 0, live: true;
        /// Day of the month on which a billing period starts, at 00:00 UTC.
        egress_billing_day: u8 = 1, range: 1..=31, live: true;
        /// Rate of all relayed data while the budget is spent; at least 65536.
        #[serde(deserialize_with = "units::bits_per_second")]
        egress_throttle_bits_per_second: u64 = 1_000_000, range: 8 * RATE_MIN..=1_000_000_000_000, live: true;
        /// How long usage records are kept. Only days with records count, so a wrong clock cannot erase them.
        usage_retention_days: u32 = 400, range: 31..=3_660, live: true;
    }
}

impl Section for Limits {
    type Settings = Self;

    fn settings(&self, check: &mut Check) -> Self {
        check_bit_rate(check, "limits.key_rate_bits_per_second", self.key_rate_bits_per_second);
        check_rate(check, "limits.client_rate_bytes_per_second", self.client_rate_bytes_per_second, RATE_MIN);
        self.clone()
    }
}

/// Checks a rate limit in bits per second, and returns it in bytes per second.
pub(crate) fn check_bit_rate(check: &mut Check, field: &str, rate: u64) -> u64 {
    check_rate(check, field, rate, 8 * RATE_MIN);
    rate / 8
}

fn check_rate(check: &mut Check, field: &str, rate: u64, least: u64) {
    if rate > 0 && rate < least {
        check.wrong(field, format!("{rate} is too low: expected 0 (no limit) or at least {least}"));
    }
}
