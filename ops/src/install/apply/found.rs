//! Reads what is on one server, without changing anything. It uses the shell, because any release or none may be installed.

use anyhow::{Context, bail};
use causeway_proto::key::MeshKey;

use super::inventory::Inventory;
use crate::base::failure::Failure;
use crate::install::machine::remote::birth_owner;
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;
use crate::install::paths::{ADOPTED, BIRTH, CONFIG, DATA, ENROLLED_MESH_KEY, INVENTORY, KEY_HISTORY, MESH_KEY, PENDING, ROSTER};
use crate::operate::roster::Roster;

/// Prints the fields of [`Found`], each followed by a NUL. In doubt a node counts as running, because one that does not is
/// upgraded or replaced without waiting for the maintenance lease.
const SCRIPT: &str = r#"
field() { "$@" 2>/dev/null || true; printf '\0'; }
flag() { if "$@" >/dev/null 2>&1; then printf yes; fi; printf '\0'; }
runs() { /usr/bin/causeway node ls; case $? in 4 | 126 | 127) false ;; esac; }
taken() {
    for comm in $(grep -lsx causewayd /proc/[0-9]*/comm); do ls -l "${comm%comm}fd" || true; done | sed -n 's/.*socket:\[\(.*\)\]$/own \1/p'
    for table in tcp tcp6 udp udp6; do sed "s/^/${table%6} /" /proc/net/$table || true; done
}
ports() { taken | awk '$1 == "own" { own[$2] } ($1 $5 == "tcp0A" || $1 $5 == "udp07") && !($11 in own) { sub(/.*:/, "", $3); print $1 ":" $3 }'; }
key=$6
[ ! -e "$7" ] || key=$7
field /usr/bin/causewayd --version
field cat "$1"
field cat "$2"
field cat "$3"
field cat "$4"
field cat "$key"
flag test -e "$key.next"
flag test -e "$5/identity/evicted"
flag runs
field ports
field cat "$8"
field cat "$9"
field cat "${10}"
flag test -e "$5/identity/node.key"
"#;

/// What was found on a server. A text field is empty if its file is missing.
#[derive(Default)]
pub(crate) struct Found {
    pub(super) release: String,
    /// The node's identity, as `NAME GENERATION`.
    pub(super) birth: String,
    pub(super) config: String,
    /// The configuration with which the node was adopted.
    pub(super) adopted: String,
    pub(super) key_history: Vec<String>,
    pub(super) key: Option<MeshKey>,
    pub(super) has_next_key: bool,
    pub(super) is_evicted: bool,
    /// Its node answers on the operator socket.
    pub(super) is_running: bool,
    /// The ports on which other programs listen, such as `443/tcp`.
    pub(super) taken_ports: Vec<String>,
    pub(super) roster: Roster,
    pub(super) inventory: Option<Inventory>,
    /// The settings for which an interrupted apply has yet to restart the node.
    pub(super) pending: String,
    /// Its data directory has a node's identity.
    pub(super) has_data: bool,
}

impl Found {
    pub(super) async fn on(machine: &Machine) -> Result<Self, Failure> {
        let files = [BIRTH, CONFIG, ADOPTED, KEY_HISTORY, DATA, MESH_KEY, ENROLLED_MESH_KEY, ROSTER, INVENTORY, PENDING];
        let output = Ssh::to(machine).await?.script(SCRIPT, &files).await?;
        Ok(Self::parse(&output).with_context(|| machine.name.clone())?)
    }

    pub(crate) fn parse(output: &str) -> anyhow::Result<Self> {
        let fields: Vec<&str> = output.split_terminator('\0').collect();
        let [
            release,
            birth,
            config,
            adopted,
            key_history,
            key,
            has_next_key,
            is_evicted,
            is_running,
            ports,
            roster,
            inventory,
            pending,
            has_data,
        ] = fields[..]
        else {
            bail!("{CONFIG} or a file beside it is not text");
        };
        Ok(Self {
            release: release.trim().trim_start_matches("causewayd ").to_owned(),
            birth: birth.trim().to_owned(),
            config: config.to_owned(),
            adopted: adopted.to_owned(),
            key_history: key_history.split_whitespace().map(str::to_owned).collect(),
            key: MeshKey::from_typed(key).ok(),
            has_next_key: !has_next_key.is_empty(),
            is_evicted: !is_evicted.is_empty(),
            is_running: !is_running.is_empty(),
            taken_ports: ports.lines().filter_map(port).collect(),
            roster: if roster.is_empty() { Roster::default() } else { Roster::parse(roster).context(ROSTER)? },
            inventory: if inventory.is_empty() { None } else { Some(Inventory::parse(inventory).context(INVENTORY)?) },
            pending: pending.to_owned(),
            has_data: !has_data.is_empty(),
        })
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.birth.is_empty() && self.config.is_empty()
    }

    /// The name of the node that Terraform has installed or adopted here.
    pub(super) fn owner(&self) -> Option<&str> {
        birth_owner(&self.birth)
    }

    /// As [`Self::owner`], unless the fleet has evicted that node. Another server may then have its name.
    pub(super) fn live_owner(&self) -> Option<&str> {
        self.owner().filter(|_| !self.is_evicted)
    }
}

/// Reads `tcp:01BB` as `443/tcp`.
fn port(line: &str) -> Option<String> {
    let (protocol, number) = line.split_once(':')?;
    Some(format!("{}/{protocol}", u16::from_str_radix(number, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_configuration_arrives_unchanged_or_not_at_all(config in "(?s).{0,40}") {
            let found = Found::parse(&format!("causewayd 0.5.0\n\0fra-1 2\n\0{config}\0\0a\nb\n\0\0\0\0yes\0tcp:01BB\n\0\0\0\0yes\0")).ok();
            prop_assert_eq!(found.is_none(), config.contains('\0'));
            if let Some(found) = found {
                prop_assert_eq!((found.owner(), &*found.release, &found.config), (Some("fra-1"), "0.5.0", &config));
                prop_assert!(found.is_running && !found.is_evicted && found.key_history == ["a", "b"] && found.taken_ports == ["443/tcp"]);
            }
        }
    }
}
