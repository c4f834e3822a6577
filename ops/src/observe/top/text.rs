//! The text of a snapshot, for the screen and for plain output. All of it is escaped.

use causeway_rpc::health::NodeState;
use causeway_rpc::v1::Verdict;
use causeway_rpc::wire::monitor::{Client, Health, Node, TrafficSample};

use super::Snapshot;
use crate::base::output::{Table, byte_rate, count, microseconds, milliseconds, one_line, short_key};

/// Longer client names are cut, so that one of them cannot push the other columns off the screen.
const NAME_WIDTH_MAX: usize = 28;

/// A line, and the state or severity that decides its colour.
pub(super) struct Row<'a> {
    pub(super) text: String,
    pub(super) state: &'a str,
}

pub(super) fn plain(snapshot: &Snapshot) -> String {
    let health = snapshot.fleet.health.clone().unwrap_or_default();
    let lines = |rows: Vec<Row<'_>>| rows.into_iter().map(|row| row.text + "\n").collect::<String>();
    let summary = format!("{} (view of {}): {}\n", one_line(&health.state), one_line(&health.view_of), consensus(&health));
    let (nodes, clients) = (nodes(snapshot, usize::MAX), clients(snapshot, usize::MAX));
    [summary + &lines(findings(&health)), traffic(snapshot) + "\n", lines(nodes), lines(clients)].join("\n")
}

pub(super) fn consensus(health: &Health) -> String {
    if health.fleet_id.is_empty() {
        "not in a fleet".to_owned()
    } else if health.quorum {
        format!("leader {}, {} of {} voters may fail", one_line(&health.leader), health.voters_may_fail, health.voters)
    } else {
        "no quorum".to_owned()
    }
}

pub(super) fn findings(health: &Health) -> Vec<Row<'_>> {
    let rows = health.findings.iter().map(|finding| Row {
        text: one_line(&format!("{} {}: {}", finding.severity, finding.code, finding.message)),
        state: &finding.severity,
    });
    rows.collect()
}

/// The sum over the nodes that answered.
pub(super) fn traffic(snapshot: &Snapshot) -> String {
    let samples = || snapshot.fleet.nodes.iter().filter_map(|node| node.stats.as_ref()?.traffic.as_ref());
    let sum = |of: fn(&TrafficSample) -> f64| samples().map(of).sum::<f64>();
    format!(
        "{} clients, in {}, out {}, {} packets/s, {} drops/s",
        count(snapshot.fleet.clients.unwrap_or_else(|| samples().map(|sample| sample.clients).fold(0, u64::saturating_add))),
        byte_rate(sum(|sample| sample.in_bytes_per_second)),
        byte_rate(sum(|sample| sample.out_bytes_per_second)),
        rounded_up(sum(|sample| sample.packets_per_second)),
        rounded_up(sum(|sample| sample.drops_per_second)),
    )
}

/// A header, then the nodes; those that need attention first.
pub(super) fn nodes(snapshot: &Snapshot, width: usize) -> Vec<Row<'_>> {
    let mut nodes: Vec<&Node> = snapshot.fleet.nodes.iter().collect();
    nodes.sort_by_key(|node| (node.state() == NodeState::Up, Verdict::of_word(&node.verdict), node.stats.is_some()));
    let mut table = Table::new(["NODE", "STATE", "ROLE", "CLIENTS", "IN", "OUT", "DROPS/S", "LINKS", "UPTIME", "VERSION"]);
    for node in &nodes {
        let measured = node.stats.as_ref().map(|stats| {
            let traffic = stats.traffic.unwrap_or_default();
            [
                count(traffic.clients),
                byte_rate(traffic.in_bytes_per_second),
                byte_rate(traffic.out_bytes_per_second),
                rounded_up(traffic.drops_per_second),
                format!("{}/{}", stats.links.iter().filter(|link| link.up).count(), stats.links.len()),
                milliseconds(stats.uptime_ms),
            ]
        });
        let known = [&node.name, verdict(node), &node.role].map(one_line);
        table.push(known.into_iter().chain(measured.unwrap_or_default()).chain([one_line(&node.version)]));
    }
    rows(table, width, nodes.iter().map(|node| verdict(node)))
}

/// The node's health verdict, or else its state: `down` is more specific than `failing`.
fn verdict(node: &Node) -> &str {
    if node.verdict.is_empty() || node.state() == NodeState::Down { &node.state } else { &node.verdict }
}

/// A header, then the busiest clients.
pub(super) fn clients(snapshot: &Snapshot, width: usize) -> Vec<Row<'_>> {
    let header = ["CLIENT", "NODE", "SENT", "RECEIVED", "RTT", "QUEUE", "DROPS", "USER"];
    let table = Table::of(header, &snapshot.busiest.clients, |client| {
        [
            label(client),
            one_line(&client.node),
            byte_rate(client.sent_bytes_per_second),
            byte_rate(client.received_bytes_per_second),
            if client.rtt_us == 0 { String::new() } else { microseconds(client.rtt_us.into()) },
            microseconds(client.queue_delay_us.into()),
            count(client.drops_to.values().chain(client.drops_from.values()).copied().fold(0, u64::saturating_add)),
            one_line(&client.user),
        ]
    });
    let mut rows = rows(table, width, std::iter::repeat(""));
    let silent: Vec<&str> = snapshot.busiest.unanswered.iter().map(|unanswered| unanswered.node.as_str()).collect();
    if !silent.is_empty() {
        let text = one_line(&format!("(no answer from {})", silent.join(", ")));
        rows.insert(1, Row { text, state: "" });
    }
    rows
}

fn rows<'a>(mut table: Table, width: usize, states: impl Iterator<Item = &'a str>) -> Vec<Row<'a>> {
    table.fit(width);
    let states = std::iter::once("").chain(states);
    table.to_string().lines().zip(states).map(|(line, state)| Row { text: line.to_owned(), state }).collect()
}

fn label(client: &Client) -> String {
    let text = if client.name.is_empty() { short_key(&client.key) } else { one_line(&client.name) };
    if text.chars().count() <= NAME_WIDTH_MAX { text } else { text.chars().take(NAME_WIDTH_MAX - 1).chain(['…']).collect() }
}

/// Formats a rate, rounded up so that rare drops are not shown as none.
fn rounded_up(rate: f64) -> String {
    count(rate.ceil() as u64)
}
