//! The publisher: the `causeway derpmap sync` process that fetches the DERP map for `causeway link`. Stores its environment
//! variables, and builds its command line.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, anyhow};
use causeway_proto::id::RegionId;
use causeway_secret_file::input;

use super::account::Account;
use super::files::Files;
use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::note;
use crate::publish::api::{KEY_VARIABLE, client_id_in};
use crate::publish::headscale::cli::{Cli, NAMES_SCOPES, POLICY_SCOPES};
use crate::publish::sync::{DROPPED_REGIONS_VARIABLE, MANAGER_VARIABLE, NO_FAULT_RESTARTS_VARIABLE, PUBLIC_MAP_VARIABLE};

const OPTIONS_VARIABLE: &str = "OPTIONS";

/// How the map reaches the control server.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) enum Route {
    /// A file that Headscale or its manager reads.
    #[default]
    File,
    /// The policy of the Headscale at this URL.
    Policy(String),
    Tailscale,
}

#[derive(Clone, Default)]
pub(super) struct Publisher {
    pub(super) route: Route,
    /// The URL of the Headscale server from which machine names are read.
    pub(super) names: Option<String>,
    /// The account that runs the command, if it is not this user.
    pub(super) account: Option<Account>,
    map_file: PathBuf,
    /// What the operator has added to the stored options.
    other_options: Vec<String>,
    variables: BTreeMap<String, String>,
}

impl Publisher {
    pub(super) fn new(map_file: PathBuf) -> Self {
        Self { map_file, ..Self::default() }
    }

    /// Reads the stored variables and options. They are empty for a new link.
    pub(super) fn read(files: &Files) -> Self {
        let words = shlex::split(&input::read_string(&files.variables).unwrap_or_default()).unwrap_or_default();
        let pairs = words.iter().filter_map(|word| word.split_once('='));
        let mut variables: BTreeMap<_, _> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let options = variables.remove(OPTIONS_VARIABLE).unwrap_or_default();
        let route = match options.split_whitespace().next().unwrap_or_default() {
            "--tailscale" => Route::Tailscale,
            first => first.strip_prefix("--policy=").map_or(Route::File, |url| Route::Policy(url.to_owned())),
        };
        let mut publisher = Self { route, variables, ..Self::new(files.map.clone()) };
        for option in options.strip_prefix(&publisher.destination()).unwrap_or_default().split_whitespace() {
            match option.strip_prefix("--names=") {
                Some(url) => publisher.names = Some(url.to_owned()),
                None => publisher.other_options.push(option.to_owned()),
            }
        }
        publisher
    }

    /// Writes an `EnvironmentFile` for systemd, which reads double quotes as a shell does.
    pub(super) fn write(&self, file: &Path) -> anyhow::Result<()> {
        let mut variables = self.variables.clone();
        variables.insert(OPTIONS_VARIABLE.to_owned(), [vec![self.destination()], self.watch_options()].concat().join(" "));
        let escaped = |value: &str| {
            ["\\", "\"", "$", "`"].iter().fold(value.to_owned(), |value, special| value.replace(special, &format!("\\{special}")))
        };
        let text: String = variables.iter().map(|(name, value)| format!("{name}=\"{}\"\n", escaped(value.trim()))).collect();
        write_atomically(file, &text, 0o600)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    pub(super) fn set(&mut self, name: &str, value: impl ToString) {
        self.variables.insert(name.to_owned(), value.to_string());
    }

    pub(super) fn unset(&mut self, name: &str) {
        self.variables.remove(name);
    }

    /// Keeps these region IDs in the published map, because Headscale is about to lose the regions and clients may use them as
    /// their home.
    pub(super) fn keep_regions(&mut self, dropped: &[RegionId]) {
        if !dropped.is_empty() {
            self.set(DROPPED_REGIONS_VARIABLE, dropped.iter().map(RegionId::to_string).collect::<Vec<_>>().join(","));
        }
    }

    /// Unsets the variables that only a link with a manager has.
    pub(super) fn forget_manager(&mut self) {
        [MANAGER_VARIABLE, PUBLIC_MAP_VARIABLE, NO_FAULT_RESTARTS_VARIABLE].into_iter().for_each(|name| self.unset(name));
    }

    pub(super) fn is_tailscale(&self) -> bool {
        self.route == Route::Tailscale
    }

    /// Creates a credential for Headscale if there is none, or if Headscale rejects the stored one in `test`, as after its expiry.
    /// Returns the new one. A credential from the environment is never replaced.
    pub(super) async fn renew_key(
        &mut self,
        cli: &Cli<'_>,
        test: impl AsyncFn(&str) -> Result<(), Failure>,
    ) -> Result<Option<String>, Failure> {
        let mut rejection = None;
        if let Some(key) = self.get(KEY_VARIABLE) {
            match test(key).await {
                Err(rejected @ Failure::Usage(_)) if std::env::var_os(KEY_VARIABLE).is_none_or(|given| given.is_empty()) => {
                    rejection = Some(rejected)
                }
                outcome => return outcome.map(|()| None),
            }
        }
        let scopes = if matches!(self.route, Route::Policy(_)) { POLICY_SCOPES } else { NAMES_SCOPES };
        let key = cli.create_credential(scopes).await.map_err(|error| rejection.unwrap_or_else(|| error.into()))?;
        self.set(KEY_VARIABLE, &key);
        note(&match client_id_in(&key) {
            Some(id) => format!("created a Headscale OAuth client ({id}) with the scopes {scopes}; it stays on this machine"),
            None => "created a Headscale API key for reading the machines' names; it stays on this machine".to_owned(),
        });
        Ok(Some(key))
    }

    /// Selects Tailscale or Headscale as the control server. A switch discards the options for the previous one.
    pub(super) fn set_tailscale(&mut self, is_tailscale: bool) {
        if self.is_tailscale() != is_tailscale {
            self.route = if is_tailscale { Route::Tailscale } else { Route::File };
            self.names = None;
            self.other_options.clear();
        }
    }

    /// Runs the publisher once. It prints its own errors, so a failure carries only the exit code.
    pub(super) async fn run_once(&self) -> Result<(), Failure> {
        let ended = tokio::process::Command::from(self.command()?).stdout(std::io::stderr()).status().await;
        outcome(ended.context("failed to run causeway")?)
    }

    pub(super) fn watch(&self) -> anyhow::Result<Command> {
        let mut command = self.command()?;
        command.args(self.watch_options()).arg("--watch").stdout(std::io::stderr());
        Ok(command)
    }

    pub(super) fn command(&self) -> anyhow::Result<Command> {
        let program = std::env::current_exe().context("failed to find this executable")?;
        // Use /proc/self/exe if the account may lack access to the program's directory, or an upgrade has replaced the file.
        let mut command =
            Command::new(if self.account.is_some() || !program.exists() { Path::new("/proc/self/exe") } else { &program });
        if let Some(Account { uid, gid }) = self.account {
            command.arg0(program).uid(uid).gid(gid).env_clear().current_dir("/");
        }
        command.args(["derpmap", "sync", &self.destination()]).envs(&self.variables).stdin(Stdio::null());
        Ok(command)
    }

    fn destination(&self) -> String {
        match &self.route {
            Route::File => format!("--headscale={}", self.map_file.display()),
            Route::Policy(url) => format!("--policy={url}"),
            Route::Tailscale => "--tailscale".to_owned(),
        }
    }

    fn watch_options(&self) -> Vec<String> {
        self.names.iter().map(|url| format!("--names={url}")).chain(self.other_options.clone()).collect()
    }
}

pub(super) fn outcome(ended: ExitStatus) -> Result<(), Failure> {
    let code = ended.code().and_then(|code| code.try_into().ok()).unwrap_or(1);
    if code == 0 { Ok(()) } else { Err(Failure::Other { code, text: String::new() }) }
}

/// Replaces this process with `command`. Returns only on failure.
pub(super) fn exec(command: &mut Command) -> Failure {
    anyhow!("failed to run causeway: {}", command.exec()).into()
}
