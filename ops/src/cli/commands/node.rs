//! `causeway node` and `causeway region`.

use std::collections::BTreeMap;

use causeway_proto::id::NodeId;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, count, milliseconds, note, yes_no};
use crate::base::reported::Reported;
use crate::base::{prompt, quote};
use crate::cli::args::{NodeCommand, RegionCommand};
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::client::names::{Names, node_id_text};
use crate::operate::dependents;
use crate::operate::leave::{self, DrainArgs, LeaveArgs};

/// A node as lists show it.
#[derive(Debug, Serialize)]
pub(super) struct NodeView {
    name: String,
    node_id: String,
    region: String,
    region_id: u64,
    mesh_addr: String,
    host_name: String,
    ipv4: String,
    ipv6: String,
    derp_port: u32,
    stun_port: i32,
    derp_public_key: String,
    version: String,
    voter_eligible: bool,
    raft_role: String,
    epoch: u64,
    heard: bool,
    fenced: bool,
    claims: u64,
    /// 0 if the node has not advertised a level.
    pub(super) feature_level: u32,
    verdict: String,
    proofs: Vec<String>,
}

impl NodeView {
    pub(super) fn new(summary: v1::NodeSummary) -> Self {
        let record = summary.node.unwrap_or_default();
        let region = record.region.unwrap_or_default();
        let relay = record.relay.unwrap_or_default();
        Self {
            name: record.name,
            node_id: node_id_text(record.node_id),
            region: region.code,
            region_id: region.id,
            mesh_addr: record.mesh_addr,
            host_name: relay.host_name,
            ipv4: relay.ipv4,
            ipv6: relay.ipv6,
            derp_port: relay.derp_port,
            stun_port: relay.stun_port,
            derp_public_key: data_encoding::HEXLOWER.encode(&relay.derp_public_key),
            version: record.version,
            voter_eligible: record.voter_eligible,
            raft_role: v1::RaftRole::told(summary.role, &summary.raft_role),
            epoch: summary.epoch,
            heard: summary.heard,
            fenced: summary.fenced,
            claims: summary.claims,
            feature_level: summary.feature_level,
            verdict: v1::Verdict::told(summary.verdict, ""),
            proofs: summary.proofs.iter().map(|proof| v1::Proof::told(*proof, "")).collect(),
        }
    }

    fn text(&self) -> String {
        let mut properties = Table::properties();
        properties
            .property("name", &*self.name)
            .property("id", &*self.node_id)
            .property("region", format!("{} ({})", self.region, self.region_id))
            .property("verdict", &*self.verdict)
            .property("proofs", self.proofs.join(", "))
            .property("Raft", &*self.raft_role)
            .property("reachable", yes_no(self.heard))
            .property("fenced", yes_no(self.fenced))
            .property("epoch", self.epoch.to_string())
            .property("claims", count(self.claims))
            .property("mesh", &*self.mesh_addr)
            .property("DERP", format!("{} port {}", self.address(), self.derp_port))
            .property("DERP key", &*self.derp_public_key)
            .property("version", &*self.version)
            .property(
                "feature level",
                if self.feature_level == 0 { "unknown".to_owned() } else { self.feature_level.to_string() },
            );
        properties.to_string()
    }

    fn address(&self) -> String {
        let parts = [&self.host_name, &self.ipv4, &self.ipv6];
        parts.into_iter().filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join(" ")
    }
}

/// The feature levels that nodes support, each with its nodes: `2 is supported by a-1, a-2; 1 is supported by b-1`.
pub(super) fn known_levels(nodes: &[NodeView]) -> String {
    let mut by_level: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        by_level.entry(node.feature_level).or_default().push(&node.name);
    }
    let of = |(level, names): (&u32, &Vec<&str>)| match (level, by_level.len()) {
        (0, _) => format!("unknown for {}", names.join(", ")),
        (level, 1) => format!("every node supports {level}"),
        (level, _) => format!("{level} is supported by {}", names.join(", ")),
    };
    by_level.iter().rev().map(of).collect::<Vec<_>>().join("; ")
}

pub(super) fn node_table(nodes: &[NodeView]) -> Table {
    let header = ["NODE", "ID", "REGION", "RAFT", "REACHABLE", "TIMED OUT", "CLAIMS", "MESH", "VERSION", "VERDICT"];
    Table::of(header, nodes, |node| {
        [
            node.name.clone(),
            node.node_id.clone(),
            format!("{} ({})", node.region, node.region_id),
            node.raft_role.replace("learner", "non-voter"),
            yes_no(node.heard),
            yes_no(node.fenced),
            count(node.claims),
            node.mesh_addr.clone(),
            node.version.clone(),
            node.verdict.clone(),
        ]
    })
}

/// The connected node, as it describes itself.
#[derive(Serialize)]
struct OwnView {
    #[serde(flatten)]
    node: NodeView,
    boot_id: String,
    fleet_id: String,
    pid: u32,
    uptime_ms: u64,
    ready: bool,
    not_ready_because: Vec<String>,
    clients: u64,
    clients_home: u64,
    /// The address of each listener, by listener name.
    listeners: BTreeMap<String, String>,
    peers: Vec<PeerView>,
}

#[derive(Serialize)]
struct PeerView {
    name: String,
    node_id: String,
    watch_live: bool,
    link_up: bool,
    last_heard_ms: u64,
    known_seq: u64,
    last_error: String,
}

impl OwnView {
    fn new(status: v1::NodeStatus, summary: Option<v1::NodeSummary>) -> Self {
        let summary = summary.unwrap_or(v1::NodeSummary { heard: true, epoch: status.epoch, ..Default::default() });
        let peer = |peer: v1::PeerStatus| PeerView {
            name: peer.name,
            node_id: node_id_text(peer.node_id),
            watch_live: peer.watch_live,
            link_up: peer.link_up,
            last_heard_ms: peer.last_heard_ms,
            known_seq: peer.known_seq,
            last_error: peer.last_error,
        };
        Self {
            node: NodeView::new(v1::NodeSummary { node: status.node, ..summary }),
            boot_id: status.boot_id,
            fleet_id: status.fleet_id,
            pid: status.pid,
            uptime_ms: status.uptime_ms,
            ready: status.ready,
            not_ready_because: status.not_ready_because,
            clients: status.clients,
            clients_home: status.clients_home,
            listeners: status.listeners.unwrap_or_default().with_names().by_name,
            peers: status.peers.into_iter().map(peer).collect(),
        }
    }

    fn text(&self) -> String {
        let mut properties = Table::properties();
        properties
            .property("ready", yes_no(self.ready))
            .property("process", format!("{}, up {}", self.pid, milliseconds(self.uptime_ms)))
            .property("fleet", &*self.fleet_id)
            .property("clients", format!("{} ({} use this node as their home)", count(self.clients), count(self.clients_home)));
        for why in &self.not_ready_because {
            properties.property("not ready", &**why);
        }
        let listeners = Table::of(["LISTENER", "ADDRESS"], &self.listeners, |(name, address)| [name.clone(), address.clone()]);
        let peers = Table::of(["PEER", "WATCH", "LINK", "LAST SEEN", "SEQUENCE", "LAST ERROR"], &self.peers, |peer| {
            [
                peer.name.clone(),
                if peer.watch_live { "live" } else { "silent" }.to_owned(),
                if peer.link_up { "up" } else { "down" }.to_owned(),
                last_seen(peer.last_heard_ms),
                peer.known_seq.to_string(),
                link_error(&peer.last_error),
            ]
        });
        format!("{}{properties}\n{listeners}\n{peers}", self.node.text())
    }
}

/// Nodes report `u64::MAX` for a peer that they have had no message from.
fn last_seen(ms: u64) -> String {
    if ms == u64::MAX { "not since startup".to_owned() } else { format!("{} ago", milliseconds(ms)) }
}

/// Explains the TLS alert with which a peer refuses an evicted node.
fn link_error(error: &str) -> String {
    if Reported::by_mesh_link(error) == Reported::Evicted {
        "the peer has evicted this node, which can rejoin only as a new node".to_owned()
    } else {
        error.to_owned()
    }
}

#[derive(Serialize)]
struct Left {
    name: String,
    /// Whether the node had already left.
    already: bool,
    how: leave::Left,
}

#[derive(Serialize)]
struct Evicted {
    name: String,
    node_id: String,
}

/// The result of reloading a node's configuration.
#[derive(Serialize)]
struct ReloadView {
    name: String,
    node_id: String,
    /// The fields whose new values were applied.
    changed: Vec<String>,
    /// The changed fields that have no effect, because the fleet's policy sets them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    overridden: Vec<String>,
    /// Why the configuration was rejected.
    problems: Vec<ProblemView>,
    file: String,
    /// The fingerprints of the current and the next mesh key. Empty if there is no such key.
    mesh_key: String,
    next_mesh_key: String,
}

#[derive(Serialize)]
struct ProblemView {
    field: String,
    message: String,
}

impl ReloadView {
    fn new(outcome: v1::ReloadOutcome, names: &Names) -> Self {
        let problem = |problem: v1::ConfigurationProblem| ProblemView { field: problem.field, message: problem.message };
        Self {
            name: names.of(outcome.node_id),
            node_id: node_id_text(outcome.node_id),
            changed: outcome.changed,
            overridden: outcome.overridden,
            problems: outcome.problems.into_iter().map(problem).collect(),
            file: outcome.file,
            mesh_key: outcome.mesh_key,
            next_mesh_key: outcome.next_mesh_key,
        }
    }

    fn text(&self) -> String {
        let name = &self.name;
        match (self.problems.as_slice(), self.changed.as_slice()) {
            ([], []) => format!("{name}: the configuration has not changed\n"),
            ([], changed) if changed.iter().any(|field| field == "mesh_key_file") => {
                let keys = [("mesh key", &self.mesh_key), ("next mesh key", &self.next_mesh_key)].into_iter();
                let keys: String =
                    keys.filter(|(_, key)| !key.is_empty()).map(|(label, key)| format!("{label}: {key}\n")).collect();
                format!(
                    "{name} reloaded {}\n{keys}`causeway cluster status` shows the progress of the mesh key rotation\n",
                    changed.join(", ")
                )
            }
            ([], changed) => format!("{name} reloaded {}\n", changed.join(", ")),
            (problems, _) => {
                let lines = problems.iter().map(|problem| match problem.field.as_str() {
                    "" => format!("{}: {}\n", self.file, problem.message),
                    field => format!("{}: {field}: {}\n", self.file, problem.message),
                });
                format!("{}{name} reloaded nothing and keeps its current configuration\n", lines.collect::<String>())
            }
        }
    }
}

/// Runs `causeway node leave`, which must also handle the case that no node answers.
pub(crate) async fn leave(
    node: String,
    how: DrainArgs,
    machine: &LeaveArgs,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if machine.successor {
        leave::check_successor_may_join(&node, settings).await?;
    }
    #[cfg(target_os = "linux")]
    let how = crate::install::setup::departure::leave(&node, how, machine, settings).await?;
    #[cfg(not(target_os = "linux"))]
    let how = leave::leave(&node, how, machine, settings).await?;
    let left = Left { name: node, already: matches!(how, leave::Left::Already | leave::Left::NoFleet), how };
    Ok(output.one(&left, || format!("{} {how}", left.name))?)
}

/// Runs `causeway node ...`.
pub(crate) async fn run(command: NodeCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = settings.open().await?;
    let names = Names::fetch(&mut operator).await?;
    match command {
        NodeCommand::Ls => {
            let nodes: Vec<NodeView> = names.0.into_iter().map(NodeView::new).collect();
            Ok(output.list(&nodes, node_table)?)
        }
        NodeCommand::Get { node: Some(node) } => {
            let view = NodeView::new(names.find(&node)?.clone());
            Ok(output.one(&view, || view.text())?)
        }
        NodeCommand::Reload { node } => {
            let request = v1::ReloadConfigurationRequest { node: node.unwrap_or_default() };
            let view = ReloadView::new(operator.reload_configuration(request).await?.into_inner(), &names);
            output.one(&view, || view.text())?;
            match (view.problems.as_slice(), view.overridden.join(", ")) {
                ([], fields) if fields.is_empty() => Ok(()),
                ([], fields) => Err(Failure::Other {
                    code: 4,
                    text: format!(
                        "the change of {fields} has no effect, because the fleet's policy overrides it: use `causeway policy apply`"
                    ),
                }),
                _ => Err(Failure::Failed(anyhow::anyhow!("{} rejected the new configuration", view.name))),
            }
        }
        NodeCommand::Drain { node, how } => {
            let record = record_of(&node, &names, &mut operator).await?;
            let status = leave::drain(&mut operator, &record, Reason::Maintenance(&how.why), &how).await?;
            leave::warn_if_alone(&record, &names);
            print_drain(&record.name, &status, output)
        }
        NodeCommand::Undrain { node } => {
            let record = record_of(&node, &names, &mut operator).await?;
            print_drain(&record.name, operator.undrain(NodeId(record.node_id)).await?.get_ref(), output)
        }
        NodeCommand::Evict { node, even_if_alive, lose_quorum } => {
            // A voter that `raft recover` has removed is listed only while it runs, but can always be evicted by name.
            let summary = match names.find(&node) {
                Err(Failure::NotFound(_)) => &v1::NodeSummary::default(),
                listed => listed?,
            };
            let name = summary.node.as_ref().map_or(&node, |record| &record.name).clone();
            let must_ask = !even_if_alive && prompt::is_interactive();
            let is_last = !even_if_alive && has_no_substitute(summary, &names.0);
            if is_last && summary.heard {
                note(&format!("clients cannot use any of the nodes that would take over from {name}"));
            }
            if !even_if_alive
                && summary.heard
                && let Some(record) = &summary.node
                && dependents::warn_before_eviction(&mut operator, record).await
                && !must_ask
            {
                return Err(anyhow::anyhow!("{name} was not evicted, because its clients need it; --force cuts them off").into());
            }
            if must_ask && summary.heard {
                confirm_eviction(&name).await?;
            }
            // On a terminal, evict a running node only if the operator was asked to confirm that above. Without a prompt, as in a
            // script, refuse only if clients depend on the node.
            let even_if_alive = if must_ask { summary.heard } else { !is_last };
            // Send the name as it was typed, because the leader is best placed to resolve it.
            let asked = v1::EvictNodeRequest { node, even_if_alive, lose_quorum, ..Default::default() };
            let evicted = Evicted { name, node_id: node_id_text(operator.evict_node(asked).await?.get_ref().node_id) };
            Ok(output.one(&evicted, || format!("{} ({}) is evicted\n", evicted.name, evicted.node_id))?)
        }
        NodeCommand::Get { node: None } => {
            let status = operator.node_status().await?;
            let own_id = status.node.as_ref().map(|record| record.node_id);
            let is_own = |summary: &v1::NodeSummary| summary.node.as_ref().map(|record| record.node_id) == own_id;
            let view = OwnView::new(status, names.0.into_iter().find(is_own));
            Ok(output.one(&view, || view.text())?)
        }
    }
}

/// The node with this name or ID, or the connected node for `.`.
async fn record_of(node: &str, names: &Names, operator: &mut Operator) -> Result<v1::NodeRecord, Failure> {
    let record = if node == "." { operator.node_status().await?.node } else { names.find(node)?.node.clone() };
    Ok(record.unwrap_or_default())
}

/// Whether `node` may be serving clients that can use no other node: in its region or, if it is alone there, anywhere.
fn has_no_substitute(node: &v1::NodeSummary, all: &[v1::NodeSummary]) -> bool {
    let region = |node: &v1::NodeSummary| Some(node.node.as_ref()?.region.as_ref()?.id);
    let is_relay =
        |node: &v1::NodeSummary| node.node.as_ref().is_some_and(|node| node.relay.as_ref().is_none_or(|relay| !relay.stun_only));
    let (near, far): (Vec<_>, Vec<_>) =
        all.iter().filter(|other| *other != node && is_relay(other)).partition(|other| region(other) == region(node));
    let others = if near.is_empty() { far } else { near };
    let works = |node: &v1::NodeSummary| node.availability().works();
    // An unreachable node may still be running.
    is_relay(node) && (works(node) || !node.heard) && !others.is_empty() && !others.into_iter().any(works)
}

/// Asks on the terminal whether to evict a running node. Any answer but yes fails.
async fn confirm_eviction(name: &str) -> anyhow::Result<()> {
    note(&format!("{name} is running. Eviction disconnects its clients, and it can rejoin only as a new node."));
    anyhow::ensure!(
        prompt::confirm(&format!("Evict {name}?")).await?,
        "{name} was not evicted; `causeway node leave {}` drains it first",
        quote::operand(name)
    );
    Ok(())
}

#[derive(Serialize)]
struct RegionView {
    id: u64,
    code: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    latitude: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    longitude: Option<f64>,
    nodes: u32,
    nodes_heard: u32,
    claims: u64,
}

/// Runs `causeway region ...`.
pub(crate) async fn run_region(command: RegionCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let RegionCommand::Ls = command;
    let mut operator = settings.open().await?;
    let regions = operator.list_regions(v1::ListRegionsRequest {}).await?.into_inner().regions;
    let view = |summary: v1::RegionSummary| {
        let region = summary.region.unwrap_or_default();
        RegionView {
            id: region.id,
            code: region.code,
            name: region.name,
            latitude: region.latitude,
            longitude: region.longitude,
            nodes: summary.nodes,
            nodes_heard: summary.nodes_heard,
            claims: summary.claims,
        }
    };
    let regions: Vec<RegionView> = regions.into_iter().map(view).collect();
    Ok(output.list(&regions, |regions| {
        Table::of(["REGION", "ID", "NAME", "NODES", "REACHABLE", "CLAIMS"], regions, |region| {
            [
                region.code.clone(),
                region.id.to_string(),
                region.name.clone(),
                region.nodes.to_string(),
                region.nodes_heard.to_string(),
                count(region.claims),
            ]
        })
    })?)
}

/// The progress of a drain.
#[derive(Serialize)]
struct DrainView {
    name: String,
    node_id: String,
    /// `serving`, `draining` or `drained`.
    stage: String,
    clients: u64,
    /// Tunnel streams that were still open at the deadline.
    cut_streams: u64,
}

fn print_drain(name: &str, status: &v1::DrainStatus, output: &mut Output<'_>) -> Result<(), Failure> {
    let view = DrainView {
        name: name.to_owned(),
        node_id: node_id_text(status.node_id),
        stage: status.stage().as_str_name().trim_start_matches("DRAIN_STAGE_").to_ascii_lowercase(),
        clients: status.clients,
        cut_streams: status.cut_streams,
    };
    Ok(output.one(&view, || match status.stage() {
        v1::DrainStage::Drained => {
            format!("{name} is drained: stop it, or return it to service with `causeway node undrain {}`", quote::operand(name))
        }
        _ => format!("{name} accepts clients"),
    })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_was_never_seen_or_has_evicted_this_node_is_explained() {
        assert_eq!([last_seen(850), last_seen(u64::MAX)], ["850 ms ago", "not since startup"]);
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRevoked);
        assert!(link_error(&alert.to_string()).contains("has evicted this node"));
        assert_eq!(link_error("connection refused"), "connection refused");
    }
}
