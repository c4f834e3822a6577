//! A TCP proxy in front of each node's mesh port, with which the demo cuts a mesh link without privileges.
//!
//! Nodes know each other only by the addresses of these proxies. All connections come from a loopback address, so the node that
//! dials is identified by the process that holds the socket.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::base::layout::FleetDir;
use crate::install::host::sockets;
use crate::install::local::prepare;
use crate::install::ready::FleetNode;

/// How many times to search the kernel's socket table, which can omit entries while it changes.
const LOOKUPS_MAX: usize = 3;
/// The delay after a failure to accept a connection, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Configuration overrides by the name of their node, each `KEY=VALUE`.
pub(crate) type NodeOverrides = BTreeMap<String, Vec<String>>;

/// For each node's name, the ID of the process whose connections to that node are blocked.
type Blocked = BTreeMap<String, u32>;

/// The proxies' ports, which are bound before the nodes are configured.
#[derive(Debug)]
pub(crate) struct ProxyPorts(Vec<(String, SocketAddr, TcpListener)>);

impl ProxyPorts {
    pub(crate) async fn bind(nodes: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let mut ports = Vec::new();
        for node in nodes {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("failed to listen on 127.0.0.1")?;
            ports.push((node, listener.local_addr()?, listener));
        }
        Ok(Self(ports))
    }

    /// Makes each node advertise its proxy. The proxies also replace the seed addresses, which would bypass them.
    pub(crate) fn overrides(&self) -> NodeOverrides {
        let seeds: Vec<String> = self.0.iter().map(|(_, address, _)| format!("\"{address}\"")).collect();
        let seeds = format!("discovery.static=[{}]", seeds.join(","));
        let of_node = |address| vec![format!("advertise.mesh=\"{address}\""), seeds.clone(), "discovery.file=\"\"".to_owned()];
        self.0.iter().map(|(node, address, _)| (node.clone(), of_node(address))).collect()
    }

    /// Starts forwarding connections to the nodes of `fleet`.
    pub(crate) fn serve(self, fleet: &FleetDir) -> MeshProxy {
        let (blocked, tasks, cancel) = (watch::Sender::default(), TaskTracker::new(), CancellationToken::new());
        for (node, address, listener) in self.0 {
            let route = Route { fleet: fleet.clone(), node, port: address.port(), blocked: blocked.subscribe() };
            tasks.spawn(cancel.clone().run_until_cancelled_owned(route.accept(listener, tasks.clone(), cancel.clone())));
        }
        MeshProxy { blocked, _stop: cancel.drop_guard() }
    }
}

/// The running proxies. Dropping this closes every connection between the nodes.
#[derive(Debug)]
pub(crate) struct MeshProxy {
    blocked: watch::Sender<Blocked>,
    _stop: DropGuard,
}

impl MeshProxy {
    /// Closes every connection between two nodes, in both directions, and each new one until [`Self::restore`].
    pub(super) fn cut(&self, one: &FleetNode, other: &FleetNode) {
        self.blocked.send_replace(Blocked::from([(one.name.clone(), other.pid), (other.name.clone(), one.pid)]));
    }

    pub(super) fn restore(&self) {
        self.blocked.send_replace(Blocked::new());
    }
}

/// The proxy of one node.
#[derive(Clone)]
struct Route {
    fleet: FleetDir,
    node: String,
    port: u16,
    blocked: watch::Receiver<Blocked>,
}

impl Route {
    async fn accept(self, listener: TcpListener, tasks: TaskTracker, cancel: CancellationToken) {
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    tasks.spawn(cancel.clone().run_until_cancelled_owned(self.clone().carry(stream, from.port())));
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    /// Forwards a connection until either end closes it, or its link is cut. The node that dialled reports any failure.
    async fn carry(mut self, stream: TcpStream, from_port: u16) {
        if self.is_cut(from_port).await {
            return;
        }
        let Ok(mesh_port) = self.mesh_port() else { return };
        let until_cut = async { while self.blocked.changed().await.is_ok() && !self.is_cut(from_port).await {} };
        tokio::select! {
            _ = forward(stream, mesh_port) => {}
            () = until_cut => {}
        }
    }

    /// The node's mesh address. Its port is 0 until the node has started for the first time.
    fn mesh_port(&self) -> anyhow::Result<SocketAddr> {
        let spec = prepare::read_spec(&self.fleet.node(&self.node)?)?;
        Ok(SocketAddr::new(spec.bind, spec.ports.mesh))
    }

    async fn is_cut(&mut self, from_port: u16) -> bool {
        let Some(pid) = self.blocked.borrow_and_update().get(&self.node).copied() else { return false };
        let to_port = self.port;
        // Use a blocking thread, because the lookup takes milliseconds and would delay the other connections.
        tokio::task::spawn_blocking(move || may_have_dialled(pid, from_port, to_port)).await.unwrap_or(true)
    }
}

async fn forward(mut from: TcpStream, to: SocketAddr) -> std::io::Result<()> {
    let mut to = TcpStream::connect(to).await?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    copy_bidirectional(&mut from, &mut to).await.map(drop)
}

/// False if another process than `pid` holds the connection between these ports.
fn may_have_dialled(pid: u32, from_port: u16, to_port: u16) -> bool {
    let mut table = (0..LOOKUPS_MAX).flat_map(|_| sockets::tcp_sockets());
    let socket = table.find(|socket| socket.local_port == from_port && socket.remote_port == to_port && socket.inode != 0);
    socket.is_none_or(|socket| sockets::held_by(pid).contains(&socket.inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_belongs_to_the_process_that_dialled() -> anyhow::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let stream = TcpStream::connect(listener.local_addr()?).await?;
        let (from_port, to_port) = (stream.local_addr()?.port(), stream.peer_addr()?.port());
        assert!(may_have_dialled(std::process::id(), from_port, to_port));
        assert!(!may_have_dialled(std::os::unix::process::parent_id(), from_port, to_port));
        Ok(())
    }
}
