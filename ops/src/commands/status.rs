//! `causeway status`: whether clients can connect, where, and what to do.

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_rpc::wire::monitor::GetFleetRequest;
use causeway_rpc::wire::v1::{NodeSummary, Verdict};
use serde::Serialize;

use crate::api::Operator;
use crate::connection::Settings;
use crate::failure::Failure;
use crate::output::{Output, Table, one_line};

#[derive(Serialize)]
struct Summary {
    /// Whether the exit code is 0.
    ok: bool,
    /// Some node admits every client.
    open: bool,
    relays: Vec<Relay>,
    findings: Vec<Finding>,
}

#[derive(Serialize)]
struct Relay {
    region: String,
    node: String,
    address: String,
    state: &'static str,
    accepts_clients: bool,
    clients: u64,
}

#[derive(Serialize)]
struct Finding {
    severity: String,
    code: String,
    message: String,
    remedy: String,
}

/// Connects to the node. The error has advice for a machine that runs none.
pub(super) async fn open(settings: &Settings) -> Result<Operator, Failure> {
    settings.open().await.map_err(|failure| match failure {
        Failure::Unreachable(why) => Failure::Unreachable(format!(
            "{why}. From another machine, add --ssh root@HOST. On the server, see `systemctl status causeway`; one that is in no \
             fleet needs `causeway init` or `causeway join`"
        )),
        other => other,
    })
}

pub(super) async fn run(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = open(settings).await?;
    let (status, health) = operator.cluster_health().await?;
    let fleet = operator.monitor()?.get_fleet(GetFleetRequest::default()).await.map(|fleet| fleet.into_inner().nodes);
    let relays: Vec<Relay> = status.nodes.iter().filter_map(relay).collect();
    let findings = health.findings.into_iter();
    let summary = Summary {
        ok: health.state != "failing" && relays.iter().any(|relay| relay.accepts_clients),
        open: fleet.iter().flatten().flat_map(|node| &node.stats).any(|stats| stats.open),
        findings: findings
            .map(|it| Finding { severity: it.severity, code: it.code, message: it.message, remedy: it.remedy })
            .collect(),
        relays,
    };
    output.one(&summary, || summary.text())?;
    if summary.ok { Ok(()) } else { Err(Failure::Other { code: 1, text: String::new() }) }
}

fn relay(summary: &NodeSummary) -> Option<Relay> {
    let node = summary.node.as_ref()?;
    let entry = node.relay.as_ref().filter(|entry| !entry.stun_only)?;
    let host = if entry.host_name.contains(':') { format!("[{}]", entry.host_name) } else { entry.host_name.clone() };
    Some(Relay {
        region: node.region.as_ref()?.code.clone(),
        node: node.name.clone(),
        address: if entry.derp_port == u32::from(DERP_PORT_DEFAULT) { host } else { format!("{host}:{}", entry.derp_port) },
        state: match summary.verdict() {
            Verdict::Maintenance => "maintenance",
            _ if !summary.heard => "unreachable",
            Verdict::Failing => "failing",
            Verdict::Verified => "verified",
            Verdict::Unverified | Verdict::Unspecified => "unverified",
        },
        accepts_clients: summary.heard && !summary.unusable && summary.verdict() != Verdict::Maintenance,
        clients: summary.claims,
    })
}

impl Summary {
    fn text(&self) -> String {
        let (unverified, working): (Vec<_>, Vec<_>) =
            self.relays.iter().filter(|relay| relay.accepts_clients).partition(|relay| relay.state == "unverified");
        let headline = match (working.len(), unverified.len(), self.relays.len()) {
            (0, 0, _) => "New clients cannot connect.".to_owned(),
            (0, ..) => "No check has shown yet that clients can connect.".to_owned(),
            (working, 0, all) => format!("Clients can connect to {working} of {all} relays."),
            (working, unverified, all) => {
                format!("Clients can connect to {working} of {all} relays; {unverified} could not be verified.")
            }
        };
        let mut table = Table::new(["REGION", "NODE", "ADDRESS", "STATE", "CLIENTS"]);
        for Relay { region, node, address, state, clients, .. } in &self.relays {
            table.row([region.clone(), node.clone(), address.clone(), (*state).to_owned(), clients.to_string()]);
        }
        let open = if self.open { " Everybody is admitted; `causeway policy apply` restricts that." } else { "" };
        let findings = self.findings.iter().map(|Finding { severity, message, remedy, .. }| {
            let has_remedy = message.contains(remedy) || message.contains("`causeway ");
            format!(
                "\n{severity}: {}\n{}",
                one_line(message),
                if has_remedy { String::new() } else { format!("  to do: {remedy}\n") }
            )
        });
        format!("{headline}{open}\n\n{table}{}", findings.collect::<String>())
    }
}
