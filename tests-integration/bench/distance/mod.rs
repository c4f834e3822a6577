//! Distance: one TCP transfer between two hosts that reach each other over a relay only, as inside a VPN, with a long way between each host and
//! its relay. The relays are a node of ours, two of ours with a link between, one of an earlier release a stock derper and a Tailscale peer relay; and the way to them
//! is measured by itself.
//!
//! Every host is a network namespace, and the way to it a wire with delay, bandwidth and losses. The hosts run `tailscaled`.

mod bulk;
mod queues;
mod site;

use std::path::Path;

use anyhow::ensure;
use causeway_tests_integration::programs::Programs;

use super::statistics::median;
pub(crate) use bulk::run as bulk;
use site::{Figures, Relay, Site};

/// What lies between the hosts and their relay, and what the hosts do.
#[derive(Clone, Copy, Debug)]
struct Case {
    name: &'static str,
    /// Round trips between each host and its relay.
    round_trip_ms: [u32; 2],
    /// Frames of a million that are lost.
    loss_ppm: u32,
    /// The bandwidth from and to each host; 0: no limit.
    mbit: [u32; 2],
    flows: u32,
    /// Congestion control of the flows, and of the hosts' own connections to the relay.
    congestion: [&'static str; 2],
    /// Whether the sender's `tailscaled` stops for 5 to 20 ms, four times a second.
    stalls: bool,
    /// Whether it has a core to itself.
    own_core: bool,
}

const PLAIN: Case = Case {
    name: "",
    round_trip_ms: [50; 2],
    loss_ppm: 0,
    mbit: [0; 2],
    flows: 1,
    congestion: ["cubic"; 2],
    stalls: false,
    own_core: false,
};

const CASES: [Case; 20] = [
    Case { name: "0 ms", round_trip_ms: [0; 2], ..PLAIN },
    Case { name: "2 ms", round_trip_ms: [2; 2], ..PLAIN },
    Case { name: "5 ms", round_trip_ms: [5; 2], ..PLAIN },
    Case { name: "20 ms", round_trip_ms: [20; 2], ..PLAIN },
    Case { name: "50 ms", ..PLAIN },
    Case { name: "50 ms, own core", own_core: true, ..PLAIN },
    Case { name: "50 ms, stalls", stalls: true, ..PLAIN },
    Case { name: "100 ms", round_trip_ms: [100; 2], ..PLAIN },
    Case { name: "200 ms", round_trip_ms: [200; 2], ..PLAIN },
    Case { name: "20 + 60 ms", round_trip_ms: [20, 60], ..PLAIN },
    Case { name: "50 ms, 4 flows", flows: 4, ..PLAIN },
    Case { name: "50 ms, 0.1 % loss", loss_ppm: 1_000, ..PLAIN },
    Case { name: "50 ms, 1 % loss", loss_ppm: 10_000, ..PLAIN },
    Case { name: "50 ms, 20 Mbit/s", mbit: [20; 2], ..PLAIN },
    Case { name: "50 ms, 20 Mbit/s, 4 flows", mbit: [20; 2], flows: 4, ..PLAIN },
    Case { name: "50 ms, 5 up, 50 down", mbit: [5, 50], ..PLAIN },
    Case { name: "50 ms, 100 up, 20 down", mbit: [100, 20], ..PLAIN },
    Case { name: "50 ms, 100 Mbit/s", mbit: [100; 2], ..PLAIN },
    Case { name: "50 ms, BBR inside", congestion: ["bbr", "cubic"], ..PLAIN },
    Case { name: "50 ms, 0.1 % loss, BBR", loss_ppm: 1_000, congestion: ["bbr"; 2], ..PLAIN },
];

/// Measures the case called `only`, or all; with the `chosen` relays, or all.
pub(crate) fn run(derper: Option<&Path>, rounds: usize, only: Option<&str>, chosen: &[String]) -> anyhow::Result<()> {
    let mut relays = vec![Relay::Line, Relay::Node, Relay::Off, Relay::Link, Relay::Peer];
    relays.extend(Programs::released().map(Relay::Released));
    relays.extend(derper.map(Relay::Derper));
    let (cases, names) = (CASES.map(|case| case.name), relays.iter().map(Relay::name).collect::<Vec<_>>());
    ensure!(only.is_none_or(|only| cases.contains(&only)), "--case wants one of {cases:?}");
    ensure!(chosen.iter().all(|name| names.contains(&name.as_str())), "--relay wants one of {names:?}");
    relays.retain(|relay| chosen.is_empty() || chosen.iter().any(|name| name == relay.name()));
    let site = Site::new()?;
    println!("\ndistance: one transfer over a relay, round trips between each host and the relay, medians of {rounds}");
    println!(
        "  {:35} {:>7} {:>10} {:>11} {:>5} {:>21} {:>21} {:>11}   each run: Mbit/s, ping, packets that the sender dropped",
        "", "Mbit/s", "ping (ms)", "under load", "p95", "sender: kB, TCP RTT", "relay: kB, TCP RTT", "stolen (s)"
    );
    for case in CASES.iter().filter(|case| only.is_none_or(|only| case.name == only)) {
        let mut measured: Vec<Vec<Figures>> = relays.iter().map(|_| Vec::new()).collect();
        for round in 0..rounds {
            // There and back: whatever drifts hits all alike.
            let mut order: Vec<usize> = (0..relays.len()).collect();
            if round % 2 == 1 {
                order.reverse();
            }
            for index in order {
                measured[index].push(site.measure(case, &relays[index])?);
            }
        }
        for (relay, figures) in relays.iter().zip(&measured) {
            let middle = |field: fn(&Figures) -> f64| median(&mut figures.iter().map(field).collect::<Vec<_>>());
            println!(
                "  {:26} {:>8} {:>7.1} {:>10.0} {:>11.0} {:>5.0} {:>12.0} {:>8.0} {:>12.0} {:>8.0} {:>11.1}   {:.1?} {:.0?} {:.0?}",
                case.name,
                relay.name(),
                middle(|figures| figures.mbit),
                middle(|figures| figures.idle_ms),
                middle(|figures| figures.loaded_ms),
                middle(|figures| figures.loaded_p95_ms),
                middle(|figures| figures.queues[0].unsent_kb),
                middle(|figures| figures.queues[0].rtt_ms),
                middle(|figures| figures.queues[1].unsent_kb),
                middle(|figures| figures.queues[1].rtt_ms),
                middle(|figures| figures.stolen_s),
                figures.iter().map(|figures| figures.mbit).collect::<Vec<_>>(),
                figures.iter().map(|figures| figures.loaded_ms).collect::<Vec<_>>(),
                figures.iter().map(|figures| figures.sender_drops).collect::<Vec<_>>(),
            );
        }
    }
    Ok(())
}
