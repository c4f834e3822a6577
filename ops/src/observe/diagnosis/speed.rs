//! Diagnoses why a client is slow, using only what its nodes have just measured.

use causeway_rpc::wire::monitor::{Client, Measurement, ReachedLimit, TcpMeasurement};

use super::answer::{Answer, Cause};
use crate::base::output::microseconds;

/// The RTT from which a client counts as far from its relay. Interactive programs notice this much delay.
const FAR_US: u32 = 100_000;
/// The delay above the lowest RTT that indicates a queue, because jitter does not explain it.
const QUEUE_US: u32 = 40_000;
/// The rate, in bytes per second, from which traffic can fill a slow network link. Keepalives and the node's pings stay below it.
const BUSY_RATE: f64 = 16_000.0;
/// From this rate on, half of [`QUEUE_US`] already indicates saturation, because BBR keeps the queue of a saturated link short.
const BULK_RATE: f64 = 250_000.0;

/// Loss is reported only if it affects at least this many segments, and also reaches one of the percentages below.
const LOST_SEGMENTS_MIN: u32 = 3;
const RETRANSMITTED_PERCENT: f64 = 1.0;
/// This threshold is higher than that for retransmissions, because all segments after a lost one are out of order until it is
/// retransmitted.
const OUT_OF_ORDER_PERCENT: f64 = 5.0;
/// Another client's connection counts as free of loss from this many segments on.
const CLEAN_SEGMENTS_MIN: u32 = 50;

pub(super) fn causes(connections: &[Client]) -> Vec<Answer> {
    let mut answers = Vec::new();
    for (index, client) in connections.iter().enumerate() {
        let Some(measured) = &client.measurement else { continue };
        let path = Path { client, measured, is_main: index == 0 };
        answers.extend(path.budget());
        answers.extend(measured.limits.iter().map(|limit| path.limit(limit)));
        // An idle connection to a peer's region slows nothing.
        if path.is_main || client.sent_bytes_per_second + client.received_bytes_per_second > 0.0 {
            answers.extend(path.impairments());
        }
    }
    answers
}

/// The answer for a connected client without [`causes`].
pub(super) fn no_cause(connections: &[Client]) -> Answer {
    if let Some(Client { node, .. }) = connections.iter().find(|client| client.measurement.is_none()) {
        return Answer::new(
            Cause::Unmeasured,
            &format!("It is connected, but its connection to {node} was not measured."),
            "Try again. Measuring needs a --timeout above 5 s.",
        );
    }
    let sees_loss = connections.iter().flat_map(|client| &client.measurement).all(|measured| measured.tcp.is_some());
    let caveat = if sees_loss { "" } else { " Loss cannot be seen on this connection, as is usual behind a proxy." };
    Answer::new(
        Cause::None,
        &format!("It is connected, and its relay sees nothing that slows it now.{caveat}"),
        "If a transfer is slow, check again while it runs, and check the machine at its other end.",
    )
}

fn bit_rate(bytes_per_second: f64) -> String {
    format!("{:.2} Mbit/s", bytes_per_second * 8.0 / 1e6)
}

/// Whether a transfer at this rate and with this delay saturates its link.
fn fills_line(rate: f64, delay_us: u32) -> bool {
    (rate >= BUSY_RATE && delay_us >= QUEUE_US) || (rate >= BULK_RATE && delay_us >= QUEUE_US / 2)
}

/// `affected` as a percentage of `segments`, if it reaches both thresholds.
fn significant(affected: u32, segments: u32, percent_min: f64) -> Option<f64> {
    let percent = f64::from(affected) * 100.0 / f64::from(segments.max(affected));
    (affected >= LOST_SEGMENTS_MIN && percent >= percent_min).then_some(percent)
}

/// The path between a client and one node.
struct Path<'a> {
    client: &'a Client,
    measured: &'a Measurement,
    /// Whether this is the path to the client's home region, if that is in this fleet.
    is_main: bool,
}

impl Path<'_> {
    fn budget(&self) -> Option<Answer> {
        self.measured.budget_spent.then(|| {
            Answer::new(
                Cause::Budget,
                &format!("{} has spent its monthly egress budget, and throttles all its clients.", self.client.node),
                "Raise `limits.egress_bytes_per_month`, or wait for the day that `causeway budget` shows.",
            )
        })
    }

    fn limit(&self, limit: &ReachedLimit) -> Answer {
        let Client { node, network, .. } = self.client;
        let who = if limit.of_network { format!("Its network `{network}`") } else { "It".to_owned() };
        let whose = if limit.of_network { "the network's " } else { "" };
        Answer::new(
            Cause::Limit,
            &format!("{who} has reached its rate limit of {} on {node}.", bit_rate(limit.bytes_per_second as f64)),
            &format!("Raise {whose}`{}` where it is set: in the policy, or in the node's configuration.", limit.key),
        )
    }

    fn impairments(&self) -> Vec<Answer> {
        if let Some(silent) = self.silent() {
            return vec![silent];
        }
        let loss = self.loss();
        // Loss slows TCP, so queues form at its ends although the link has spare capacity.
        let is_queue_explained = loss.is_some() && !self.has_queue_on_line();
        let full_line =
            if is_queue_explained { None } else { self.node_uplink().or_else(|| self.downlink()).or_else(|| self.uplink()) };
        let distance = self.distance(full_line.is_some());
        // What was measured comes before what is inferred.
        [loss, full_line, distance].into_iter().flatten().collect()
    }

    /// The rate towards the client. TCP acknowledgements are preferred as the measure, because the node writes to a large socket
    /// buffer in bursts.
    fn download_rate(&self) -> f64 {
        self.measured.tcp.map_or(self.client.received_bytes_per_second, |tcp| tcp.acknowledged_bytes_per_second)
    }

    fn is_busy(&self) -> bool {
        self.download_rate().max(self.client.sent_bytes_per_second) >= BUSY_RATE
    }

    /// Whether a rate limit or the budget throttles the client. That delays its pongs, which then say nothing about the path.
    fn is_limited(&self) -> bool {
        !self.measured.limits.is_empty() || self.measured.budget_spent
    }

    /// How much longer than the lowest RTT the pings take; 0 if unknown.
    fn delay_us(&self) -> u32 {
        match (self.measured.pings, self.measured.tcp) {
            // No ping was answered: the queue may be longer than the node waited, or the client may only send. Use TCP's RTT
            // instead.
            (Some(pings), Some(tcp)) if pings.answered == 0 => tcp.rtt_us.saturating_sub(tcp.lowest_rtt_us),
            (Some(pings), Some(tcp)) if !self.is_limited() => pings.median_us.saturating_sub(tcp.lowest_rtt_us),
            _ => 0,
        }
    }

    /// Whether there is a queue on the link itself. Unlike the pings, TCP's own RTT excludes the socket buffers.
    fn has_queue_on_line(&self) -> bool {
        self.measured.tcp.is_some_and(|tcp| tcp.rtt_us.saturating_sub(tcp.lowest_rtt_us) >= QUEUE_US)
    }

    fn silent(&self) -> Option<Answer> {
        let is_silent = self.measured.pings?.answered == 0
            && self.client.sent_bytes_per_second <= 0.0
            && !self.is_busy()
            && !self.is_limited();
        is_silent.then(|| {
            Answer::new(
                Cause::Silent,
                &format!("It has a connection to {}, but did not answer within 2 s.", self.client.node),
                "Check that the machine is awake and online. If it is, its line may be overloaded or drop large packets: run `causeway doctor` in its network.",
            )
        })
    }

    fn loss(&self) -> Option<Answer> {
        let tcp = self.measured.tcp?;
        let evidence = if let Some(percent) = significant(tcp.retransmitted, tcp.segments_to, RETRANSMITTED_PERCENT) {
            format!("{percent:.0} % of the packets to it had to be sent again")
        } else {
            let percent = significant(tcp.out_of_order, tcp.segments_from, OUT_OF_ORDER_PERCENT)?;
            format!("{percent:.0} % of the packets from it arrived after a gap")
        };
        let (node, others) = (&self.client.node, &self.measured.others_tcp);
        let has_loss = |tcp: &TcpMeasurement| tcp.retransmitted + tcp.out_of_order > 0;
        if 2 * others.iter().filter(|tcp| has_loss(tcp)).count() > others.len() {
            return Some(Answer::new(
                Cause::NodeLoss,
                &format!(
                    "The network of {node} probably loses packets: {evidence}, and clients at other addresses have loss too."
                ),
                "Check the server's line, and look for other traffic that fills it.",
            ));
        }
        let is_clean = |tcp: &TcpMeasurement| !has_loss(tcp) && tcp.segments_to >= CLEAN_SEGMENTS_MIN;
        let next_step = if others.iter().any(is_clean) {
            "Another client of that relay has none, so check its Wi-Fi or mobile signal, or try another network."
        } else {
            "No other client shows at which end the loss is. Run `causeway doctor` from another network, or try the machine in one."
        };
        let doubt = if self.is_busy() { "A full line loses packets too, so check again when it is idle. " } else { "" };
        Some(Answer::new(
            Cause::Loss,
            &format!("There is packet loss between it and {node}: {evidence}."),
            &format!("{doubt}{next_step}"),
        ))
    }

    fn node_uplink(&self) -> Option<Answer> {
        let shared_us = self.delay_us().min(*self.measured.others_delay_us.iter().min()?);
        (shared_us >= QUEUE_US && self.has_queue_on_line()).then(|| Answer::new(
            Cause::NodeUplink,
            &format!("The uplink of {} is full, or its path has become longer: this client and those measured at other addresses all wait at least {} longer than usual.", self.client.node, microseconds(shared_us.into())),
            "If `causeway top` or the server shows much traffic, limit it or add a node. Otherwise check the server's network.",
        ))
    }

    fn downlink(&self) -> Option<Answer> {
        let rate = self.download_rate();
        let is_downloading = rate > self.client.sent_bytes_per_second;
        let is_delayed = fills_line(rate, self.delay_us().max(self.client.queue_delay_us));
        if self.measured.queue_drops == 0 && !(is_downloading && is_delayed) {
            return None;
        }
        let node = &self.client.node;
        let (line, next_step) = if self.measured.others_delay_us.iter().all(|&delay_us| delay_us >= QUEUE_US / 4) {
            (
                format!("Its downlink or the uplink of {node}"),
                "Run `causeway doctor --speed` from another network: if that is faster, the limit is at the machine's end.",
            )
        } else {
            ("Its own downlink".to_owned(), "Pause its other downloads, or use a faster network.")
        };
        let message = format!("{line} is probably full: it receives {} from {node}, and further packets wait.", bit_rate(rate));
        Some(Answer::new(Cause::Downlink, &message, next_step))
    }

    fn uplink(&self) -> Option<Answer> {
        let rate = self.client.sent_bytes_per_second;
        let has_backlog = self.measured.backlog_drops > 0 || fills_line(rate, self.delay_us());
        (has_backlog && !self.is_limited()).then(|| {
            Answer::new(
                Cause::Uplink,
                &format!(
                    "Its own uplink is probably full: it sends {} to {}, and further packets wait.",
                    bit_rate(rate),
                    self.client.node
                ),
                "Pause or limit its uploads, or use a faster network.",
            )
        })
    }

    fn distance(&self, has_full_line: bool) -> Option<Answer> {
        let pings = self.measured.pings.filter(|pings| pings.answered > 0);
        let tcp = self.measured.tcp;
        let rtt_us = match (pings, tcp) {
            (Some(pings), Some(tcp)) if !has_full_line => pings.fastest_us.min(tcp.rtt_us),
            (_, Some(tcp)) => tcp.lowest_rtt_us,
            (Some(pings), None) if !has_full_line && !self.is_limited() => pings.fastest_us,
            (_, None) => return None,
        };
        // The distance to a substitute says nothing about the region that the client has chosen.
        if rtt_us < FAR_US || self.client.displacement.is_some() {
            return None;
        }
        let may_be_queue = tcp.map_or_else(|| self.is_busy(), |tcp| rtt_us.saturating_sub(tcp.lowest_rtt_us) >= QUEUE_US);
        let doubt = if may_be_queue { ", or its line is full" } else { "" };
        let message = format!(
            "It is far from its relay {}{doubt}: a round trip takes {} or more.",
            self.client.node,
            microseconds(rtt_us.into())
        );
        let next_step = if self.is_main {
            "`tailscale netcheck` on the machine shows its distance to each region. If none is near, add one with `causeway join`."
        } else {
            "It uses this relay to reach a machine whose home is there. Only a direct connection between them avoids that."
        };
        Some(Answer::new(Cause::Distance, &message, next_step))
    }
}
