//! The options with which `ssh` reaches a declared machine: its user, its port, and no other host key than its own.

use std::ffi::OsString;

use tempfile::TempDir;

use super::private_dir;
use crate::base::reported::SshFailure;
use crate::install::machine::spec::Access;

/// The name under which the server's key is stored in the temporary `known_hosts` file.
const ALIAS: &str = "causeway-machine";

#[derive(Debug)]
pub(super) struct Pinned {
    pub(super) options: Vec<OsString>,
    /// Holds `known_hosts`.
    _dir: TempDir,
}

impl Pinned {
    /// Builds the options. Without `host_key`, any server is accepted.
    pub(super) fn new(access: &Access, host_key: Option<&str>) -> anyhow::Result<Self> {
        let dir = private_dir(&std::env::temp_dir())?;
        let known_hosts = dir.path().join("known_hosts");
        if let Some(key) = host_key {
            std::fs::write(&known_hosts, format!("{ALIAS} {}\n", key.trim()))?;
        }
        let mut options: Vec<OsString> = Vec::new();
        for (option, value) in [
            ("BatchMode", "yes"),
            ("StrictHostKeyChecking", if host_key.is_some() { "yes" } else { "accept-new" }),
            // Do not use the user's own control master, which has not verified the pinned key. Only `-S` overrides this option.
            ("ControlPath", "none"),
            ("ForwardAgent", "no"),
            ("UserKnownHostsFile", &known_hosts.display().to_string()),
            ("GlobalKnownHostsFile", "/dev/null"),
            ("HostKeyAlias", ALIAS),
            ("UpdateHostKeys", "no"),
            ("LogLevel", "ERROR"),
        ] {
            options.extend(["-o".into(), format!("{option}={value}").into()]);
        }
        if let Some(key) = access.key_path() {
            // The file may be missing, because Terraform's state can hold a path from another checkout. Without `IdentitiesOnly`,
            // ssh then warns and tries the agent's keys.
            if key.exists() {
                options.extend(["-o", "IdentitiesOnly=yes"].map(OsString::from));
            }
            options.extend(["-i".into(), key.into()]);
        }
        options.extend(["-l", &access.user, "-p", &access.port.to_string()].map(OsString::from));
        Ok(Self { options, _dir: dir })
    }

    /// Replaces ssh's warning about a changed host key, which advises editing the temporary `known_hosts`. A warning about a jump
    /// host's key is kept.
    pub(super) fn without_banner(messages: &str) -> &str {
        if SshFailure::of(messages) == SshFailure::OtherHostKey && messages.contains(ALIAS) {
            "Host key verification failed: the server has another key than the declared one."
        } else {
            messages
        }
    }
}
