//! `causeway cluster`: forms a fleet, changes its settings and shows its status.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_proto::checks::Severity;
use causeway_proto::id::NodeId;
use causeway_proto::time::whole_ms;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::node::{NodeView, known_levels, node_table};
use crate::base::ca;
use crate::base::failure::Failure;
use crate::base::output::{News, Output, Table, count, milliseconds, note, yes_no};
use crate::cli::args::{Changes, ClusterCommand};
use crate::client::connection::{Settings, is_vacant};
use crate::client::names::{Names, node_id_text};
use crate::observe::health::{State, Summary};
use crate::operate::access::{change_access, joining};
use crate::operate::{backup, formation, members};

/// The polling interval of `cluster status --wait`.
const ASK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Serialize)]
struct Formed {
    fleet_id: String,
    already: bool,
    voters: Vec<String>,
}

#[derive(Serialize)]
struct FleetCa {
    pem: String,
}

#[derive(Serialize)]
struct Raised {
    feature_level: u32,
}

#[derive(Serialize)]
struct Access {
    join_policy: String,
    operator_ca_changed: bool,
    changes: Changes,
}

#[derive(Serialize)]
struct Voters {
    voters: Vec<String>,
}

/// A node's maintenance lease.
#[derive(Serialize)]
struct Lease {
    name: String,
    node_id: String,
    for_ms: u64,
    /// `maintenance`, `leave`, `replace` or `rollout`.
    kind: String,
    why: String,
}

impl Lease {
    fn new(lease: v1::Lease, names: &Names) -> Self {
        let since = UNIX_EPOCH + Duration::from_micros(lease.since_us);
        let lasts = SystemTime::now().duration_since(since).unwrap_or_default();
        Self {
            name: names.of(lease.node_id),
            node_id: node_id_text(lease.node_id),
            for_ms: whole_ms(lasts),
            kind: lease.kind().word(),
            why: lease.why,
        }
    }
}

#[derive(Serialize)]
struct Status {
    fleet_id: String,
    /// The node that answered.
    view_of: String,
    healthy: bool,
    problems: Vec<String>,
    warnings: Vec<String>,
    /// Unlike `healthy`, this distinguishes planned maintenance from a failure.
    state: State,
    /// The problems and warnings with their codes.
    findings: Vec<monitor::Finding>,
    leader: String,
    leader_id: String,
    term: u64,
    quorum: bool,
    voters: Vec<String>,
    /// The voter sets. During a change of voters there are two: the old set, then the new one.
    voter_sets: Vec<Vec<String>>,
    voters_unreachable: Vec<String>,
    /// How many more voters may fail before quorum is lost.
    failure_tolerance: usize,
    join_policy: String,
    changes: Changes,
    clients: u64,
    /// The number of claimed keys of each protocol other than DERP.
    held: BTreeMap<String, u64>,
    maintenance: Vec<Lease>,
    feature_level: u32,
    nodes: Vec<NodeView>,
}

impl Status {
    fn new(summary: Summary) -> Self {
        let healthy = summary.is_healthy();
        let status = summary.cluster;
        let failure_tolerance = status.failure_tolerance();
        let names = Names(status.nodes);
        Self {
            fleet_id: status.fleet_id,
            view_of: summary.view_of.unwrap_or_default(),
            failure_tolerance,
            state: summary.state,
            findings: summary.findings,
            healthy,
            problems: summary.problems,
            warnings: status.warnings,
            leader: names.of(status.leader),
            leader_id: node_id_text(status.leader),
            term: status.term,
            quorum: status.quorum,
            voters: status.voters.iter().map(|&id| names.of(id)).collect(),
            voter_sets: status.voter_sets.iter().map(|set| set.voters.iter().map(|&id| names.of(id)).collect()).collect(),
            voters_unreachable: status.voters_unreachable.iter().map(|&id| names.of(id)).collect(),
            join_policy: v1::JoinPolicy::told(status.joining, &status.join_policy),
            changes: changes(status.signed_changes),
            clients: status.clients,
            held: status.held,
            maintenance: status.leases.into_iter().map(|lease| Lease::new(lease, &names)).collect(),
            feature_level: status.feature_level,
            nodes: names.0.into_iter().map(NodeView::new).collect(),
        }
    }

    /// The problems and warnings, each with its label.
    fn finding_rows(&self) -> Vec<(&str, String)> {
        if self.findings.is_empty() {
            let problems = self.problems.iter().map(|problem| ("problem", problem.clone()));
            return problems.chain(self.warnings.iter().map(|warning| ("warning", warning.clone()))).collect();
        }
        let label = |severity| if severity == Severity::Failure.name() { "problem" } else { severity };
        self.findings.iter().map(|found| (label(&*found.severity), format!("{} [{}]", found.message, found.code))).collect()
    }

    fn text(&self) -> String {
        let quorum = match (self.quorum, self.failure_tolerance) {
            (false, _) => "no".to_owned(),
            (true, 0) => "yes, but no more voters may fail".to_owned(),
            (true, 1) => "yes, 1 more voter may fail".to_owned(),
            (true, voters) => format!("yes, {voters} more voters may fail"),
        };
        let can_raise = self.feature_level > 0 && self.nodes.iter().all(|node| node.feature_level > self.feature_level);
        let hint = if can_raise { "; `causeway cluster raise-level` enables the newer features" } else { "" };
        let mut properties = Table::properties();
        properties
            .property("fleet", if self.fleet_id.is_empty() { "none: this node is in no fleet" } else { &*self.fleet_id })
            .property("view of", &*self.view_of)
            .property(
                "healthy",
                if self.state == State::Maintenance { "in planned maintenance".to_owned() } else { yes_no(self.healthy) },
            )
            .property("leader", format!("{} (term {})", if self.leader.is_empty() { "none" } else { &*self.leader }, self.term))
            .property("quorum", quorum)
            .property("voters", self.voters.join(", "))
            .property("joining", &*self.join_policy)
            .property("clients", count(self.clients))
            .property("level", format!("{} ({}{hint})", self.feature_level, known_levels(&self.nodes)));
        if self.changes == Changes::Signed {
            properties.property("changes", "signed by operators only");
        }
        for (what, held) in &self.held {
            properties.property(what, count(*held));
        }
        for Lease { name, for_ms, why, .. } in &self.maintenance {
            properties.property("maintenance", format!("{name}, for {}: {why}", milliseconds(*for_ms)));
        }
        if !self.voters_unreachable.is_empty() {
            properties.property("unavailable", self.voters_unreachable.join(", "));
        }
        for (label, text) in self.finding_rows() {
            properties.property(label, text);
        }
        format!("{properties}\n{}", node_table(&self.nodes))
    }
}

/// Runs `causeway cluster ...`.
pub(crate) async fn run(command: ClusterCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init { voters, join, operator_ca, expect, feature_level } => {
            let request = v1::InitClusterRequest {
                voters,
                operator_ca_der: operators_ca(operator_ca)?,
                expected_nodes: expect,
                feature_level,
                // The node times out shortly before the call does, so that its reason reaches the client.
                wait_ms: whole_ms(settings.timeout.mul_f32(0.9)),
                ..joining(join)
            };
            let mut operator = settings.open().await?;
            let response = operator.init_cluster(request).await?.into_inner();
            let names = Names::fetch(&mut operator).await?;
            let voters = response.voters.iter().map(|&id| names.of(id)).collect();
            let formed = Formed { fleet_id: response.fleet_id, already: response.already, voters };
            output.one(&formed, || {
                let how = if formed.already { "existed already" } else { "is formed" };
                format!("fleet {} {how}, voters {}", formed.fleet_id, formed.voters.join(", "))
            })?;
            warn_of_one_voter(&formed.voters);
            Ok(())
        }
        ClusterCommand::Voters { voters } => {
            let mut operator = settings.open().await?;
            let names = Names::fetch(&mut operator).await?;
            let ids = voters.iter().map(|voter| names.id_of(voter).map(NodeId)).collect::<Result<BTreeSet<_>, _>>()?;
            members::set_voters(&mut operator, &ids).await?;
            let changed = Voters { voters: ids.iter().map(|id| names.of(id.0)).collect() };
            output.one(&changed, || format!("the voters are now {}", changed.voters.join(", ")))?;
            warn_of_one_voter(&changed.voters);
            Ok(())
        }
        ClusterCommand::Access { join, operator_ca, keep_operator_ca, changes: wanted } => {
            let ca_given = operator_ca.is_some();
            let request = v1::InitClusterRequest {
                operator_ca_der: operators_ca(operator_ca)?,
                keep_operator_ca,
                signed_changes: wanted.map(|changes| changes == Changes::Signed),
                ..joining(join)
            };
            let mut operator = settings.open().await?;
            if join.is_some() || ca_given || wanted.is_some() {
                change_access(&mut operator, request).await?;
            }
            let status = operator.cluster_status().await?;
            let join_policy = v1::JoinPolicy::told(status.joining, &status.join_policy);
            let access = Access { join_policy, operator_ca_changed: ca_given, changes: changes(status.signed_changes) };
            Ok(output.one(&access, || {
                let ca = match (ca_given, keep_operator_ca) {
                    (false, _) => "",
                    (true, false) => "; operators need certificates from the given CA",
                    (true, true) => "; operators need certificates from the given CA or the previous one",
                };
                let changes = if access.changes == Changes::Signed { "; changes need an operator's signature" } else { "" };
                let who = if members::is_closed(&status) {
                    "a new node needs a token"
                } else {
                    "any node that has the mesh key can join, without a token"
                };
                format!("joining is {}: {who}{ca}{changes}", access.join_policy)
            })?)
        }
        ClusterCommand::Backup { file, contents } => backup::save(&file, &contents, settings, output).await,
        ClusterCommand::Restore { file, selection } => backup::restore(&file, selection, settings, output).await,
        ClusterCommand::Status { wait } => status(wait, settings, output).await,
        ClusterCommand::RaiseLevel => {
            let response = settings.open().await?.raise_feature_level().await?;
            let raised = Raised { feature_level: response.get_ref().feature_level };
            Ok(output.one(&raised, || format!("the fleet uses feature level {}\n", raised.feature_level))?)
        }
        ClusterCommand::Webhook { url_file, remove, test } => super::webhook::run(url_file, remove, test, settings, output).await,
        ClusterCommand::Ca => {
            let ca = FleetCa { pem: formation::fleet_ca_pem(&mut settings.open().await?).await? };
            Ok(output.one(&ca, || ca.pem.clone())?)
        }
    }
}

/// Which changes a fleet accepts.
const fn changes(signed: bool) -> Changes {
    if signed { Changes::Signed } else { Changes::Any }
}

/// The certificate in `file` as DER, or empty if no file is given.
fn operators_ca(file: Option<PathBuf>) -> Result<bytes::Bytes, Failure> {
    let Some(file) = file else { return Ok(bytes::Bytes::new()) };
    let der = ca::read_certificate(&file).map_err(|error| Failure::Usage(format!("--operator-ca {error:#}")))?;
    Ok(bytes::Bytes::copy_from_slice(&der))
}

/// Warns about a single voter when it is chosen, because such a fleet looks healthy until that voter fails.
fn warn_of_one_voter(voters: &[String]) {
    if let [only] = voters {
        note(&format!(
            "`{only}` is the only voter: if it fails, membership, settings and the DERP map are frozen. Once three nodes have run \
             for a minute, all three vote"
        ));
    }
}

async fn status(wait: Option<Duration>, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let started = Instant::now();
    let time_left = || wait.unwrap_or_default().saturating_sub(started.elapsed());
    let operator = match (settings.open().await, settings.socket()) {
        (Err(Failure::Unreachable(_)), Some(socket)) if !time_left().is_zero() => {
            let mut news = News::default();
            while !time_left().is_zero() && is_vacant(socket).await {
                news.tell(format!("waiting for a node at {}", socket.display()));
                sleep(ASK_INTERVAL.min(time_left())).await;
            }
            settings.open().await?
        }
        (opened, _) => opened?,
    };
    let look = || async { Ok(Summary::of_node(&mut operator.clone()).await?) };
    let summary = Summary::poll(time_left(), ASK_INTERVAL, look).await?;
    let outcome = if wait.is_some() { summary.require_healthy() } else { Ok(()) };
    let status = Status::new(summary);
    output.one(&status, || status.text())?;
    outcome
}
