//! Sandboxes the process that fetches the DERP map from the fleet, so that it cannot read Headscale's files although both run as
//! the same user.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow};
use landlock::{ABI, Access, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetStatus, Scope, path_beneath_rules};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_no_new_privs};
use tokio::process::Child;

/// The Landlock ABI to request. An older kernel enforces the subset that it supports.
const LANDLOCK: ABI = ABI::V9;

/// System paths that the sandbox may read, to load the program, resolve names, verify certificates and find the container's
/// gateway. Landlock hides other processes' secrets in /proc.
const SYSTEM: [&str; 19] = [
    "/.dockerenv",
    "/dev/null",
    "/dev/urandom",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/etc/pki/ca-trust",
    "/etc/resolv.conf",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/lib",
    "/lib64",
    "/proc",
    "/run/.containerenv",
    "/sys/devices/virtual/net",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
];

/// The only environment variables that the child inherits, in upper or lower case. The others may hold Headscale's secrets.
const INHERITED: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"];

pub(super) struct Started {
    /// Killed when it is dropped.
    pub(super) child: Child,
    /// False if Landlock is not available.
    pub(super) is_confined: bool,
}

/// Starts `command` in a sandbox that can read the system paths and `readable`, and can write only to `writable`.
pub(super) fn spawn(mut command: Command, readable: &Path, writable: &Path) -> anyhow::Result<Started> {
    for (name, _) in std::env::vars_os() {
        let is_set = command.get_envs().any(|(set, _)| set == name);
        if !is_set && !INHERITED.iter().any(|inherited| name.eq_ignore_ascii_case(inherited)) {
            command.env_remove(name);
        }
    }
    let mut readable = vec![readable.to_owned(), command.get_program().into()];
    readable.extend(SYSTEM.map(PathBuf::from));
    for certificates in ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os) {
        readable.extend(std::env::split_paths(&certificates));
    }
    let runtime = tokio::runtime::Handle::current();
    let start = || {
        let _runtime = runtime.enter();
        let is_confined = confine_thread(&readable, writable).context("failed to confine the link")?;
        let child = tokio::process::Command::from(command).kill_on_drop(true).spawn().context("failed to run causeway")?;
        Ok(Started { child, is_confined })
    };
    // The restrictions are permanent, so they need a thread of their own.
    std::thread::scope(|scope| scope.spawn(start).join()).map_err(|_| anyhow!("failed to start the link"))?
}

fn confine_thread(readable: &[PathBuf], writable: &Path) -> anyhow::Result<bool> {
    set_no_new_privs(true)?;
    let status = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK))?
        .scope(Scope::from_all(LANDLOCK))?
        .create()?
        .add_rules(path_beneath_rules(readable, AccessFs::from_read(LANDLOCK)))?
        .add_rules(path_beneath_rules([writable], AccessFs::from_all(LANDLOCK)))?
        .restrict_self()?;
    // Keep only `CAP_DAC_OVERRIDE`, which root may need to traverse a volume of another user. It does not override Landlock.
    let kept = capabilities(None)?.effective & CapabilitySet::DAC_OVERRIDE;
    set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() })?;
    Ok(status.ruleset != RulesetStatus::NotEnforced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_confined_process_reaches_only_its_own_directories() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        for name in ["status", "map", "keys"] {
            std::fs::create_dir(dir.path().join(name))?;
            std::fs::write(dir.path().join(name).join("file"), "text\n")?;
        }
        for (script, is_allowed) in [
            ("read line <status/file && echo >map/new && test $GIVEN", true),
            ("read line <keys/file", false),
            ("echo >>status/file", false),
            (": </proc/$PPID/environ", false),
            ("read line </proc/$PPID/root/$PWD/keys/file", false),
            ("test $CARGO_MANIFEST_DIR", false),
        ] {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", script]).current_dir(dir.path()).env("GIVEN", "1");
            let mut started = spawn(command, &dir.path().join("status"), &dir.path().join("map"))?;
            if !started.is_confined {
                causeway_test_support::skip("this kernel has no Landlock");
                return Ok(());
            }
            assert_eq!(started.child.wait().await?.success(), is_allowed, "{script}");
        }
        Ok(std::fs::write(dir.path().join("keys/new"), "the caller is not confined")?)
    }
}
