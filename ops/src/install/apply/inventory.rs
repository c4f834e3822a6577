//! The inventory: a file in which every server records the Terraform configuration that owns it, and the SSH routes to the other
//! servers of its fleet.
//!
//! It complements `roster.json`, which has only node IDs and cannot gain fields, because earlier releases rewrite it.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::install::machine::spec::{Access, HostKey, Machine};

const VERSION: u32 = 1;

/// The Terraform configuration that manages a fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// `fleet.name`.
    pub(crate) name: String,
    /// An ID that lasts as long as the Terraform state. It distinguishes a renamed fleet from another deployment that copies its
    /// variables. Modules before 0.6.0 have none.
    pub(crate) state: Option<String>,
}

impl Owner {
    /// Whether `mark`, the owner recorded in a server's inventory, is this owner.
    pub(super) fn has_marked(&self, mark: &Self) -> bool {
        match (&self.state, &mark.state) {
            (Some(own), Some(marked)) => own == marked,
            _ => self.name == mark.name,
        }
    }

    /// Whether `mark` certainly belongs to another Terraform state.
    pub(super) fn is_other_state(&self, mark: &Self) -> bool {
        self.state.is_some() && mark.state.is_some() && self.state != mark.state
    }
}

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

    /// `previous` is the newest existing copy.
    pub(super) fn new(owner: Owner, sources: BTreeSet<String>, previous: Option<&Self>) -> Self {
        let serial = previous.map_or(0, |previous| previous.serial.saturating_add(1));
        Self { version: VERSION, owner, serial, sources, ..Self::default() }
    }

    pub(super) fn with_routes<'a>(
        mut self,
        servers: impl IntoIterator<Item = &'a Machine>,
        links: impl IntoIterator<Item = &'a Machine>,
    ) -> Self {
        let is_listed = |machine: &&Machine| !machine.is_in_cloud();
        self.servers.extend(servers.into_iter().filter(is_listed).map(Machine::without_key));
        self.links.extend(links.into_iter().map(Machine::without_key));
        self
    }

    /// Whether it differs from `other` in no more than its serial number.
    pub(super) fn says_the_same_as(&self, other: &Self) -> bool {
        let has_same_servers =
            self.servers.len() == other.servers.len() && self.servers.iter().all(|route| other.servers.contains(route));
        has_same_servers && *self == Self { serial: self.serial, servers: self.servers.clone(), ..other.clone() }
    }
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
        let inventory = desired(&["a-1", "b-1"]).inventory(None);
        assert_eq!(Inventory::parse(&serde_json::to_string(&inventory)?)?, inventory);
        assert!(inventory.servers.len() == 2 && inventory.servers.iter().all(|server| server.ssh.key_file.is_none()));
        assert!(Inventory::parse(r#"{"version": 2}"#).is_err_and(|error| error.to_string().contains("newer")));
        Ok(())
    }

    proptest! {
        #[test]
        fn no_route_has_a_character_that_a_shell_would_read(host in "[a-z0-9.;$`'\" -]{1,6}") {
            let mut inventory = desired(&["a-1"]).inventory(None);
            inventory.servers[0].ssh.host.clone_from(&host);
            let is_accepted = Inventory::parse(&serde_json::to_string(&inventory).expect("JSON")).is_ok();
            prop_assert_eq!(is_accepted, !host.starts_with('-') && !host.contains([';', '$', '`', '\'', '"', ' ']));
        }
    }
}
