//! What Terraform says of a machine, and what the machine is told.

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

/// The name that Terraform gives to Headscale's server. That of a node ends in a number.
const HEADSCALE: &str = "headscale";

/// A machine and the way there. Nothing in it is secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// The name of its node.
    pub name: String,
    /// How it is reached.
    pub ssh: Access,
}

/// How a machine is reached by SSH.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Access {
    /// Name or address.
    pub host: String,
    /// Its SSH port.
    #[serde(default = "default_port")]
    pub port: u16,
    /// Root, or a user with passwordless sudo.
    #[serde(default = "default_user")]
    pub user: String,
    /// The machine's public key. No other one is talked to.
    pub host_key: HostKey,
    /// The private key to log in with; left out: those of the agent, and `ssh`'s own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
}

/// By which key a machine is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "ssh.host_key must be a public key, or have the fields kept_in and mesh_key_file")]
pub enum HostKey {
    /// As its `/etc/ssh/ssh_host_ed25519_key.pub` has it.
    Given(String),
    /// One that it made at its first boot, and vouches for.
    Vouched {
        /// A folder of the machine that calls, with a file for each node.
        kept_in: PathBuf,
        /// What it vouches by, once it is enrolled.
        mesh_key_file: PathBuf,
    },
}

const fn default_port() -> u16 {
    22
}

fn default_user() -> String {
    "root".to_owned()
}

/// What a machine shall run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeWanted {
    /// Another number is another node: the data of the one before go.
    pub generation: u64,
    /// What it runs at first; left out: what its first boot has brought.
    pub release: Option<Release>,
    /// Its mesh port, HOST:PORT, if it was born with a nonce and waits there for the mesh key.
    pub enrol_at: Option<String>,
    /// The fleet's mesh key, a file of the machine that calls.
    pub mesh_key_file: PathBuf,
    /// Mesh ports of the others, HOST:PORT.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// The configuration file of `causewayd`, section by section; what is null is left out.
    pub config: Value,
}

/// What the machine itself is told, over standard input: it holds the mesh key.
#[derive(Default, Serialize, Deserialize)]
pub struct Wanted {
    /// Name and generation of the node, by which the machine knows whether it runs that one; left out: whichever it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth: Option<String>,
    /// 64 hex digits; left out: the one there is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh_key: Option<String>,
    /// The one that takes its place later, while the fleet changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_mesh_key: Option<String>,
    /// The configuration, TOML; left out: the one there is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// Mesh ports of the others.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// How long it may wait for its turn, and to serve.
    pub wait_ms: u64,
}

/// What the machine answers once it is so.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// A mesh key waits to take the place of the present one.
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
pub fn parse<T: DeserializeOwned>(flag: &str, text: &str) -> Result<T, Failure> {
    serde_json::from_str(text).map_err(|error| Failure::Usage(format!("{flag}: {error}")))
}

impl Access {
    /// The key file, with `~` expanded here, so that Terraform's state has nobody's home directory.
    pub(super) fn key_path(&self) -> Option<PathBuf> {
        let file = self.key_file.as_ref()?;
        match (file.strip_prefix("~"), std::env::home_dir()) {
            (Ok(below), Some(home)) => Some(home.join(below)),
            _ => Some(file.clone()),
        }
    }
}

impl Machine {
    /// Terraform creates and deletes such a machine itself.
    pub(super) const fn is_in_cloud(&self) -> bool {
        matches!(self.ssh.host_key, HostKey::Vouched { .. })
    }

    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        (&self.ssh.host, self.ssh.port) == (&other.ssh.host, other.ssh.port)
    }

    /// The Terraform variable that describes it, in backticks.
    pub(super) fn variable(&self) -> String {
        if self.name == HEADSCALE { "`headscale.ssh`".to_owned() } else { format!("`hosts.{}`", self.name) }
    }

    /// Checks what cannot be seen by its form.
    ///
    /// # Errors
    /// Naming the field and what would be right.
    pub fn check(&self) -> anyhow::Result<()> {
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
        if let Some(config) = self.config.as_object_mut().filter(|_| current["admission"]["require_policy"] != true) {
            config.extend(["admission", "limits"].map(|section| (section.to_owned(), current[section].clone())));
        }
        Ok(())
    }

    /// The configuration file, with the places where `causeway machine` puts other files.
    ///
    /// # Errors
    /// If it is no table, or names these places itself.
    pub fn config_toml(&self) -> anyhow::Result<String> {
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

/// Terraform has a null where something is left out, and no TOML has one.
pub(super) fn without_null(value: Value) -> Value {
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
