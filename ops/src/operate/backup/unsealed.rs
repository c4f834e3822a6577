//! A backup with its keys: what it says about the servers, and its restoration into a new fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use anyhow::anyhow;
use causeway_rpc::policy::{CERTIFICATE_ITEM, LINKS_ITEM, POLICY_ITEM, SETUP_ITEM, SETUP_VERSION};
use causeway_rpc::v1::NodeRecord;
use causeway_rpc::wire::backup::{Item, Setup};
use prost::Message;
use x509_parser::extensions::GeneralName;

use super::keys::Keys;
use super::sealed::{self, Outcome, Restorer};
use super::{Backup, KeyArgs, restore_settings};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::client::connection::Settings;

pub(crate) struct Unsealed {
    backup: Backup,
    items: Vec<Item>,
    /// Empty if nothing is sealed, and no key was given.
    pub(crate) keys: Keys,
    /// The servers, by the name of their node.
    pub(crate) servers: BTreeMap<String, Server>,
}

/// What the backup records about one server. A backup from a release before 0.4.0 has at most the host.
#[derive(Clone, Default)]
pub(crate) struct Server {
    pub(crate) record: Option<NodeRecord>,
    /// The node's configuration as TOML, or empty.
    pub(crate) config: String,
    /// The host that the node's self-signed certificate was issued for.
    pub(crate) pinned_host: Option<String>,
}

impl Server {
    pub(crate) fn host(&self) -> Option<&String> {
        let relay = self.record.as_ref().and_then(|record| record.relay.as_ref());
        relay.map(|relay| &relay.host_name).or(self.pinned_host.as_ref())
    }
}

impl Unsealed {
    /// Asks for the passphrase if it must. `file` is where `backup` comes from.
    pub(crate) fn new(backup: Backup, file: &Path, key: &KeyArgs) -> Result<Self, Failure> {
        let wrong = |why: &str| Failure::Usage(format!("{}: {why}", file.display()));
        let mut items = sealed::decode(&backup.sealed).map_err(|why| wrong(&why))?;
        backup.operator_ca().map_err(|why| wrong(&why))?;
        let keys = backup.keys(file, key)?;
        if !items.is_empty() && keys.sealer_of(&items).is_none() {
            let problem = if keys.0.is_empty() { "does not include the mesh key" } else { "was sealed with another key" };
            return Err(wrong(&format!(
                "{problem}: pass --mesh-key-file with a copy of the fleet's /etc/causeway/mesh.key of that time, or of a standalone \
                 node's standalone.key"
            )));
        }
        let mut servers: BTreeMap<String, Server> = BTreeMap::new();
        let mut unreadable = BTreeSet::new();
        for item in &items {
            let value = keys.unseal(item);
            if item.node.is_empty() {
                value.ok_or_else(|| wrong(&format!("the sealed {} is damaged: use another copy", one_line(&item.kind))))?;
                continue;
            }
            let server = servers.entry(item.node.clone()).or_default();
            match (value, item.kind.as_str()) {
                (None, _) => drop(unreadable.insert((item.node.clone(), item.kind.clone()))),
                (Some(value), CERTIFICATE_ITEM) => server.pinned_host = first_name(&value),
                (Some(value), SETUP_ITEM) => {
                    let Ok(Setup { version: SETUP_VERSION, config, members }) = Setup::decode(&value[..]) else {
                        return Err(wrong("describes its servers in an unknown format: use a newer release"));
                    };
                    server.config = config;
                    for record in members {
                        let member = servers.entry(record.name.clone()).or_default();
                        if member.record.is_none() || record.name == item.node {
                            member.record = Some(record);
                        }
                    }
                }
                (Some(_), _) => {}
            }
        }
        for (node, kind) in &unreadable {
            note(&one_line(&format!(
                "warning: the {kind} of node `{node}` is damaged or sealed with another key, and is left out"
            )));
            items.retain(|item| item.node != *node || item.kind != *kind);
        }
        for what in &backup.left_out {
            note(&format!("warning: the backup left out: {}", one_line(what)));
        }
        Ok(Self { backup, items, keys, servers })
    }

    pub(crate) fn has_policy(&self) -> bool {
        self.items.iter().any(|item| item.kind == POLICY_ITEM)
    }

    /// Restores all but the link tokens into a fleet whose only node is `node`. Safe to rerun.
    pub(crate) async fn restore(&self, node: &str, with_certificate: bool, settings: &Settings) -> Result<(), Failure> {
        let mut operator = settings.open().await?;
        let fleet = operator.cluster_status().await?;
        let ca = self.backup.operator_ca().map_err(Failure::Usage)?;
        restore_settings(operator, &self.backup, &fleet, (!ca.is_empty()).then_some(&ca[..]), true).await?;
        self.restore_items(|item| item.node == node && (with_certificate || item.kind != CERTIFICATE_ITEM), settings).await?;
        self.restore_items(|item| item.node.is_empty() && item.kind != LINKS_ITEM, settings).await
    }

    /// Restores the link tokens. From then on, `causeway link` publishes this fleet's map.
    pub(crate) async fn restore_link_tokens(&self, settings: &Settings) -> Result<(), Failure> {
        self.restore_items(|item| item.kind == LINKS_ITEM, settings).await
    }

    async fn restore_items(&self, is_wanted: impl Fn(&Item) -> bool, settings: &Settings) -> Result<(), Failure> {
        let items = self.items.iter().filter(|item| is_wanted(item)).cloned().collect();
        let mut outcome = Outcome::default();
        Restorer::overwriting(items, &self.keys).run(settings, true, false, &mut outcome).await?;
        match outcome.failed.first() {
            Some(what) => Err(anyhow!("failed to restore {what}").into()),
            None => Ok(()),
        }
    }
}

/// The first subject alternative name of the certificate in `pem`. A node puts its host there.
fn first_name(pem: &[u8]) -> Option<String> {
    let block = pem::parse_many(pem).ok()?.into_iter().find(|block| block.tag() == "CERTIFICATE")?;
    let (_, certificate) = x509_parser::parse_x509_certificate(block.contents()).ok()?;
    match *certificate.subject_alternative_name().ok()??.value.general_names.first()? {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    }
}
