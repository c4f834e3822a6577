//! The JSON types of `causeway machine`: how Terraform describes a machine, and what is sent to the machine.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::base::failure::Failure;
use crate::base::layout::check_node_name;
use crate::install::config::{Config, key};
use crate::install::paths;
use crate::operate::release::Release;

/// The name that Terraform gives to Headscale's server. It cannot clash with a node's name, which ends in a number.
const HEADSCALE: &str = "headscale";

/// A machine and how to reach it. It contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Machine {
    /// The name of its node.
    pub name: String,
    /// How it is reached.
    pub ssh: Access,
}

/// How a machine is reached by SSH.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Access {
    /// Name or address.
    pub host: String,
    /// Its SSH port.
    #[serde(default = "default_port")]
    pub port: u16,
    /// Root, or a user with passwordless sudo.
    #[serde(default = "default_user")]
    pub user: String,
    /// The machine's public host key. A server with any other key is refused.
    pub host_key: HostKey,
    /// The private key to log in with. Defaults to the keys of the SSH agent and of `ssh` itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
}

/// How a machine's SSH host key is verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "ssh.host_key must be a public key, or have the fields kept_in and mesh_key_file")]
pub(crate) enum HostKey {
    /// The key itself, as in the machine's `/etc/ssh/ssh_host_ed25519_key.pub`.
    Given(String),
    /// A key that the machine generates at its first boot, and proves with its nonce or the mesh key.
    Vouched {
        /// A directory on the calling machine that stores the proven key of each node.
        kept_in: PathBuf,
        /// The mesh key, with which the machine proves its host key once it is enrolled.
        mesh_key_file: PathBuf,
    },
}

const fn default_port() -> u16 {
    22
}

fn default_user() -> String {
    "root".to_owned()
}

/// The node that a machine should run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeWanted {
    /// The node's generation. Changing it replaces the node, and deletes the data of the previous one.
    pub generation: u64,
    /// The release to install at first. Defaults to the one that the machine's first boot has installed.
    pub release: Option<Release>,
    /// The mesh port, as HOST:PORT, if the machine boots with a nonce and waits there for the mesh key.
    pub enrol_at: Option<String>,
    /// The file with the fleet's mesh key, on the calling machine.
    #[serde(default)]
    pub mesh_key_file: PathBuf,
    /// The mesh addresses of the other nodes, as HOST:PORT.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// The configuration of `causewayd`, section by section. Null values are omitted.
    pub config: Value,
}

/// The desired state that is sent to the machine. It contains the mesh key, so it travels over standard input.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Wanted {
    /// The node's name and generation, from which the machine knows whether it already runs that node. If absent, the
    /// current node stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth: Option<String>,
    /// The mesh key as 64 hex digits. If absent, the current one stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh_key: Option<String>,
    /// The next mesh key, during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_mesh_key: Option<String>,
    /// The configuration as TOML. If absent, the current one stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// The mesh addresses of the other nodes.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// How long to wait for the maintenance lease, and for the node to serve.
    pub wait_ms: u64,
}

/// The machine's answer once it has reached the desired state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settled {
    /// Whether the machine has a next mesh key, because a rotation is in progress.
    pub has_next_mesh_key: bool,
}

impl std::fmt::Debug for Wanted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wanted").field("birth", &self.birth).finish_non_exhaustive()
    }
}

/// Parses the value of a flag.
///
/// # Errors
/// [`Failure::Usage`], naming flag and field.
pub(crate) fn parse<T: DeserializeOwned>(flag: &str, text: &str) -> Result<T, Failure> {
    serde_json::from_str(text).map_err(|error| Failure::Usage(format!("{flag}: {error}")))
}

impl Access {
    /// The key file, with `~` expanded here, so that Terraform's state contains no user's home directory.
    pub(in crate::install) fn key_path(&self) -> Option<PathBuf> {
        let file = self.key_file.as_ref()?;
        match (file.strip_prefix("~"), std::env::home_dir()) {
            (Ok(below), Some(home)) => Some(home.join(below)),
            _ => Some(file.clone()),
        }
    }
}

impl Machine {
    /// Whether this is a cloud machine, which Terraform creates and deletes itself.
    pub(in crate::install) const fn is_in_cloud(&self) -> bool {
        matches!(self.ssh.host_key, HostKey::Vouched { .. })
    }

    pub(in crate::install) fn has_address_of(&self, other: &Self) -> bool {
        (&self.ssh.host, self.ssh.port) == (&other.ssh.host, other.ssh.port)
    }

    /// The same route without the private key's path, which is specific to one checkout.
    pub(in crate::install) fn without_key(&self) -> Self {
        self.with_key(None)
    }

    pub(in crate::install) fn with_key(&self, key_file: Option<PathBuf>) -> Self {
        Self { name: self.name.clone(), ssh: Access { key_file, ..self.ssh.clone() } }
    }

    /// The Terraform variable that describes it, in backticks.
    pub(in crate::install) fn variable(&self) -> String {
        if self.name == HEADSCALE { "`headscale.ssh`".to_owned() } else { format!("`hosts.{}`", self.name) }
    }

    /// Validates the fields beyond their JSON types.
    ///
    /// # Errors
    /// If a field is invalid. The error names it and the expected value.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        check_node_name(&self.name).context("name")?;
        let HostKey::Given(key) = &self.ssh.host_key else { return Ok(()) };
        let words: Vec<&str> = key.split_whitespace().collect();
        ensure!(
            words.len() >= 2 && !key.trim().contains('\n') && !words[0].starts_with(['@', '#', '|']),
            "ssh.host_key of {}: expected a public key on one line, such as `ssh-ed25519 AAAA…`; `ssh-keyscan HOST` prints it",
            self.name
        );
        Ok(())
    }
}

impl NodeWanted {
    /// Takes the sections that a fleet policy replaces from the `current` configuration, unless that requires a policy already.
    ///
    /// Until the fleet has a policy, requiring one would disconnect the node's clients, and dropping its rules would admit everyone.
    pub(crate) fn keep_own_rules(&mut self, current: &str) -> anyhow::Result<()> {
        let current: Value = toml::from_str(current).context(paths::CONFIG)?;
        let Some(config) = self.config.as_object_mut() else { return Ok(()) };
        if current["admission"]["require_policy"] != true {
            config.extend(["admission", "limits"].map(|section| (section.to_owned(), current[section].clone())));
        } else if let Some(admission) = config.get_mut("admission").and_then(Value::as_object_mut) {
            admission.insert("open".to_owned(), current["admission"]["open"].clone());
        }
        Ok(())
    }

    /// The configuration file, with the paths of the other files that `causeway machine` installs.
    ///
    /// # Errors
    /// If the configuration is not a table, or sets these paths itself.
    pub(crate) fn config_toml(&self) -> anyhow::Result<String> {
        let Value::Object(sections) = without_null(self.config.clone()) else {
            bail!("config: expected the sections of a configuration file, such as {{ region = {{ id = 901 }} }}");
        };
        if !sections.get("discovery").is_none_or(Value::is_object) {
            bail!("config.discovery: expected a section, such as {{ dns = [\"peers.relay.example\"] }}");
        }
        let mut config = Config::from_sections(&sections).context("config: failed to encode it as TOML")?;
        let secret = if self.enrol_at.is_some() { "enrolment" } else { key::MESH_KEY_FILE.name };
        for name in [key::DISCOVERY_FILE.name, key::DATA_DIR.name, secret] {
            ensure!(!config.contains(name), "config.{name}: is set automatically on every machine; remove it");
        }
        config.set(key::DISCOVERY_FILE, paths::SEEDS);
        config.set(key::DATA_DIR, paths::DATA);
        match self.enrol_at {
            Some(_) => config.set(key::ENROLMENT_NONCE_FILE, paths::NONCE),
            None => config.set(key::MESH_KEY_FILE, paths::MESH_KEY),
        }
        Ok(config.sorted()?.to_string())
    }
}

/// Adds the settings of `overlay` to `base`, section by section.
pub(in crate::install) fn merge(base: &mut Value, overlay: Value) {
    match (base, overlay) {
        (Value::Object(base), Value::Object(overlay)) => {
            for (name, value) in overlay {
                if !value.as_object().is_some_and(serde_json::Map::is_empty) {
                    merge(base.entry(name).or_insert(Value::Null), value);
                }
            }
        }
        (base, overlay) => *base = overlay,
    }
}

/// Removes nulls, which Terraform uses for omitted values and TOML cannot represent.
pub(in crate::install) fn without_null(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            fields.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| (name, without_null(value))).collect()
        }
        Value::Array(values) => values.into_iter().map(without_null).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn machine(host_key: &str) -> Machine {
        let machine = json!({ "name": "fra-1", "ssh": { "host": "192.0.2.1", "host_key": host_key } });
        parse("--machine", &machine.to_string()).expect("valid")
    }

    #[test]
    fn a_machine_is_pinned_by_one_key_in_one_line() {
        let good = machine("ssh-ed25519 AAAAC3 fra-1\n");
        assert_eq!((good.ssh.port, &*good.ssh.user), (22, "root"));
        good.check().expect("a key with a comment");
        for wrong in ["", "AAAAC3", "ssh-ed25519 AAAAC3\n* ssh-rsa AAAA", "@cert-authority ssh-ed25519 AAAAC3"] {
            assert!(machine(wrong).check().expect_err(wrong).to_string().contains("ssh.host_key of fra-1"));
        }
        let unknown = parse::<Machine>("--machine", r#"{"name":"a-1","ssh":{"host":"h","host_key":"k","colour":1}}"#);
        assert!(unknown.expect_err("unknown").to_string().contains("`colour`"));
    }

    #[test]
    fn the_configuration_is_written_without_what_is_null() {
        let wanted = |config| NodeWanted {
            generation: 1,
            release: None,
            enrol_at: None,
            mesh_key_file: "k".into(),
            seeds: Vec::new(),
            config,
        };
        let config = json!({ "region": { "id": 901, "latitude": null }, "name": "fra-1", "tls": { "self_signed": true } });
        let text = wanted(config).config_toml().expect("a table");
        let read: toml::Table = toml::from_str(&text).expect("TOML");
        let expected: Result<toml::Table, _> = toml::from_str(
            "name = 'fra-1'\ndata_dir = '/var/lib/causeway'\nmesh_key_file = '/etc/causeway/mesh.key'\nregion.id = 901\ntls.self_signed = true\n\
             discovery.file = '/etc/causeway/seeds.json'",
        );
        assert_eq!(read, expected.expect("TOML"), "{text}");
        for wrong in [json!([]), json!({ "data_dir": "/tmp" })] {
            assert!(wanted(wrong).config_toml().expect_err("refused").to_string().starts_with("config"));
        }
    }
}
