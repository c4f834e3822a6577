//! The inventory: a file in which every server records the Terraform configuration that owns it, and the SSH routes to the other
//! servers of its fleet.
//!
//! It complements `roster.json`, which has only node IDs and cannot gain fields, because earlier releases rewrite it.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use super::desired::{Desired, admission_sources};
use super::scope::Owner;
use crate::base::failure::Failure;
use crate::install::machine::spec::{Access, HostKey, Machine};
use crate::install::machine::ssh::Ssh;
use crate::install::paths::INVENTORY;

const VERSION: u32 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    version: u32,
    pub(super) owner: Owner,
    /// The version of the inventory. Of two copies, the one with the higher number wins.
    pub(super) serial: u64,
    /// Each server that may have a node, named after that node. A node that is moving is listed with both servers. Cloud machines
    /// are not listed, because Terraform removes them.
    pub(super) servers: Vec<Machine>,
    /// Each server on which `causeway link` may be installed.
    pub(super) links: Vec<Machine>,
    /// The admission sources that were declared in `config`. Any other source on a node was added by hand.
    pub(super) sources: BTreeSet<String>,
}

impl Inventory {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        const INVALID: &str = "it is invalid: copy it from another server of the fleet";
        let Header { version } = serde_json::from_str(text).context(INVALID)?;
        ensure!(version == VERSION, "it has the unknown version {version}: use a newer `causeway`");
        let inventory: Self = serde_json::from_str(text).context(INVALID)?;
        inventory.servers.iter().chain(&inventory.links).try_for_each(check_route).context(INVALID)?;
        Ok(inventory)
    }

    /// The inventory once only the `desired` servers are left. `previous` is the newest existing copy.
    pub(super) fn of(desired: &Desired, previous: Option<&Self>) -> Self {
        Self {
            version: VERSION,
            owner: desired.owner(),
            serial: previous.map_or(0, |previous| previous.serial.saturating_add(1)),
            servers: routes(desired.nodes.iter().map(|node| &node.machine)),
            links: routes(desired.link_machine()),
            sources: desired
                .nodes
                .iter()
                .flat_map(|node| admission_sources(&node.node.config_toml().unwrap_or_default()))
                .collect(),
        }
    }

    /// Adds what an apply has yet to remove.
    pub(super) fn with_outgoing<'a>(
        mut self,
        servers: impl IntoIterator<Item = &'a Machine>,
        links: impl IntoIterator<Item = &'a Machine>,
        previous: Option<&Self>,
    ) -> Self {
        self.servers.extend(routes(servers));
        self.links.extend(routes(links));
        self.sources.extend(previous.into_iter().flat_map(|previous| previous.sources.clone()));
        self
    }

    /// Whether it differs from `other` in no more than its serial number.
    pub(super) fn says_the_same_as(&self, other: &Self) -> bool {
        *self == Self { serial: self.serial, ..other.clone() }
    }

    pub(super) async fn save(&self, machine: &Machine) -> Result<(), Failure> {
        let text = serde_json::to_string(self).context("failed to encode the inventory")?;
        Ssh::to(machine).await?.write(INVENTORY, &text).await
    }
}

/// The routes to `machines`, without the private key's path, which is specific to one checkout.
fn routes<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> Vec<Machine> {
    let route = |machine: &Machine| Machine { name: machine.name.clone(), ssh: Access { key_file: None, ..machine.ssh.clone() } };
    machines.into_iter().filter(|machine| !machine.is_in_cloud()).map(route).collect()
}

/// Validates a route that was read from a server. A server must not be able to make the operator's machine read a file, or run a
/// command through the `ProxyCommand` of its SSH configuration.
fn check_route(machine: &Machine) -> anyhow::Result<()> {
    machine.check()?;
    let Access { host, user, host_key, key_file, .. } = &machine.ssh;
    ensure!(matches!(host_key, HostKey::Given(_)) && key_file.is_none(), "{} names a file", machine.name);
    for word in [host, user] {
        let is_plain = word.chars().all(|c| c.is_alphanumeric() || ".-_:@%+".contains(c)) && !word.starts_with('-');
        ensure!(is_plain, "{word:?} is no host or user name");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::desired::tests::desired;
    use super::*;

    #[test]
    fn an_inventory_reads_back_unless_it_is_newer() -> anyhow::Result<()> {
        let inventory = Inventory::of(&desired(&["a-1", "b-1"]), None);
        assert_eq!(Inventory::parse(&serde_json::to_string(&inventory)?)?, inventory);
        assert!(inventory.servers.len() == 2 && inventory.servers.iter().all(|server| server.ssh.key_file.is_none()));
        assert!(Inventory::parse(r#"{"version": 2}"#).is_err_and(|error| error.to_string().contains("newer")));
        Ok(())
    }

    proptest! {
        #[test]
        fn no_route_has_a_character_that_a_shell_would_read(host in "[a-z0-9.;$`'\" -]{1,6}") {
            let mut inventory = Inventory::of(&desired(&["a-1"]), None);
            inventory.servers[0].ssh.host.clone_from(&host);
            let is_accepted = Inventory::parse(&serde_json::to_string(&inventory).expect("JSON")).is_ok();
            prop_assert_eq!(is_accepted, !host.starts_with('-') && !host.contains([';', '$', '`', '\'', '"', ' ']));
        }
    }
}
