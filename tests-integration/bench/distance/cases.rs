//! The links and transfers that are measured.

use causeway_tests_integration::wire::Variation;

/// What lies between the hosts and their relay, and what the hosts do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) name: &'static str,
    /// Round trips between each host and its relay.
    pub(super) round_trip_ms: [u32; 2],
    /// Frames of a million that are lost.
    pub(super) loss_ppm: u32,
    /// The bandwidth from and to each host; 0: no limit.
    pub(super) mbit: [u32; 2],
    pub(super) variation: Variation,
    pub(super) flows: u32,
    /// Congestion control of the flows, and of the hosts' own connections to the relay.
    pub(super) congestion: [&'static str; 2],
    /// How long the transfer is measured.
    pub(super) seconds: u32,
    pub(super) condition: Option<Condition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The sender's `tailscaled` stops for 5 to 20 ms, four times a second.
    Stalls,
    /// It has a core to itself.
    OwnCore,
    /// A CUBIC flow outside the tunnel shares the sender's uplink.
    OtherFlow,
    /// The relay is behind HAProxy in TCP mode, on the same host.
    Proxy,
    /// The node has spent its egress budget.
    SpentBudget,
    /// The transfer uses IPv6 inside the tunnel.
    Ipv6,
    /// A second transfer runs in the opposite direction.
    BothWays,
    /// Requests and their replies take the place of the transfer.
    Replies,
}

impl Case {
    pub(super) fn has(&self, condition: Condition) -> bool {
        self.condition == Some(condition)
    }

    /// How many runs can share two cores, because the link limits their CPU time.
    pub(super) fn runs_at_once(&self) -> usize {
        let loss_ppm = if self.congestion[1] == "cubic" { self.loss_ppm } else { 0 };
        match (self.mbit[0].min(self.mbit[1]), loss_ppm) {
            (1..10, _) | (_, 10_000..) => 6,
            (10..=20, _) | (_, 1_000..) => 2,
            _ => 1,
        }
    }
}

const PLAIN: Case = Case {
    name: "",
    round_trip_ms: [50; 2],
    loss_ppm: 0,
    mbit: [0; 2],
    variation: Variation { percent: 0, period_ms: 0 },
    flows: 1,
    congestion: ["cubic"; 2],
    seconds: 12,
    condition: None,
};

const UNEVEN: Case = Case { variation: Variation { percent: 80, period_ms: 100 }, seconds: 60, ..PLAIN };

/// The transfers that are measured by default.
pub(super) const TABLE: &[Case] = &[
    Case { name: "2 ms", round_trip_ms: [2; 2], seconds: 6, ..PLAIN },
    Case { name: "6 ms", round_trip_ms: [6; 2], seconds: 6, ..PLAIN },
    Case { name: "16 ms", round_trip_ms: [16; 2], seconds: 6, ..PLAIN },
    Case { name: "50 ms", ..PLAIN },
    Case { name: "50 ms, IPv6", condition: Some(Condition::Ipv6), ..PLAIN },
    Case { name: "50 ms, behind a proxy", condition: Some(Condition::Proxy), ..PLAIN },
    Case { name: "50 ms, BBR inside", congestion: ["bbr", "cubic"], ..PLAIN },
    Case { name: "50 ms, BBR inside, 60 s", congestion: ["bbr", "cubic"], seconds: 60, ..PLAIN },
    Case { name: "10 ms, BBR", round_trip_ms: [10; 2], congestion: ["bbr"; 2], seconds: 6, ..PLAIN },
    Case { name: "50 ms, 1 % loss, BBR", loss_ppm: 10_000, congestion: ["bbr"; 2], ..PLAIN },
    Case { name: "50 ms, 1 % loss", loss_ppm: 10_000, seconds: 60, ..PLAIN },
    Case { name: "50 ms, 0.1 % loss", loss_ppm: 1_000, ..PLAIN },
    Case { name: "50 ms, 6 up, another flow", mbit: [6, 50], seconds: 60, condition: Some(Condition::OtherFlow), ..PLAIN },
    Case { name: "50 ms, 5 up, 50 down", mbit: [5, 50], ..PLAIN },
    Case { name: "50 ms, 5 up, 8 flows", mbit: [5, 50], flows: 8, ..PLAIN },
    Case { name: "50 ms, 100 up, 20 down", mbit: [100, 20], ..PLAIN },
    Case { name: "50 ms, 20 Mbit/s, 4 flows", mbit: [20; 2], flows: 4, ..PLAIN },
    Case { name: "50 ms, 1 up", mbit: [1, 50], seconds: 30, ..PLAIN },
    Case { name: "50 ms, 5 up, uneven", mbit: [5, 50], ..UNEVEN },
];

const ASKING: Case = Case { condition: Some(Condition::Replies), ..PLAIN };

/// The group `replies`.
pub(super) const REPLY_TABLE: &[Case] = &[
    Case { name: "replies, 1 ms", round_trip_ms: [1; 2], ..ASKING },
    Case { name: "replies, 5 ms", round_trip_ms: [5; 2], ..ASKING },
    Case { name: "replies, 10 ms", round_trip_ms: [10; 2], ..ASKING },
    Case { name: "replies, 25 ms", round_trip_ms: [25; 2], ..ASKING },
    Case { name: "replies, 100 ms", round_trip_ms: [100; 2], ..ASKING },
];

/// Measured only when named.
pub(super) const OTHERS: &[Case] = &[
    Case { name: "0 ms", round_trip_ms: [0; 2], ..PLAIN },
    Case { name: "5 ms", round_trip_ms: [5; 2], ..PLAIN },
    Case { name: "10 ms", round_trip_ms: [10; 2], ..PLAIN },
    Case { name: "20 ms", round_trip_ms: [20; 2], ..PLAIN },
    Case { name: "50 ms, own core", condition: Some(Condition::OwnCore), ..PLAIN },
    Case { name: "50 ms, stalls", condition: Some(Condition::Stalls), ..PLAIN },
    Case { name: "50 ms, both ways", condition: Some(Condition::BothWays), ..PLAIN },
    Case { name: "100 ms", round_trip_ms: [100; 2], ..PLAIN },
    Case { name: "200 ms", round_trip_ms: [200; 2], ..PLAIN },
    Case { name: "20 + 60 ms", round_trip_ms: [20, 60], ..PLAIN },
    Case { name: "50 ms, 4 flows", flows: 4, ..PLAIN },
    Case { name: "50 ms, 20 Mbit/s", mbit: [20; 2], ..PLAIN },
    Case { name: "50 ms, 5 down, uneven", mbit: [50, 5], ..UNEVEN },
    Case { name: "50 ms, 5 up, fading", mbit: [5, 50], variation: Variation { percent: 60, period_ms: 1_000 }, ..UNEVEN },
    Case { name: "50 ms, 100 Mbit/s", mbit: [100; 2], ..PLAIN },
    Case { name: "50 ms, 0.1 % loss, BBR", loss_ppm: 1_000, congestion: ["bbr"; 2], ..PLAIN },
    Case {
        name: "spent budget",
        round_trip_ms: [16; 2],
        flows: 3,
        seconds: 30,
        condition: Some(Condition::SpentBudget),
        ..PLAIN
    },
];
