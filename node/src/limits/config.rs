//! `[limits]`: the numbers behind `threat-model.md` section 4. They bound what nobody legitimate does: an office of 5,000 devices
//! comes back at once, from one address, after a restart.

use causeway_proto::limits::PACKET_LEN_MAX;

use crate::config::{Check, Section, section};

/// 32 packets of the greatest size, because a prober keeps 30 under way and takes any loss for a failure (`stock-clients.md` section 4).
pub const CLIENT_QUEUE_BYTES: usize = 33 * PACKET_LEN_MAX;

/// Default of `limits.queue_bytes_total`.
pub const MEMORY_BUDGET_BYTES: usize = 256 << 20;

/// Default of `limits.connections_per_key`.
pub const CONNECTIONS_PER_KEY: usize = 16;

/// The largest packet must fit.
const PACKET_ROOM: u64 = 128 * 1024;

/// Slowest rate of a client, in bytes per second: it would keep a connection unread for many seconds after a single packet.
const RATE_MIN: u64 = 8 * 1024;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

section! {
    pub struct Limits {
        /// Connections on the DERP door, all together. Lowered at start to fit the limit on open
        /// files. The last eighth is for sources (IPv4 address or IPv6 /64) that have few.
        connections: usize = 50_000, range: 1..=1_000_000, live: true;
        /// Connections that are logging in: all together, and per source. Further ones wait for up
        /// to 8 s.
        unauthenticated: usize = 2_048, range: 1..=1_000_000, live: true;
        unauthenticated_per_source: usize = 1_024, range: 1..=1_000_000, live: true;
        /// New connections: per source and second, burst of a source, and per second and core for
        /// everybody (burst: twice that; further ones wait for up to 8 s).
        accepts_per_second_per_source: u64 = 200, range: 1..=1_000_000, live: true;
        accept_burst_per_source: u64 = 10_000, range: 1..=1_000_000, live: true;
        accepts_per_second_per_core: u64 = 500, range: 1..=1_000_000, live: true;
        // Stock clients hold a connection to the home region of each peer they talk to.
        /// Logged-in connections of one source.
        authenticated_per_ipv4: usize = 25_000, range: 1..=1_000_000, live: true;
        authenticated_per_ipv6: usize = 25_000, range: 1..=1_000_000, live: true;
        /// TLS handshakes at the same time, per core.
        tls_handshakes_per_core: usize = 256, range: 1..=10_000, live: true;
        /// Memory of everything that waits for clients and links together.
        queue_bytes_total: usize = MEMORY_BUDGET_BYTES, range: MIB..=1024 * GIB;
        /// Bytes that may wait for one client: by default 32 packets of 64 KiB, which stock probers
        /// keep under way. It shrinks to 64 KiB while more than 75 % of queue_bytes_total is in
        /// use, and to 16 KiB above 90 %.
        client_queue_bytes: usize = CLIENT_QUEUE_BYTES, range: PACKET_ROOM..=GIB;
        // `stock-clients.md` section 2.
        /// Connections of one key at this node. One more ends the one that has been inactive
        /// longest. A stock client that reaches one region only has one for each home region of its
        /// peers (cross-listed DERP map), so: at least as many as the fleet has regions.
        connections_per_key: usize = CONNECTIONS_PER_KEY, range: 1..=1_024, live: true;
        /// Ingress of one key, over all its connections at this node. 0: no limit, otherwise at
        /// least 65536. Whoever sends faster is not read from for a while; nothing is dropped.
        key_rate_bits_per_second: u64 = 0, range: 0..=1_000_000_000_000, live: true;
        // What a prober keeps under way passes at once.
        key_burst_bytes: u64 = CLIENT_QUEUE_BYTES as u64, range: PACKET_ROOM..=GIB, live: true;
        /// Ingress of one connection, bytes of frames without their headers. 0: no limit, otherwise
        /// at least 8192. Clients are told at login, and stock ones then drop what does not fit. A
        /// burst below 65568 is raised to it.
        client_rate_bytes_per_second: u64 = 0, range: 0..=125_000_000_000, live: true;
        client_burst_bytes: u64 = CLIENT_QUEUE_BYTES as u64, range: 0..=GIB, live: true;
        /// STUN answers per second.
        stun_answers_per_second: u64 = 100_000, range: 1..=100_000_000;
    }
}

impl Section for Limits {
    type Settings = Self;

    fn settings(&self, check: &mut Check) -> Self {
        for (field, rate, least) in [
            ("limits.key_rate_bits_per_second", self.key_rate_bits_per_second, 8 * RATE_MIN),
            ("limits.client_rate_bytes_per_second", self.client_rate_bytes_per_second, RATE_MIN),
        ] {
            if rate > 0 && rate < least {
                check.wrong(field, format!("{rate} is too slow: wanted 0 (no limit) or at least {least}"));
            }
        }
        self.clone()
    }
}
