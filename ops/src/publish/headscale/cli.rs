//! Runs Headscale's own command line.

use std::ffi::OsStr;
use std::process::Output;

use anyhow::{Context, bail, ensure};

use super::output::is_unknown_command;

/// The OAuth scopes for reading the machines' names, and for writing the policy too.
pub(crate) const NAMES_SCOPES: &str = "devices:core:read";
pub(crate) const POLICY_SCOPES: &str = "policy_file,devices:core:read";

pub(crate) struct Cli<'a> {
    pub(crate) program: &'a OsStr,
    pub(crate) config: Option<&'a str>,
}

impl Cli<'_> {
    /// What `headscale version` prints. Empty if that fails.
    pub(crate) async fn version(&self) -> String {
        self.run(&["version"]).await.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    }

    /// Creates an OAuth client with `scopes`, and returns its secret. Before Headscale 0.30, creates an API key instead.
    pub(crate) async fn create_credential(&self, scopes: &str) -> anyhow::Result<String> {
        let client = ["api", "oauth-clients", "create", scopes, "--description", "causeway link"];
        for command in [&client[..], &["apikeys", "create", "--expiration", "3650d"]] {
            let created = self.run(command).await?;
            let printed = String::from_utf8_lossy(&created.stderr);
            // Before 0.30, `api` is an alias of `apikeys`, which rejects the flag instead of the subcommand.
            if created.status.success() || !is_unknown_command(&printed) && !printed.contains("unknown flag: --description") {
                ensure!(created.status.success(), "headscale {}: {}", command.join(" "), printed.trim());
                let printed = String::from_utf8_lossy(&created.stdout);
                return Ok(printed.split_whitespace().last().context("headscale printed no key")?.to_owned());
            }
        }
        bail!(
            "this Headscale has no `apikeys` command: create a key for its API as its manual describes, and set it in HEADSCALE_API_KEY"
        )
    }

    async fn run(&self, arguments: &[&str]) -> anyhow::Result<Output> {
        let mut command = tokio::process::Command::new(self.program);
        // Each release ignores the other's variable.
        command.env("HEADSCALE_DISABLE_CHECK_UPDATES", "true").env("HEADSCALE_CHECK_UPDATES", "false").kill_on_drop(true);
        command.envs(self.config.map(|config| ("HEADSCALE_CONFIG", config)));
        command.args(arguments).output().await.context("failed to run headscale")
    }
}
