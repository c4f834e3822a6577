//! `causeway status`: whether clients can connect, where, and what to do.

use std::path::Path;
use std::time::Duration;

use causeway_proto::checks::{Code, Subject};
use causeway_proto::text::printable;
use causeway_rpc::health::Server;
use causeway_rpc::v1::{Accepting, NodeSummary};
use causeway_rpc::wire::monitor::{GetFleetRequest, MapLink, Note};
use serde::Serialize;
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, one_line};
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::{DEFAULT_SOCKET, Settings};
use crate::client::names::node_id_text;
use crate::install::machine::is_managed_by_terraform;
use crate::observe::advice::{NO_LINK, RESTRICT_ADMISSION};
use crate::observe::health::causes::{self, Cause};
use crate::observe::health::links::{fail_without_relay, failover_notes, latest_changes};
use crate::observe::health::relays::{Relay, displacement_notes, relay};
use crate::observe::health::{State, Summary};

/// How long after a node's start to wait for its first health checks.
const START_TIME: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

const SELF_TESTED: &str =
    "\nNo machine is connected, and the relay's test of itself cannot see a firewall in front of its server.";
const TERRAFORM: &str = "Terraform manages this server: add, replace and remove servers with `terraform apply`";
#[cfg(target_os = "linux")]
const CONTAINER: &str = "this node runs in a container, so edit its `command` in place of causewayd.toml (as in --set advertise.ipv4=ADDRESS, \
    or --dynamic-dns for an address that changes), and run `docker compose up -d`";

#[derive(Serialize)]
struct View {
    /// Whether the exit code is 0.
    ok: bool,
    /// Some node admits every client.
    open: bool,
    /// Connected DERP clients, each counted once.
    machines: u64,
    relays: Vec<Relay>,
    links: Vec<MapLink>,
    findings: Vec<Cause>,
    notes: Vec<Note>,
    /// The current step of an unfinished `init` or `join` on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished: Option<String>,
}

/// Connects to the node. If no node runs on this machine, the error says what to do instead.
pub(super) async fn open(settings: &Settings) -> Result<Operator, Failure> {
    settings.open().await.map_err(|failure| match (failure, local_setup(settings).0) {
        (Failure::Unreachable(_), Some(step)) => {
            Failure::Unreachable(format!("setup has not finished, and the node does not run yet: {}", printable(&step)))
        }
        (Failure::Unreachable(why), None) => Failure::Unreachable(format!(
            "{why}. From another machine, add --ssh root@HOST. On the server, see `systemctl status causeway` or the \
             container's log; one that is in no fleet needs {}",
            if uses_terraform(settings) { "`terraform apply`" } else { "`causeway init` or `causeway join`" }
        )),
        (other, _) => other,
    })
}

pub(super) async fn run(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = open(settings).await?;
    let mut health = settled_health(&mut operator).await?;
    let fleet =
        operator.monitor()?.get_fleet(GetFleetRequest::default()).await.map(tonic::Response::into_inner).unwrap_or_default();
    let stats = |summary: &NodeSummary| {
        let id = node_id_text(summary.node.as_ref()?.node_id);
        fleet.nodes.iter().find(|node| node.id == id)?.stats.as_ref()
    };
    let relays: Vec<Relay> = health.cluster.nodes.iter().filter_map(|node| relay(node, stats(node))).collect();
    let accepts_clients = relays.iter().any(|relay| relay.accepts_clients);
    if accepts_clients {
        fail_without_relay(&mut health.findings);
    }
    let (unfinished, installer) = local_setup(settings);
    if unfinished.is_some() {
        // A missing policy is expected during setup, because `init` has yet to apply it.
        health.findings.retain(|finding| finding.code() != Some(Code::PolicyMissing));
    }
    let view = View {
        ok: unfinished.is_none() && health.state != State::Failing && accepts_clients && !is_cut_off(&health),
        open: fleet.nodes.iter().flat_map(|node| &node.stats).any(|stats| stats.open),
        findings: causes::of(&health.findings),
        notes: fleet.notes.into_iter().chain(lease_notes(&health)).collect(),
        machines: health.cluster.clients,
        relays,
        links: health.map_links,
        unfinished,
    };
    output.one(&view, || view.text(installer))?;
    #[cfg(target_os = "linux")]
    if let Some(why) = settings.socket().and_then(crate::install::setup::container::failed_edit) {
        crate::base::output::note(&format!(
            "warning: the container's edited command has failed, and its next start tries again: {why}"
        ));
    }
    if view.ok { Ok(()) } else { Err(Failure::Other { code: 1, text: String::new() }) }
}

/// Says which nodes are about to restart. No finding does while they serve.
fn lease_notes(health: &Summary) -> impl Iterator<Item = Note> {
    health.cluster.nodes.iter().filter(|summary| summary.accepting() >= Accepting::Unverified).filter_map(|summary| {
        let node = summary.node.as_ref()?;
        let lease = health.cluster.leases.iter().find(|lease| lease.node_id == node.node_id && lease.reason().is_rollout())?;
        Some(Note { code: "upgrade".to_owned(), message: format!("`{}` serves during its upgrade ({})", node.name, lease.why) })
    })
}

/// Whether Terraform manages the connected node. This can be detected only for the node at this machine's default socket.
fn uses_terraform(settings: &Settings) -> bool {
    settings.socket() == Some(Path::new(DEFAULT_SOCKET)) && is_managed_by_terraform()
}

/// Returns the current step of an unfinished setup on this machine, and a note on how to change the node if Terraform or a
/// container manages it.
fn local_setup(settings: &Settings) -> (Option<String>, Option<&'static str>) {
    let terraform = uses_terraform(settings).then_some(TERRAFORM);
    #[cfg(target_os = "linux")]
    if let Some(socket) = settings.socket() {
        use crate::install::setup::{container, progress};
        let step = progress::unfinished(socket).or_else(|| container::failed_setup(socket));
        return (step, terraform.or(container::has_command(socket).then_some(CONTAINER)));
    }
    (None, terraform)
}

/// Whether some network's clients have no relay of the fleet.
fn is_cut_off(health: &Summary) -> bool {
    health.map_links.iter().any(|link| link.no_working_entry)
}

/// Fetches the fleet's health. If the node has just started, as after an upgrade, waits briefly for failures to clear.
async fn settled_health(operator: &mut Operator) -> Result<Summary, Failure> {
    let uptime = Duration::from_millis(operator.node_status().await?.uptime_ms);
    let deadline = Instant::now() + START_TIME.saturating_sub(uptime);
    poll(RETRY_PAUSE, async || {
        let health = Summary::of_node(operator).await?;
        let is_settled = health.state != State::Failing && !is_cut_off(&health);
        Ok(if is_settled { Polled::Done(health) } else { Polled::pending_until(deadline, Ok(health)) })
    })
    .await
}

impl View {
    fn headline(&self) -> String {
        if let Some(step) = &self.unfinished {
            return format!("Setup has not finished.\n\nfailure: {}", printable(step));
        }
        let (working, unverified): (Vec<&Relay>, Vec<&Relay>) = self
            .relays
            .iter()
            .filter(|relay| relay.accepting != Accepting::No)
            .partition(|relay| relay.accepting == Accepting::Yes);
        let mut cut_off: Vec<String> =
            self.links.iter().filter(|link| link.no_working_entry).map(|link| one_line(&link.network)).collect();
        cut_off.dedup();
        let mut headline = match (working.len(), unverified.len(), self.relays.len()) {
            (0, 0, _) => return "New clients cannot connect.".to_owned(),
            (working, unverified, all) if !cut_off.is_empty() => format!(
                "{} of {all} relays are in service, but the clients of network `{}` have none of them in their map.",
                working + unverified,
                cut_off.join("`, `")
            ),
            (0, ..) => "No check has shown yet that clients can connect.".to_owned(),
            (working, 0, all) => format!("Clients can connect to {working} of {all} relays."),
            (working, unverified, all) => {
                format!("Clients can connect to {working} of {all} relays; {unverified} could not be verified.")
            }
        };
        for (subject, sentence) in [
            (Subject::Admission, " A network's admission is failing."),
            (Subject::MeshLink, " A connection between relays is down."),
        ] {
            if self.findings.iter().any(|cause| cause.is_failure_of(subject)) {
                headline += sentence;
            }
        }
        if self.open {
            headline += &format!(" Everybody is admitted; {RESTRICT_ADMISSION}");
        }
        if working.len() == 1 && self.relays.len() == 1 && self.machines == 0 {
            headline += SELF_TESTED;
        }
        headline
    }

    fn text(&self, installer: Option<&str>) -> String {
        let mut table = Table::new(["REGION", "NODE", "ADDRESS", "STATE", "CLIENTS", "ACCEPTING"]);
        for relay in &self.relays {
            let accepting = if relay.accepting == Accepting::Unverified { Accepting::Unknown } else { relay.accepting };
            let clients = if relay.clients_unknown { "unknown".to_owned() } else { relay.clients.to_string() };
            table.row([&relay.region, &relay.node, &relay.address, &relay.state, &clients, &accepting.word()].map(String::clone));
        }
        let links = if self.links.is_empty() { String::new() } else { format!("\n{}", self.link_table()) };
        let is_counted_twice = self.relays.iter().map(|relay| relay.clients).sum::<u64>() > self.machines;
        let remark = if is_counted_twice { " A machine is a client of each relay that it uses." } else { "" };
        let machines = match self.machines {
            0 => String::new(),
            1 => format!("\n1 machine is connected.{remark}\n"),
            machines => format!("\n{machines} machines are connected.{remark}\n"),
        };
        let findings: String = self.findings.iter().map(Cause::text).collect();
        let mut notes = displacement_notes(&self.relays) + &failover_notes(&self.links, self.relays.len());
        if self.links.is_empty() && self.relays.len() > 1 {
            notes += &format!("\nnote: {NO_LINK}\n");
        }
        // Nodes do not know how they were installed, so their advice assumes `init` and `join`.
        if let Some(installer) =
            installer.filter(|installer| !findings.is_empty() || (*installer == TERRAFORM && !notes.is_empty()))
        {
            notes += &format!("\nnote: {installer}\n");
        }
        notes.extend(self.notes.iter().map(|note| format!("\nnote: {}\n", one_line(&note.message))));
        format!("{}\n\n{table}{machines}{links}{}{findings}{notes}", self.headline(), latest_changes(&self.links))
    }

    fn link_table(&self) -> Table {
        let mut table = Table::new(["NETWORK", "CONTROL SERVER", "ADDRESS", "LINK", "SERVED MAP", "FAILOVER"]);
        for link in &self.links {
            let failover = match (link.server(), link.failover) {
                (Server::Unknown, _) => "unknown",
                (_, true) => "yes",
                (_, false) => "no",
            };
            let server = link.server.replace('_', " ");
            table.row([&link.network, &server, &link.address, &link.state, &link.served, failover].map(str::to_owned));
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_on_a_managed_server_points_to_terraform() {
        let mut view = View {
            ok: true,
            open: false,
            machines: 0,
            relays: Vec::new(),
            links: Vec::new(),
            findings: Vec::new(),
            notes: Vec::new(),
            unfinished: None,
        };
        assert!(!view.text(Some(TERRAFORM)).contains("terraform apply"));
        view.links.push(MapLink { no_failover_because: "there is one server".to_owned(), ..MapLink::default() });
        assert!(view.text(Some(TERRAFORM)).contains("terraform apply"));
        assert!(!view.text(None).contains("terraform apply"));
    }
}
