//! Binds, serves and closes the old DERP and STUN listeners that only the node's previous DERP map entries need.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio_util::sync::{CancellationToken, DropGuard};

use super::served::Served;
use crate::ingress::derp::frontend::Frontend;
use crate::ingress::stun::{StunServer, StunSettings};
use crate::server::http::Port;
use crate::server::listener::tcp::{BindError, Listener};
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::Door;

pub(super) struct Ports {
    pub(super) derp: Sockets<Listener>,
    pub(super) stun: Sockets<StunServer>,
}

impl Ports {
    /// Binds the additional listeners. The configured ones must be bound already.
    pub(super) fn bind(
        previous: &mut [Served],
        current: &Served,
        stun: Option<StunSettings>,
        cancel: &CancellationToken,
    ) -> Self {
        let mut ports = Self { derp: Sockets::new(current.derp, cancel), stun: Sockets::new(current.stun, cancel) };
        for served in previous {
            if let Some(address) = served.derp_listener(current)
                && ports.derp.bind(address, || Listener::bind("derp.listen", address)).is_err_and(|error| error.is_taken())
            {
                served.derp = None;
            }
            if let (Some(address), Some(mut settings)) = (served.stun_listener(current), stun) {
                settings.section.listen = address;
                if ports.stun.bind(address, || StunServer::bind(settings)).is_err_and(|error| error.is_taken()) {
                    served.stun = None;
                }
            }
        }
        ports
    }

    pub(super) fn serve(&mut self, node: &NodeContext) {
        for (server, cancel) in self.stun.waiting.drain(..) {
            server.serve(node, cancel);
        }
        for (listener, cancel) in self.derp.waiting.drain(..) {
            let Some(front) = node.handles.get::<Arc<Frontend>>() else { return };
            let gate = Arc::clone(&node.gate);
            let accepts = node.ports.accept(Port::Derp.label());
            let take = move |socket, remote| front.take(Port::Derp, socket, remote);
            node.tasks.spawn_on(&node.control, async move { listener.run_behind(&gate, cancel, accepts, take).await });
        }
    }

    /// Closes the listeners that none of the `previous` entries needs. Accepted connections stay
    /// open.
    pub(super) fn retain(&mut self, previous: &[&Served], current: &Served) {
        self.derp.open.retain(|address, _| previous.iter().any(|served| served.derp_listener(current) == Some(*address)));
        self.stun.open.retain(|address, _| previous.iter().any(|served| served.stun_listener(current) == Some(*address)));
    }
}

/// The listeners of one protocol.
pub(super) struct Sockets<S> {
    configured: Option<SocketAddr>,
    open: BTreeMap<SocketAddr, DropGuard>,
    /// The listeners that are bound, but not served yet.
    waiting: Vec<(S, CancellationToken)>,
    cancel: CancellationToken,
}

impl<S> Sockets<S> {
    fn new(configured: Option<SocketAddr>, cancel: &CancellationToken) -> Self {
        Self { configured, open: BTreeMap::new(), waiting: Vec::new(), cancel: cancel.clone() }
    }

    pub(super) fn listens_at(&self, address: SocketAddr) -> bool {
        self.configured == Some(address) || self.open.contains_key(&address)
    }

    fn bind(&mut self, address: SocketAddr, bind: impl FnOnce() -> Result<S, BindError>) -> Result<(), BindError> {
        if !self.listens_at(address) {
            let socket = bind().inspect_err(|error| tracing::info!(%error, "failed to bind a previous entry's port"))?;
            let cancel = self.cancel.child_token();
            self.open.insert(address, cancel.clone().drop_guard());
            self.waiting.push((socket, cancel));
        }
        Ok(())
    }
}
