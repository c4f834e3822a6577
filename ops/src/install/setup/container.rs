//! `init` and `join` as the command of a container, which runs at each start.
//!
//! A command is applied once. After that it only starts the node, which therefore needs no token, DNS, fleet or Headscale.

use std::future::pending;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use causeway_proto::tunnel::ticket::{Kind, secret_hash, token_id};
use causeway_secret_file::input;
use futures::StreamExt;
use futures::stream::BoxStream;
use rustix::process::{Signal, geteuid};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use super::installation::{Installation, Location, VOLUME_DIR};
use super::link_token;
use crate::base::failure::Failure;
use crate::base::files::{remove_file, write_atomically};
use crate::base::output::note;
use crate::base::signals;
use crate::client::token::TokenClient;
use crate::install::container::stored_name;
use crate::install::host::{Runner, eviction};
use crate::install::paths::{CONFIG, DATA};

const RECORD_FILE: &str = "command.json";
const RECORD_VERSION: u32 = 1;
/// The file with the error that ended the container before it had a node to run.
const FAILURE_FILE: &str = "failure";

#[derive(Debug)]
pub(crate) struct Container {
    pub(crate) volume: PathBuf,
    link_token_file: Option<PathBuf>,
    /// The digest of the container's command. The command itself may contain secrets.
    command: String,
}

pub(crate) enum Role<'a> {
    Init,
    /// The token as the operator typed it, not yet parsed.
    Join {
        token: &'a str,
    },
}

impl Role<'_> {
    /// The ID of the join token. `None` if the token cannot be read, which is no error because an existing member does not need
    /// it.
    fn token_id(&self) -> Option<String> {
        match self {
            // Standard input can be read only once.
            Self::Init | Self::Join { token: "-" } => None,
            Self::Join { token } => Some(token_id(&secret_hash(TokenClient::new(Kind::Join, token).ok()?.ticket.secret()))),
        }
    }
}

/// The record, in the volume, of the container command that was applied last.
#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    command: String,
    token_id: Option<String>,
    /// Why an edited command has failed.
    failure: Option<String>,
}

impl Record {
    fn file(volume: &Path) -> PathBuf {
        volume.join(VOLUME_DIR).join(RECORD_FILE)
    }

    fn read(volume: &Path) -> Option<Self> {
        let record: Self = serde_json::from_slice(&input::read(Self::file(volume), input::SMALL).ok()?).ok()?;
        (record.version == RECORD_VERSION).then_some(record)
    }
}

fn command_digest(words: &[String]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(words.join("\0")))
}

/// Why the edited command of a container has failed, if `socket` is in its volume.
pub(crate) fn failed_edit(socket: &Path) -> Option<String> {
    Record::read(socket.parent()?)?.failure
}

/// The error with which the container exited if it could not set up a node. `socket` is in its volume. The container engine keeps
/// restarting such a container.
pub(crate) fn failed_setup(socket: &Path) -> Option<String> {
    input::read_string(socket.parent()?.join(VOLUME_DIR).join(FAILURE_FILE)).ok()
}

/// Whether `socket` is in the volume of a container whose command is `init` or `join`.
pub(crate) fn has_command(socket: &Path) -> bool {
    socket.parent().and_then(Record::read).is_some()
}

impl Container {
    /// `None` if root has mounted the configuration's usual directory. The commands then act as on a server.
    pub(crate) fn new(words: &[String], link_token_file: Option<PathBuf>) -> Option<Self> {
        let mut devices = Path::new(CONFIG).ancestors().skip(1).map_while(|dir| Some(dir.metadata().ok()?.dev()));
        let is_mounted = devices.next().is_some_and(|device| Some(device) != devices.next());
        if is_mounted && geteuid().is_root() {
            return None;
        }
        let volume = std::env::var_os("CAUSEWAYD_DATA_DIR").map_or_else(|| DATA.into(), PathBuf::from);
        Some(Self { volume, link_token_file, command: command_digest(words) })
    }

    /// Calls `set_up` if the command is new, and runs the node until the container is stopped.
    pub(crate) async fn run(
        &self,
        role: Role<'_>,
        set_up: impl AsyncFnOnce(&mut Installation, &CancellationToken) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let stop = signals::terminated()?;
        let hangups = signals::receive(&[Signal::HUP])?;
        let mut installation = Installation::open(Location::Volume(&self.volume), false)?;
        // Kubernetes adds group access to the files of a volume.
        installation.key_files().iter().for_each(|file| causeway_secret_file::restrict(file));
        let mut outcome = self.apply(&role, &mut installation, async |installation| set_up(installation, &stop).await).await;
        let failure_file = self.volume.join(VOLUME_DIR).join(FAILURE_FILE);
        if let Err(failure) = &outcome {
            drop(write_atomically(&failure_file, &failure.to_string(), 0o600));
        } else {
            drop(remove_file(&failure_file));
            outcome = stop.run_until_cancelled(self.serve(&role, &mut installation, hangups)).await.unwrap_or(Ok(()));
        }
        installation.stop().await?;
        outcome
    }

    /// Applies the container's command if it is new. Fails unless there is a node to run afterwards.
    async fn apply(
        &self,
        role: &Role<'_>,
        installation: &mut Installation,
        set_up: impl AsyncFnOnce(&mut Installation) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if let (Role::Init, Some(file), None) = (role, &self.link_token_file, stored_name(&self.volume)) {
            link_token::check_unused(file)?;
        }
        let last = Record::read(&self.volume).filter(|_| installation.existing.is_some());
        let token_id = role.token_id();
        if let Some(last) = &last {
            let has_new_token = token_id.is_some() && token_id != last.token_id;
            // Do not join again with the old token: a container restart would then undo `causeway node leave`.
            if !has_new_token && (last.command == self.command || self.has_left()) {
                return Ok(());
            }
            // Clear the recorded command first. A change can fail halfway, and the previous command must then be applied again
            // too.
            drop(self.write(String::new(), last.token_id.clone(), None));
        }
        let Err(failure) = set_up(installation).await else { return Ok(self.record(token_id)?) };
        // An unfinished `init` may have left a node that admits nobody.
        let is_complete = last.is_some() || matches!(role, Role::Join { .. });
        if !is_complete || !installation.file.exists() || self.has_left() {
            return Err(failure);
        }
        if let Some(last) = last {
            drop(self.write(String::new(), last.token_id, Some(failure.to_string())));
        }
        note(&format!(
            "warning: {failure}\nThe node runs with the settings that it has, and the next start tries this command again."
        ));
        Ok(())
    }

    async fn serve(
        &self,
        role: &Role<'_>,
        installation: &mut Installation,
        hangups: BoxStream<'_, Signal>,
    ) -> Result<(), Failure> {
        let socket = installation.host.socket.clone();
        let share_token = async {
            if let Some(file) = &self.link_token_file {
                link_token::share(file, &socket).await;
            }
            pending().await
        };
        let ended = match installation.start().await.map(drop) {
            Ok(()) => tokio::select! { ended = await_exit(installation, hangups) => ended, never = share_token => never },
            failed => failed,
        };
        if !self.has_left() {
            return Ok(ended?);
        }
        self.record(role.token_id().or_else(|| Record::read(&self.volume)?.token_id))?;
        // Stay idle, because the container engine would keep restarting a container that exits.
        note("this node has left its fleet, and stays stopped: remove the container, or restart it with `join` and a new token");
        pending().await
    }

    fn has_left(&self) -> bool {
        eviction::check_may_start(&self.volume).is_err()
    }

    /// Notes that the command has been applied.
    pub(crate) fn record(&self, token_id: Option<String>) -> anyhow::Result<()> {
        self.write(self.command.clone(), token_id, None)
    }

    fn write(&self, command: String, token_id: Option<String>, failure: Option<String>) -> anyhow::Result<()> {
        let record = Record { version: RECORD_VERSION, command, token_id, failure };
        write_atomically(&Record::file(&self.volume), &serde_json::to_string(&record)?, 0o600)
    }
}

/// Waits for the node to exit, and forwards `signals` to it meanwhile. Any exit is an error, because none was requested.
async fn await_exit(installation: &mut Installation, mut signals: BoxStream<'_, Signal>) -> anyhow::Result<()> {
    while let Runner::Foreground(node) = &mut installation.host.runner
        && let Some(child) = node.child()
    {
        tokio::select! {
            ended = child.wait() => return Err(anyhow!("the node has exited ({})", ended.context("causewayd")?)),
            Some(signal) = signals.next() => node.signal(signal),
        }
    }
    Err(anyhow!("another container runs the node of this volume"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the record were not recognised, an upgrade would apply the container's command again.
    #[test]
    fn the_command_that_release_0_5_0_recorded_is_recognised() {
        let stored = causeway_test_support::document("control/tests/stored/0.5.0/container/setup/command.json");
        let volume = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(volume.path().join("setup")).expect("created");
        std::fs::write(volume.path().join("setup/command.json"), stored).expect("written");
        let words = ["init", "127.0.0.1", "--open", "--region", "fra"].map(str::to_owned);
        assert_eq!(Record::read(volume.path()).expect("a record").command, command_digest(&words));
    }
}
