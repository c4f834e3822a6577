//! Runs Headscale's own command line.

use std::ffi::OsStr;
use std::process::Output;

use anyhow::{Context, ensure};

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
        // Before 0.30, `api` is an alias of `apikeys`, so this prints the help of that command.
        let help = self.run(&["api", "oauth-clients", "--help"]).await?;
        let command: &[&str] = if String::from_utf8_lossy(&help.stdout).contains("oauth-clients") {
            &["api", "oauth-clients", "create", scopes, "--description", "causeway link"]
        } else {
            &["apikeys", "create", "--expiration", "3650d"]
        };
        let created = self.run(command).await?;
        let error = String::from_utf8_lossy(&created.stderr);
        ensure!(
            !is_unknown_command(&error),
            "this Headscale has no `apikeys` command: create a key for its API as its manual describes, and set it in HEADSCALE_API_KEY"
        );
        ensure!(created.status.success(), "headscale {}: {}", command.join(" "), error.trim());
        Ok(String::from_utf8_lossy(&created.stdout).split_whitespace().last().context("headscale printed no key")?.to_owned())
    }

    async fn run(&self, arguments: &[&str]) -> anyhow::Result<Output> {
        let mut command = tokio::process::Command::new(self.program);
        // Each release ignores the other's variable.
        command.env("HEADSCALE_DISABLE_CHECK_UPDATES", "true").env("HEADSCALE_CHECK_UPDATES", "false").kill_on_drop(true);
        command.envs(self.config.map(|config| ("HEADSCALE_CONFIG", config)));
        command.args(arguments).output().await.context("failed to run headscale")
    }
}
