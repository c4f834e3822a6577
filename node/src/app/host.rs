//! The interface between a node and the program that runs it, and its implementation for `causewayd`.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use anyhow::Context;
use causeway_control::presence::PresenceView;
use causeway_proto::key::NodePublic;
use tokio_util::sync::CancellationToken;

use super::pod::Pod;
use super::{Options, disk};
use crate::base::lifecycle::ready_file::{Ready, ReadyFile, ReadyFileError};
use crate::base::lifecycle::shutdown::{Signals, Wanted};
use crate::base::lifecycle::{leash, service_manager};
use crate::dataplane::derp_mesh::Derpers;
use crate::dataplane::forward::Accounting;
use crate::dataplane::router::Router;
use crate::ingress::derp::frontend::Frontend;

/// The parts of a started node that its host may use.
#[derive(Clone)]
pub(crate) struct Serving {
    pub(crate) ready: Ready,
    pub(crate) view: Arc<PresenceView>,
    pub(crate) router: Arc<Router>,
    pub(crate) derpers: Arc<Derpers>,
    pub(crate) accounting: Arc<Accounting>,
    pub(crate) frontend: Weak<Frontend>,
    pub(crate) server_key: NodePublic,
}

/// The owner of the listener at `derp.listen`, and of its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DerpListener {
    Node,
    /// The program that embeds the node owns the listener, and passes upgraded connections to the node.
    Host,
}

/// Controls a node and observes its lifecycle.
pub(crate) trait Host {
    fn derp_listener(&self) -> DerpListener {
        DerpListener::Node
    }

    /// Waits for the next request to reload or stop. Cancel safe.
    async fn next_request(&mut self) -> Wanted;

    /// Waits for a request to stop, and returns its cause. Cancel safe.
    async fn stop_requested(&mut self) -> &'static str {
        loop {
            if let Wanted::End(cause) = self.next_request().await {
                return cause;
            }
        }
    }

    /// Called when the node cannot start until an operator enrols it.
    fn awaiting_enrolment() {}

    /// Called when the node begins to accept clients. An error stops the node.
    fn serving(&mut self, node: &Serving) -> anyhow::Result<()>;

    /// Called when a published address has changed. An error stops the node.
    fn listeners_changed(&mut self, ready: &Ready) -> anyhow::Result<()>;

    /// Called when graceful shutdown begins.
    fn stopping(&self) {}

    /// Called when the node is about to stop in order to rejoin its fleet, or to use restored keys. Returns whether it may start
    /// again under this host.
    fn restarting(&mut self) -> bool {
        false
    }
}

/// A process dedicated to one node: signals, `--leash`, `--ready-file`, systemd and Kubernetes.
pub(super) struct Process {
    signals: Signals,
    /// Cancelled when the lock on the `--leash` file is released, and never without that option.
    leash_released: CancellationToken,
    ready_path: Option<PathBuf>,
    ready_file: Option<ReadyFile>,
    /// The contents for the ready file, while the disk refuses to write them.
    unwritten: Option<Ready>,
    data_dir: PathBuf,
    pod: Option<Pod>,
}

impl Process {
    pub(super) fn new(options: &Options, data_dir: &Path, name: &str) -> anyhow::Result<Self> {
        let signals = Signals::catch().context("failed to install signal handlers")?;
        let leash_released = options.leash.as_deref().map(leash::watch).transpose()?.unwrap_or_default();
        if let Some(Err(error)) = options.ready_file.as_deref().map(ReadyFile::clear)
            && !disk::refuses_writes(data_dir)
        {
            return Err(error.into());
        }
        let pod = Pod::from_environment(data_dir);
        if let Some(pod) = &pod {
            pod.rejoin_if_evicted(name)?;
        }
        let (ready_path, data_dir) = (options.ready_file.clone(), data_dir.to_owned());
        Ok(Self { signals, leash_released, ready_path, ready_file: None, unwritten: None, data_dir, pod })
    }

    fn write_ready_file(&mut self) -> Result<(), ReadyFileError> {
        if let (Some(path), Some(ready)) = (&self.ready_path, &self.unwritten) {
            match &self.ready_file {
                Some(file) => file.replace(ready)?,
                None => self.ready_file = Some(ReadyFile::write(path, ready)?),
            }
        }
        self.unwritten = None;
        Ok(())
    }
}

impl Host for Process {
    async fn next_request(&mut self) -> Wanted {
        loop {
            tokio::select! {
                signal = self.leash_released.run_until_cancelled(self.signals.next()) => {
                    return signal.unwrap_or(Wanted::End("the lock on the --leash file was released"));
                }
                () = tokio::time::sleep(disk::RETRY_INTERVAL), if self.unwritten.is_some() => drop(self.write_ready_file()),
            }
        }
    }

    fn awaiting_enrolment() {
        service_manager::waiting("waiting for the mesh key");
    }

    fn serving(&mut self, node: &Serving) -> anyhow::Result<()> {
        if let Some(pod) = &self.pod {
            pod.record_serving();
        }
        self.listeners_changed(&node.ready)?;
        service_manager::ready();
        Ok(())
    }

    fn listeners_changed(&mut self, ready: &Ready) -> anyhow::Result<()> {
        self.unwritten = Some(ready.clone());
        match self.write_ready_file() {
            Err(error) if disk::refuses_writes(&self.data_dir) => {
                tracing::warn!(%error, "failed to write the ready file; retrying until the disk accepts writes");
                Ok(())
            }
            written => Ok(written?),
        }
    }

    fn stopping(&self) {
        service_manager::stopping();
    }

    fn restarting(&mut self) -> bool {
        self.ready_file = None;
        true
    }
}
