//! What an apply does to one server. `ssh` implements that for a machine, and `local` for a directory on this one.

mod adoption;
mod checks;
#[cfg(target_os = "linux")]
pub(crate) mod local;
pub(super) mod programs;
mod ssh;

use std::path::PathBuf;
use std::rc::Rc;

use async_trait::async_trait;

use super::found::Found;
use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::install::machine::spec::{Machine, NodeWanted, Settled, Wanted};
use crate::install::machine::ssh::Tunnel;
use crate::operate::leave::GoArgs;
use crate::operate::release::Release;
use programs::Comparison;

/// The place of one node. Every method is safe to interrupt and repeat.
#[async_trait(?Send)]
pub(crate) trait Host {
    /// Its host name or directory, for messages.
    fn address(&self) -> String;
    /// Its SSH route. `None` for a local directory.
    fn machine(&self) -> Option<&Machine>;

    async fn read(&self) -> Result<Found, Failure>;
    async fn connect(&self) -> Result<Connection, Failure>;
    /// Reads one of the records in [`crate::install::paths`]. It is empty if it does not exist.
    async fn load(&self, path: &str) -> Result<String, Failure>;
    /// Writes a record, or removes it if `text` is empty.
    async fn store(&self, path: &str, text: &str) -> Result<(), Failure>;

    /// The configuration of `node`, as [`Self::settle`] takes it. `found` is given if the node exists. Without `has_policy`, such a
    /// node keeps its own rules of admission.
    fn render(&self, node: &Node, found: Option<&Found>, has_policy: bool) -> anyhow::Result<String>;
    /// Fails unless `node` describes the node that was installed here in another way, which runs `release`.
    fn check_adoption(&self, node: &Node, found: &Found, release: &str) -> anyhow::Result<()>;
    /// How the existing node differs from `node`. Changes nothing.
    async fn compare(&self, node: &Node, found: &Found) -> Result<Differences, Failure>;
    /// Copies the release, and checks that `node` could start here and reach its `peer`. Changes no node.
    async fn prepare(&self, node: &Node, found: &Found, is_new: bool, peer: Option<(&dyn Host, &Found)>) -> Result<(), Failure>;

    /// Authorises the SSH keys of `node`, records its release if that is missing, and has it start at boot.
    async fn register(&self, node: &Node) -> Result<(), Failure>;
    /// Installs `release`. With `restarts`, a running node is restarted once.
    async fn install(&self, release: &Release, restarts: bool) -> Result<(), Failure>;
    /// Waits until nothing would delay [`Self::install`].
    async fn await_installer(&self, _release: &Release) -> Result<(), Failure> {
        Ok(())
    }
    /// Writes the node's files, and starts it, reloads it, or restarts it once it holds the maintenance lease.
    async fn settle(&self, wanted: &Wanted) -> Result<Settled, Failure>;
    /// Uninstalls the node `name`. With `how`, it first leaves its fleet.
    async fn remove(&self, name: &str, how: Option<GoArgs>, settings: &Settings) -> Result<(), Failure>;
    /// Deletes what [`Self::prepare`] has copied.
    async fn tidy(&self);
}

/// A declared node.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) host: Rc<dyn Host>,
    pub(super) wanted: NodeWanted,
    /// `None` leaves its programs as they are.
    pub(super) release: Option<Release>,
    /// The public keys that may log in to a cloud machine.
    pub(super) ssh_keys: Option<Vec<String>>,
}

/// A way to a node's operator socket. It outlasts a restart of the node, but not its replacement.
pub(crate) struct Connection {
    pub(super) socket: PathBuf,
    _tunnel: Option<Tunnel>,
}

/// How an existing node differs from its declaration.
#[derive(Debug, Default)]
pub(crate) struct Differences {
    /// The settings that change, each as `KEY = VALUE`, or as `KEY` alone if it is removed or long.
    pub(super) settings: Vec<String>,
    /// Whether one of them needs a restart, or the installed release cannot tell.
    pub(super) needs_restart: bool,
    /// Why the installed release refuses the configuration.
    pub(super) refusal: Option<String>,
    pub(super) programs: Comparison,
    /// Whether [`Host::register`] has something to do, other than for `programs`.
    pub(super) unregistered: Option<&'static str>,
}

impl dyn Host {
    /// Whether Terraform has created the place itself, so that no other fleet can be there.
    pub(super) fn is_own(&self) -> bool {
        self.machine().is_none_or(Machine::is_in_cloud)
    }

    pub(super) fn is_in_cloud(&self) -> bool {
        self.machine().is_some_and(Machine::is_in_cloud)
    }

    /// The Terraform variable that describes it, in backticks.
    pub(super) fn variable(&self) -> String {
        self.machine().map_or_else(|| "`state_dir`".to_owned(), Machine::variable)
    }

    pub(super) fn is_at(&self, route: &Machine) -> bool {
        self.machine().is_some_and(|machine| machine.has_address_of(route))
    }
}

/// The settings of `new` that `old` lacks or has otherwise, and the keys that only `old` has. Both are lists of `KEY = VALUE`.
fn changed_settings(old: &[(String, String)], new: &[(String, String)]) -> Vec<String> {
    const VALUE_LEN_MAX: usize = 40;
    let changed = new.iter().filter(|setting| !old.contains(setting));
    let changed = changed.map(|(key, value)| if value.len() > VALUE_LEN_MAX { key.clone() } else { format!("{key} = {value}") });
    let removed = old.iter().map(|(key, _)| key).filter(|key| new.iter().all(|(other, _)| other != *key));
    changed.chain(removed.cloned()).collect()
}
