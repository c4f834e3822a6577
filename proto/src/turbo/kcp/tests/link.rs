//! A simulated link between two ends, which loses, duplicates and delays packets according to a seed. The clock jumps
//! from event to event.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::turbo::kcp::{Config, Kcp};

/// Conversation of all tests.
pub(super) const CONVERSATION: u32 = 0x1122_3344;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// This many milliseconds after the start of all tests.
pub(super) fn at(ms: u64) -> Instant {
    *START + Duration::from_millis(ms)
}

/// One end of the link, with its application.
pub(super) trait End {
    fn input(&mut self, now: u64, packet: &[u8]);
    /// Lets the application read and write what it can, and returns the packets to send.
    fn act(&mut self, now: u64) -> Vec<Vec<u8>>;
    fn wakes_at(&self, now: u64) -> Option<u64>;
}

/// Our end.
pub(super) struct Ours {
    pub(super) kcp: Kcp,
    /// Bytes that the application has still to send.
    pub(super) outbox: Vec<u8>,
    /// Bytes that the application has received.
    pub(super) inbox: Vec<u8>,
    pub(super) reads: bool,
}

impl Ours {
    pub(super) fn new(config: Config, outbox: Vec<u8>) -> Self {
        Self::of(Kcp::new(CONVERSATION, config, at(0)), outbox)
    }

    pub(super) const fn of(kcp: Kcp, outbox: Vec<u8>) -> Self {
        Self { kcp, outbox, inbox: Vec::new(), reads: true }
    }
}

impl End for Ours {
    fn input(&mut self, now: u64, packet: &[u8]) {
        self.kcp.input(at(now), packet).expect("a packet as it was sent");
    }

    fn act(&mut self, now: u64) -> Vec<Vec<u8>> {
        if self.reads {
            self.inbox.extend_from_slice(&self.kcp.recv());
        }
        let sent = self.kcp.send(&self.outbox);
        self.outbox.drain(..sent);
        transmit(&mut self.kcp, now)
    }

    fn wakes_at(&self, _: u64) -> Option<u64> {
        self.kcp.poll_timeout().map(|instant| instant.duration_since(at(0)).as_millis() as u64)
    }
}

/// All packets that are to be sent now.
pub(super) fn transmit(kcp: &mut Kcp, now: u64) -> Vec<Vec<u8>> {
    let mut packets = Vec::new();
    let mut packet = BytesMut::new();
    while kcp.poll_transmit(at(now), &mut packet) {
        assert!(packet.len() <= usize::from(kcp.config.mtu));
        packets.push(packet.split().to_vec());
    }
    assert!(packet.is_empty());
    packets
}

/// The simulated link between two ends.
pub(super) struct Link {
    pub(super) now: u64,
    /// Shares of the packets, in percent.
    pub(super) loss: u32,
    doubled: u32,
    /// The delay in milliseconds. Packets are reordered if it varies.
    delay: Range<u64>,
    /// How many were lost.
    pub(super) lost: u64,
    rng: StdRng,
    /// The packets in flight with their destination end, by arrival time and order of sending.
    under_way: BTreeMap<(u64, u64), (usize, Vec<u8>)>,
    count: u64,
}

impl Link {
    /// Loses nothing, and keeps the order.
    pub(super) fn good() -> Self {
        Self::new(0, 0, 0, 5..6)
    }

    pub(super) fn new(seed: u64, loss: u32, doubled: u32, delay: Range<u64>) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self { now: 0, loss, doubled, delay, lost: 0, rng, under_way: BTreeMap::new(), count: 0 }
    }

    /// Drops all packets in flight.
    pub(super) fn cut(&mut self) {
        self.lost += self.under_way.len() as u64;
        self.under_way.clear();
    }

    fn carry(&mut self, to: usize, packet: &[u8]) {
        for _ in 0..1 + u32::from(self.rng.random_range(0..100) < self.doubled) {
            if self.rng.random_range(0..100) < self.loss {
                self.lost += 1;
                continue;
            }
            let arrival = self.now + self.rng.random_range(self.delay.clone());
            self.under_way.insert((arrival, self.count), (to, packet.to_vec()));
            self.count += 1;
        }
    }

    /// Lets both ends act, and goes to the next event; `false` if there will be none.
    pub(super) fn step<'a>(&mut self, a: &'a mut dyn End, b: &'a mut dyn End) -> bool {
        let mut ends = [a, b];
        for (from, end) in ends.iter_mut().enumerate() {
            for packet in end.act(self.now) {
                self.carry(1 - from, &packet);
            }
        }
        let arrival = self.under_way.keys().next().map(|(arrival, _)| *arrival);
        let wakes = ends.iter().filter_map(|end| end.wakes_at(self.now));
        let Some(next) = wakes.chain(arrival).min() else {
            return false;
        };
        self.now = self.now.max(next);
        while let Some(entry) = self.under_way.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (to, packet) = entry.remove();
            ends[to].input(self.now, &packet);
        }
        true
    }
}
