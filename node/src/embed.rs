//! Runs a node inside another program.
//!
//! [`Node::start`] takes the configuration file of `causewayd`, and [`Node::start_with`] a [`Config`] that needs no file. The program
//! can then serve DERP from its own HTTP server with a [`DerpHandler`], receive the packets for a key with its own
//! [`PacketForwarder`], send packets, and watch clients connect and disconnect.
//!
//! The node runs on its own threads and raises the process's soft limit on open files. It installs no signal handler and no `tracing`
//! subscriber, so `[log]` and `[otlp]` have no effect: its events go to the program's subscriber.
//!
//! # Example
//!
//! ```no_run
#![doc = include_str!("../examples/embed.rs")]
//! ```

mod config;
mod connections;
mod forwarder;
mod handler;

use std::path::Path;
use std::sync::{Arc, Weak};

use anyhow::Context;
use causeway_proto::limits::PACKET_LEN_MAX;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::app::host::{DerpListener, Host, Serving};
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::shutdown::Wanted;
use crate::dataplane::forward::Neighbour;
use crate::dataplane::router::decide::Arrival;
use crate::{Ready, app};
use config::Loaded;

pub use crate::dataplane::forward::chain::ForwarderChain;
pub use crate::dataplane::forward::{DropReason, PacketForwarder, Verdict};
pub use causeway_proto::key::{NodePrivate, NodePublic};
pub use causeway_proto::packet::{ClientPacket, Payload};
pub use config::Config;
pub use connections::{ConnectionChange, ConnectionWatcher};
pub use forwarder::ForwarderGuard;
pub use handler::DerpHandler;

/// Why a running node refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The node has stopped; [`Node::shutdown`] returns the cause.
    #[error("the node has stopped")]
    Stopped,
    /// The node cannot claim another key.
    #[error("the node has reached its limit of claimed keys")]
    TooManyKeys,
    /// The payload has this many bytes, more than DERP allows.
    #[error("invalid payload of {0} bytes: expected at most {PACKET_LEN_MAX}")]
    PayloadTooLong(usize),
    /// The packet was dropped at this node.
    #[error("the packet was dropped: {}", .0.label())]
    Dropped(DropReason),
    /// The node is drained or shutting down, or has reached a connection limit.
    #[error("the node is not accepting this connection: it is drained or at a connection limit")]
    NotAccepting,
}

/// A running node. Dropping it starts a graceful shutdown; [`Self::shutdown`] also waits for it.
pub struct Node {
    serving: Serving,
    ready: watch::Receiver<Ready>,
    stop: DropGuard,
    stopped: CancellationToken,
    result: oneshot::Receiver<anyhow::Result<()>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("name", &self.serving.ready.name).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node and returns once it accepts clients. Each override is `KEY=VALUE`, as for `causewayd --set`.
    ///
    /// # Errors
    /// The configuration is invalid, or the node cannot bind a listener or open its data directory.
    pub async fn start(config_file: impl AsRef<Path>, overrides: &[&str]) -> anyhow::Result<Self> {
        let config = Config::from_file(config_file.as_ref());
        Self::start_with(overrides.iter().map(ToString::to_string).fold(config, Config::with_override)).await
    }

    /// Starts a node from a configuration value, and returns once it accepts clients.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with(config: Config) -> anyhow::Result<Self> {
        let ((on_start, started), (on_exit, result)) = (oneshot::channel(), oneshot::channel());
        let host = Program {
            derp_listener: config.derp_listener(),
            stop: CancellationToken::new(),
            on_start: Some(on_start),
            ready: None,
        };
        let stop = host.stop.clone().drop_guard();
        let stopped = CancellationToken::new();
        let running = stopped.clone().drop_guard();
        let thread = std::thread::Builder::new().name("causeway".to_owned()).spawn(move || {
            let _running = running;
            drop(on_exit.send(run(host, config)));
        });
        thread.context("failed to start the node's thread")?;
        let Ok((serving, ready)) = started.await else {
            result.await.context("the node panicked")??;
            return Err(Error::Stopped.into());
        };
        Ok(Self { serving, ready, stop, stopped, result })
    }

    /// The node's identity and current listener addresses.
    #[must_use]
    pub fn ready(&self) -> Ready {
        self.ready.borrow().clone()
    }

    /// Returns a handler for the `/derp` route of the program's HTTP server. It works with or without the node's own listener.
    #[must_use]
    pub fn derp_handler(&self) -> DerpHandler {
        DerpHandler { frontend: Weak::clone(&self.serving.frontend), server_key: self.serving.server_key }
    }

    /// Routes the fleet's packets for `key` to `forwarder`, until the guard is dropped.
    ///
    /// - The forwarder runs on the node's packet threads. It must only enqueue, and never block.
    /// - Each packet is offered once. Any result but [`Verdict::Queued`], a panic included, is counted as a drop. To try several
    ///   alternatives for one packet, use a [`ForwarderChain`] inside the forwarder.
    /// - A client connected to the fleet with the same key takes precedence. Of several forwarders for a key at one node, the oldest does.
    /// - Presence and metrics show the key as a client of a meshed derper. DERP's one-hop rule applies too: the forwarder gets no
    ///   packet that an upstream derper forwarded.
    ///
    /// # Errors
    /// [`Error::Stopped`] or [`Error::TooManyKeys`].
    pub fn add_packet_forwarder(
        &self,
        key: NodePublic,
        forwarder: impl PacketForwarder<ClientPacket> + 'static,
    ) -> Result<ForwarderGuard, Error> {
        ForwarderGuard::register(self.running()?, key, Arc::new(forwarder))
    }

    /// Enqueues a packet for its destination anywhere in the fleet. The source is not checked, and delivery is best effort.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::PayloadTooLong`] or [`Error::Dropped`].
    pub fn send(&self, packet: ClientPacket) -> Result<(), Error> {
        let node = self.running()?;
        if packet.payload.len() > PACKET_LEN_MAX {
            return Err(Error::PayloadTooLong(packet.payload.len()));
        }
        node.accounting.accepted(Neighbour::Derper, &packet.payload);
        node.router.route(&Arrival::Client, packet).map_err(Error::Dropped)
    }

    /// Watches the DERP clients of this node, starting with those already connected.
    #[must_use]
    pub fn watch_connections(&self) -> ConnectionWatcher {
        ConnectionWatcher::new(Arc::clone(&self.serving.view), self.stopped.clone())
    }

    /// Waits until the node stops by itself, for example after an eviction. Cancel safe.
    pub async fn stopped(&self) {
        self.stopped.cancelled().await;
    }

    /// Stops the node gracefully, and waits until it has released its ports and data directory.
    ///
    /// # Errors
    /// The node had already stopped, for this reason.
    pub async fn shutdown(self) -> anyhow::Result<()> {
        drop(self.stop);
        self.result.await.context("the node panicked")?
    }

    fn running(&self) -> Result<&Serving, Error> {
        if self.stopped.is_cancelled() { Err(Error::Stopped) } else { Ok(&self.serving) }
    }
}

fn run(host: Program, config: Config) -> anyhow::Result<()> {
    let Loaded { config, source, temporary_dir } = config.load()?;
    let runtimes =
        Runtimes::start(config.runtime.control, config.runtime.packet).context("failed to start the node's runtimes")?;
    // Boxed because a spawned thread has a small stack.
    let result = runtimes.block_on(Box::pin(app::run_in(host, config, (source, None), &runtimes, &CancellationToken::new())));
    runtimes.stop();
    drop(temporary_dir);
    result
}

/// The embedding program, as the node's host.
struct Program {
    derp_listener: DerpListener,
    stop: CancellationToken,
    on_start: Option<oneshot::Sender<(Serving, watch::Receiver<Ready>)>>,
    ready: Option<watch::Sender<Ready>>,
}

impl Host for Program {
    fn derp_listener(&self) -> DerpListener {
        self.derp_listener
    }

    async fn next_request(&mut self) -> Wanted {
        self.stop.cancelled().await;
        Wanted::End("requested by the embedding program")
    }

    fn serving(&mut self, node: &Serving) -> anyhow::Result<()> {
        let ready = self.ready.insert(watch::Sender::new(node.ready.clone())).subscribe();
        if let Some(on_start) = self.on_start.take() {
            // The send fails if the caller gave up waiting, and that has also cancelled `stop`.
            drop(on_start.send((node.clone(), ready)));
        }
        Ok(())
    }

    fn listeners_changed(&mut self, ready: &Ready) -> anyhow::Result<()> {
        if let Some(sender) = &self.ready {
            sender.send_replace(ready.clone());
        }
        Ok(())
    }
}
