//! The interface between a node and the program that runs it, and its implementation for `causewayd`.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use anyhow::Context;
use causeway_control::presence::PresenceView;
use causeway_proto::key::NodePublic;
use tokio_util::sync::CancellationToken;

use super::Options;
use crate::base::lifecycle::ready_file::{Ready, ReadyFile};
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
    /// The host passes upgraded connections to the node.
    Host,
}

/// Controls a node and observes its lifecycle.
pub(crate) trait Host {
    fn derp_listener(&self) -> DerpListener {
        DerpListener::Node
    }

    /// Waits for a request to reload or stop. Cancel safe.
    async fn next_request(&mut self) -> Wanted;

    /// Waits for a request to stop, and returns its cause. Cancel safe.
    async fn stop_requested(&mut self) -> &'static str {
        loop {
            if let Wanted::End(cause) = self.next_request().await {
                return cause;
            }
        }
    }

    /// The node cannot start until an operator enrols it.
    fn awaiting_enrolment() {}

    /// The node accepts clients. An error stops it.
    fn serving(&mut self, node: &Serving) -> anyhow::Result<()>;

    /// A published address changed. An error stops the node.
    fn listeners_changed(&self, ready: &Ready) -> anyhow::Result<()>;

    /// Graceful shutdown has begun.
    fn stopping(&self) {}

    /// The node is about to stop in order to rejoin its fleet. Returns whether it may start again under this host.
    fn restarting(&mut self) -> bool {
        false
    }
}

/// A process dedicated to one node: signals, `--leash`, `--ready-file` and systemd.
pub(super) struct Process {
    signals: Signals,
    /// Never cancelled without `--leash`.
    leash_released: CancellationToken,
    ready_path: Option<PathBuf>,
    ready_file: Option<ReadyFile>,
}

impl Process {
    pub(super) fn new(options: &Options) -> anyhow::Result<Self> {
        let signals = Signals::catch().context("failed to install signal handlers")?;
        let leash_released = options.leash.as_deref().map(leash::watch).transpose()?.unwrap_or_default();
        if let Some(path) = &options.ready_file {
            ReadyFile::clear(path)?;
        }
        Ok(Self { signals, leash_released, ready_path: options.ready_file.clone(), ready_file: None })
    }
}

impl Host for Process {
    async fn next_request(&mut self) -> Wanted {
        let signal = self.leash_released.run_until_cancelled(self.signals.next()).await;
        signal.unwrap_or(Wanted::End("the lock on the --leash file was released"))
    }

    fn awaiting_enrolment() {
        service_manager::waiting("waiting for the mesh key");
    }

    fn serving(&mut self, node: &Serving) -> anyhow::Result<()> {
        self.ready_file = self.ready_path.as_ref().map(|path| ReadyFile::write(path, &node.ready)).transpose()?;
        service_manager::ready();
        Ok(())
    }

    fn listeners_changed(&self, ready: &Ready) -> anyhow::Result<()> {
        Ok(self.ready_file.as_ref().map_or(Ok(()), |file| file.replace(ready))?)
    }

    fn stopping(&self) {
        service_manager::stopping();
    }

    fn restarting(&mut self) -> bool {
        self.ready_file = None;
        true
    }
}
