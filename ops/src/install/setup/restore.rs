//! Implements `causeway init --restore`: rebuilds a lost server from a backup, as a new fleet with a single node.

mod config;
mod survivors;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::key::MeshKey;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::v1::NodeRecord;
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use super::change::listener::check_files;
use super::change::policy::update_admission;
use super::init::Admission;
use super::installation::Installation;
use super::options::{Options, require_policy};
use super::snapshot::Snapshot;
use super::verify::{Relay, Run, await_fleet, verify};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_file, write_atomically};
use crate::base::output::one_line;
use crate::base::quote;
use crate::client::api::Operator;
use crate::client::connection::{Settings, Target};
use crate::install::config::{Config, key};
use crate::operate::backup::unsealed::{Server, Unsealed};
use crate::operate::backup::{Backup, KeyArgs};
use crate::operate::policy::plan::apply_first;
use crate::operate::{mesh_key, tokens};

/// The prefix of the recorded command. The ID of the backup's fleet follows it.
const ORIGIN: &str = "causeway init --restore, from the fleet ";
/// An empty file in the data directory that marks an unfinished restore. Without it, a rerun restores nothing, because that would
/// undo later changes.
const UNFINISHED_FILE: &str = "restoring";

pub(crate) struct Request<'a> {
    pub(crate) file: &'a Path,
    pub(crate) key: &'a KeyArgs,
    /// The name of the backup's node to restore.
    pub(crate) name: Option<&'a str>,
    /// Options that override the backup, or that supply what it lacks.
    pub(crate) node: Options,
    pub(crate) admission: Option<Admission>,
    pub(crate) ignores_survivors: bool,
    pub(crate) wait: Duration,
    /// The settings with the operator's certificate, for a fleet that requires signed changes.
    pub(crate) settings: &'a Settings,
}

#[derive(Serialize)]
pub(crate) struct Restored {
    #[serde(flatten)]
    pub(crate) relay: Relay,
    pub(crate) entry: Entry,
    /// A new `causeway link` token for each network, unless the existing tokens are known to keep working.
    pub(crate) link_tokens: Vec<NewLink>,
    /// For each of the backup's other nodes, the commands that bring it back.
    pub(crate) other_nodes: Vec<String>,
}

/// The node's entry in the DERP map, compared with the one that clients hold.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entry {
    Same,
    Changed,
    /// The backup is of a release before 0.4.0.
    Unknown,
}

#[derive(Serialize)]
pub(crate) struct NewLink {
    pub(crate) network: String,
    pub(crate) token: String,
    /// The IDs of the network's restored tokens.
    pub(crate) replaces: Vec<String>,
}

impl Request<'_> {
    /// Whether an earlier run has finished. Fails if the machine has any other node.
    pub(crate) fn is_done(&self, backup: &Backup, installation: &Installation) -> Result<bool, Failure> {
        let Some(config) = &installation.existing else { return Ok(false) };
        let host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
        let name = config.get(key::NAME).unwrap_or_default();
        let is_same_node = (self.node.host.is_empty() || self.node.host == host) && self.name.is_none_or(|wanted| wanted == name);
        if is_same_node && installation.origin() == Some(origin(backup)) && installation.data_dir.exists() {
            return Ok(!unfinished_file(installation).exists());
        }
        Err(anyhow!(
            "this server already has the node {name}, at {host}. To restore the backup into its fleet, run `causeway cluster restore {} \
             --overwrite`. To rebuild the server instead, {}",
            quote::path(self.file),
            installation.removal()
        )
        .into())
    }

    /// Starts the restored node unless it runs, and checks it.
    pub(crate) async fn verify(&self, installation: &mut Installation) -> Result<Relay, Failure> {
        let mut operator = installation.start().await?;
        await_fleet(&mut operator, |_| true).await?;
        verify(&mut operator, Run::Unchanged, self.wait).await
    }
}

/// One node of an unsealed backup.
pub(crate) struct Rebuild<'a> {
    request: &'a Request<'a>,
    origin: String,
    backup: Unsealed,
    /// Empty if the backup names no node.
    name: String,
    server: Server,
}

impl<'a> Rebuild<'a> {
    pub(crate) fn new(request: &'a Request<'a>, backup: Backup) -> Result<Self, Failure> {
        let origin = origin(&backup);
        let backup = Unsealed::new(backup, request.file, request.key)?;
        let name = choose_node(request, &backup)?;
        let server = backup.servers.get(&name).cloned().unwrap_or_default();
        Ok(Self { request, origin, backup, name, server })
    }

    /// Runs every check, and returns the node's configuration with its text.
    pub(crate) async fn configure(&self, installation: &mut Installation) -> Result<(Config, String), Failure> {
        let Request { file, node, admission, .. } = self.request;
        if let Some(config) = &installation.existing {
            return Ok((config.clone(), config.to_string()));
        }
        if let Some(admission) = admission {
            admission.policy()?;
        }
        let mut config = config::rebuild(&self.name, &self.server, node).await?;
        check_files(&self.server.config.parse().unwrap_or_default(), &config, installation)?;
        if self.backup.has_policy() || admission.is_some() {
            require_policy(&mut config);
        } else if self.server.config.is_empty() || config.get(key::ADMISSION_REQUIRE_POLICY) == Some(true) {
            return Err(Failure::Usage(format!(
                "{} does not say who is admitted: add --headscale URL, --tailscale or --open",
                file.display()
            )));
        }
        if !self.request.ignores_survivors {
            survivors::check(&self.backup, &self.name, &config, file).await?;
        }
        let [key_file, _] = installation.key_files();
        installation.has_own_key = mesh_key::read(&key_file).is_ok_and(|key| self.backup.keys.0.contains(&key));
        match installation.render(config.clone(), &node.set, &self.origin) {
            Err(Failure::Usage(why)) => Err(Failure::Usage(format!(
                "{why}\nA backup lacks the files that a configuration names: copy them to this server, or change a field with --set."
            ))),
            text => Ok((config, text?)),
        }
    }

    /// Installs the node, and restores the machine unless it passes its checks. Continues after a run that was killed.
    pub(crate) async fn install(
        &self,
        config: &str,
        installation: &mut Installation,
        stop: &CancellationToken,
    ) -> Result<Restored, Failure> {
        if installation.existing.is_some() {
            let resume = async { self.complete(installation.start().await?, installation).await };
            return stop.run_until_cancelled(resume).await.unwrap_or_else(|| Err(anyhow!("interrupted").into()));
        }
        let mut keys: Vec<String> = self.backup.keys.0.iter().map(MeshKey::expose_hex).collect();
        if keys.is_empty() {
            keys.push(MeshKey::generate().expose_hex());
        }
        let plan = installation.plan_new_member(config, &keys);
        let snapshot = Snapshot::take(installation).await?;
        let install = async {
            make_private_dir(&installation.data_dir)?;
            write_atomically(&unfinished_file(installation), "", 0o644)?;
            self.complete(installation.install(&plan).await?, installation).await
        };
        let restored = stop.run_until_cancelled(install).await;
        snapshot.settle(installation, restored).await
    }

    async fn complete(&self, mut operator: Operator, installation: &Installation) -> Result<Restored, Failure> {
        let settings = Settings { target: Ok(Target::Socket(installation.host.socket.clone())), ..self.request.settings.clone() };
        await_fleet(&mut operator, |_| true).await?;
        let started = operator.node_status().await?.node.unwrap_or_default();
        let keeps_pin = self.server.pinned_host == started.relay.map(|relay| relay.host_name);
        self.backup.restore(&started.name, keeps_pin, &settings).await?;

        // Reconnect, because the node has restarted to load its restored keys.
        let mut operator = settings.open().await?;
        if let Some(admission) = &self.request.admission {
            let current = operator.policy(false).await?;
            if current.number == 0 {
                apply_first(&mut operator, admission.policy()?).await?;
            } else {
                update_admission(&mut operator, current, admission).await?;
            }
        }
        let relay = verify(&mut operator, Run::NewOrChanged, self.request.wait).await?;
        // Restore these last, so that `causeway link` cannot publish a provisional certificate pin, or a node that is then rolled
        // back.
        self.backup.restore_link_tokens(&settings).await?;
        let entry = match &self.server.record {
            Some(old) if is_same_entry(old.clone(), operator.node_status().await?.node.unwrap_or_default()) => Entry::Same,
            None if keeps_pin || self.server.pinned_host.is_none() => Entry::Unknown,
            _ => Entry::Changed,
        };
        // Create no tokens in a container, because its output goes to a log.
        let link_tokens =
            if entry == Entry::Changed && !installation.is_in_volume { new_links(&mut operator).await? } else { Vec::new() };
        remove_file(&unfinished_file(installation))?;
        let others = self.backup.servers.iter().filter(|(name, _)| **name != self.name);
        let other_nodes = others.map(|(name, server)| survivors::rejoining(name, server, self.request.file)).collect();
        Ok(Restored { relay, entry, link_tokens, other_nodes })
    }
}

fn origin(backup: &Backup) -> String {
    format!("{ORIGIN}{}", one_line(&backup.fleet_id))
}

fn unfinished_file(installation: &Installation) -> PathBuf {
    installation.data_dir.join(UNFINISHED_FILE)
}

/// The node that `--node` names, the only one, or the one at HOST.
fn choose_node(request: &Request<'_>, backup: &Unsealed) -> Result<String, Failure> {
    let servers = &backup.servers;
    // A backup before 0.4.0 names only the nodes that have keys in it.
    let is_complete = servers.values().any(|server| server.record.is_some());
    let mut at_host = servers.iter().filter(|(_, server)| server.host() == Some(&request.node.host));
    let problem = match (request.name, at_host.next(), at_host.next()) {
        (Some(name), ..) if servers.contains_key(name) || !is_complete => return Ok(name.to_owned()),
        (Some(name), ..) => format!("has no node `{name}`"),
        (None, ..) if servers.len() <= 1 => return Ok(servers.keys().next().cloned().unwrap_or_default()),
        (None, Some((name, _)), None) => return Ok(name.clone()),
        (None, ..) => "has several nodes".to_owned(),
    };
    let names: Vec<&str> = servers.keys().map(String::as_str).collect();
    Err(Failure::Usage(one_line(&format!("{} {problem}: pass --node with one of {}", request.file.display(), names.join(", ")))))
}

fn is_same_entry(old: NodeRecord, new: NodeRecord) -> bool {
    let [old, new] = [old, new].map(|record| {
        let relay = record.relay.unwrap_or_default();
        let region_id = record.region.map(|region| region.id);
        (region_id, relay.host_name, relay.ipv4, relay.ipv6, relay.derp_port, relay.stun_port, relay.cert_name)
    });
    old == new
}

/// Creates a new token for each network's `causeway link`, which knows only the addresses in its old token and in its last map.
async fn new_links(operator: &mut Operator) -> Result<Vec<NewLink>, Failure> {
    let old = operator.tokens().await?.tokens;
    let mut networks: BTreeSet<&str> =
        old.iter().map(|token| token.network.as_str()).filter(|network| !network.is_empty()).collect();
    if networks.is_empty() {
        networks.insert(DEFAULT_NETWORK);
    }
    let mut links = Vec::new();
    for network in networks {
        let token = match tokens::create_link(operator, network).await {
            // The policy no longer has that network.
            Err(Failure::NotFound(_) | Failure::Usage(_)) => continue,
            created => created?.token,
        };
        let replaces = old.iter().filter(|token| token.network == network).map(|token| token.id.clone()).collect();
        links.push(NewLink { network: network.to_owned(), token, replaces });
    }
    Ok(links)
}
