//! The sealed part of a backup: the policy, the tunnel settings with the relay key, and the key files of each node.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_proto::key::MeshKey;
use causeway_rpc::policy::{LINKS_ITEM, POLICY_ITEM, SETUP_ITEM};
use causeway_rpc::wire::backup::{ExportRequest, Exported, Item, Restoration, Restored};
use causeway_rpc::wire::policy::Missing;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::keys::Keys;
use super::{KeyArgs, POLL_INTERVAL};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::Settings;

/// How long a node may take to restart with its restored keys.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sealed {
    kind: String,
    /// Empty for an item of the fleet.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    node: String,
    /// The sealed value, in base64.
    data: String,
}

impl Sealed {
    /// Whether this item is a node's configuration and list of members, which only `init --restore` reads.
    pub(super) fn is_setup(&self) -> bool {
        self.kind == SETUP_ITEM
    }
}

pub(super) fn decode(sealed: &[Sealed]) -> Result<Vec<Item>, String> {
    let decode = |Sealed { kind, node, data }: &Sealed| match BASE64.decode(data.as_bytes()) {
        Ok(sealed) => Ok(Item { kind: kind.clone(), node: node.clone(), sealed: sealed.into() }),
        Err(error) => Err(format!("the sealed {} is damaged: {error}", one_line(kind))),
    };
    sealed.iter().map(decode).collect()
}

#[derive(Default)]
pub(super) struct Export {
    pub(super) sealed: Vec<Sealed>,
    /// Descriptions of what could not be exported.
    pub(super) left_out: Vec<String>,
    /// The mesh keys, if they were requested.
    pub(super) keys: Option<Keys>,
    /// The file with the key that seals the items on a node without a mesh key. Otherwise empty.
    pub(super) key_file: String,
}

/// Fetches the sealed items from the fleet. For a node that does not answer, its items are copied from the `earlier` backup.
pub(super) async fn export(operator: &Operator, earlier: &[Sealed], with_keys: bool) -> Result<Export, Failure> {
    let request = ExportRequest { with_setups: true, with_keys };
    let Exported { items, missing, key_file, mesh_keys } = operator.backup_client()?.export(request).await?.into_inner();
    let mut sealed: Vec<_> =
        items.into_iter().map(|Item { kind, node, sealed }| Sealed { kind, node, data: BASE64.encode(&sealed) }).collect();
    let mut left_out = Vec::new();
    for Missing { node, why } in missing {
        let is_lacking =
            |old: &&Sealed| old.node == node && !sealed.iter().any(|new| (&new.node, &new.kind) == (&node, &old.kind));
        let kept: Vec<Sealed> = earlier.iter().filter(is_lacking).cloned().collect();
        let what = if node.is_empty() { why } else { format!("the keys of node `{node}`: {why}") };
        left_out.push(if kept.is_empty() { what } else { format!("{what} (copied from the earlier backup)") });
        sealed.extend(kept);
    }
    Ok(Export { sealed, left_out, keys: Keys::from_hex(mesh_keys.iter().map(String::as_str)), key_file })
}

/// The flags of `cluster restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Restore only the keys of this node.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Also restore the policy and invitations where the fleet has its own. Whatever the fleet has removed stays removed.
    #[arg(long, conflicts_with = "node")]
    pub(crate) overwrite: bool,
    /// Restore only the DERP map settings, the join and signing policies and the operator CA, which need no mesh key.
    #[arg(long, conflicts_with_all = ["node", "mesh_key_file", "passphrase_file", "overwrite"])]
    pub(crate) settings_only: bool,
}

/// The result of a restore, with a phrase that describes each item.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    pub(super) changed: Vec<String>,
    /// The items that were not restored, because the fleet has its own.
    pub(super) kept: Vec<String>,
    pub(super) failed: Vec<String>,
    /// How many of `failed` are nodes that did not answer.
    #[serde(skip)]
    pub(super) absent: usize,
}

/// The items to restore.
pub(super) struct Restorer<'a> {
    of_fleet: Vec<Item>,
    of_nodes: BTreeMap<String, Vec<Item>>,
    keys: &'a Keys,
    overwrite: bool,
}

impl<'a> Restorer<'a> {
    pub(super) fn new(sealed: &[Sealed], keys: &'a Keys, selection: &Selection) -> Result<Self, String> {
        let mut sealed = sealed.to_vec();
        if let Some(node) = &selection.node {
            sealed.retain(|item| item.node == *node && !item.is_setup());
            if sealed.is_empty() {
                return Err(format!("--node: the backup has no keys of node `{node}`"));
            }
        }
        let all = Self::overwriting(decode(&sealed)?, keys);
        Ok(Self { overwrite: selection.overwrite, ..all })
    }

    pub(super) fn overwriting(items: Vec<Item>, keys: &'a Keys) -> Self {
        let mut of_nodes: BTreeMap<String, Vec<Item>> = BTreeMap::new();
        for item in items.into_iter().filter(|item| item.kind != SETUP_ITEM) {
            of_nodes.entry(item.node.clone()).or_default().push(item);
        }
        Self { of_fleet: of_nodes.remove("").unwrap_or_default(), of_nodes, keys, overwrite: true }
    }

    /// Restores as much as it can. `is_same_fleet`: the backup is of this fleet, whose state is therefore newer.
    pub(super) async fn run(
        self,
        settings: &Settings,
        may_sign: bool,
        is_same_fleet: bool,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        let open =
            async || settings.open_for_replication().await.map(|operator| if may_sign { operator } else { operator.unsigned() });
        let restoration = |items: &[Item]| Restoration {
            items: items.to_vec(),
            mesh_key: self.keys.sealer_of(items).map(MeshKey::expose_hex).unwrap_or_default(),
        };
        for item in self.of_fleet.chunks(1) {
            let mut operator = open().await?;
            let (what, has_own) = if item[0].kind == POLICY_ITEM {
                ("the policy", operator.policy(false).await?.content.is_some())
            } else if item[0].kind == LINKS_ITEM {
                ("the unrevoked link tokens", is_same_fleet)
            } else if is_same_fleet {
                // Whatever the fleet lacks of its own backup has been revoked or turned off since.
                note("not restored, because the fleet's own are newer: the tunnel settings and invitations");
                continue;
            } else {
                (
                    "the tunnel settings, unrevoked invitations and relay key",
                    operator.tunnels(false).await.map(|tunnels| tunnels.enabled || !tunnels.invitations.is_empty())?,
                )
            };
            if has_own && !self.overwrite {
                outcome.kept.push(what.to_owned());
                continue;
            }
            match operator.restore(restoration(item)).await {
                Ok(Restored { kept_out: 0, .. }) => outcome.changed.push(what.to_owned()),
                Ok(Restored { kept_out, .. }) => {
                    outcome.changed.push(format!("{what}, whose deny lists keep out {kept_out} that the fleet has removed"));
                }
                Err(status) => outcome.failed.push(format!("{what}: {}", explain(&status))),
            }
        }
        for (node, items) in &self.of_nodes {
            let replaced = match open().await?.restore(restoration(items)).await {
                Ok(restored) if restored.replaced.is_empty() => continue,
                Ok(restored) => format!("the {} of node `{node}`", restored.replaced.join(" and ")),
                Err(status) if matches!(status.code(), Code::NotFound | Code::Unavailable) => {
                    let why = status.message();
                    outcome
                        .failed
                        .push(format!("the keys of node `{node}`: {why}. Once it runs, repeat this with --node {node}"));
                    outcome.absent += 1;
                    continue;
                }
                Err(status) => {
                    outcome.failed.push(format!("the keys of node `{node}`: {}", explain(&status)));
                    continue;
                }
            };
            // Wait for this node's restart before restoring the next. The node refuses the same request until it has restarted.
            let deadline = Instant::now() + RESTART_TIMEOUT;
            let is_back = async || {
                let mut operator = open().await.ok()?;
                operator.restore(restoration(items)).await.ok()?;
                operator.cluster_status().await.ok().filter(|status| status.quorum)
            };
            let returned = poll(POLL_INTERVAL, async || {
                Ok(if is_back().await.is_some() { Polled::Done(()) } else { Polled::pending_until(deadline, Err(())) })
            });
            if returned.await.is_err() {
                outcome.failed.push(format!("{replaced}, and any later node: it has not returned from its restart"));
                return Ok(());
            }
            outcome.changed.push(replaced);
        }
        Ok(())
    }
}

fn explain(status: &Status) -> String {
    let remedy = if status.code() == Code::DataLoss {
        "; pass the key of that time with --mesh-key-file (--passphrase-file if the backup includes it), or skip it with --settings-only"
    } else {
        ""
    };
    format!("{}{remedy}", status.message())
}
