//! Hooks into the control plane for the simulation and the benchmarks, beyond what [`Handles`] offers.

use std::collections::BTreeSet;
use std::sync::Arc;

use causeway_proto::id::NodeId;
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::mpsc;

use crate::base::identity::PeerStream;
use crate::base::platform::{ByteStream, Simulator};
use crate::{Alpn, Handles, MeshTls, mesh_server};

/// Installs the process's simulator, before any node starts.
///
/// # Panics
/// If there is one already.
pub fn install(simulator: impl Simulator + 'static) {
    assert!(crate::base::platform::SIMULATOR.set(Box::new(simulator)).is_ok(), "one simulation per process");
}

/// Completes the TLS handshake on an accepted connection.
pub async fn accept(tls: Arc<MeshTls>, socket: Box<dyn ByteStream>) -> Option<PeerStream> {
    let begun = MeshTls::begin_on(socket).await.ok()?;
    let (stream, peer, _) = tls.answer_on(begun, &[Alpn::GRPC]).await.ok()?;
    Some(PeerStream::new(stream, peer, tls))
}

/// Serves the node's gRPC services on accepted connections, as the mesh listener does.
///
/// # Errors
/// As [`mesh_server::serve`].
pub fn serve(
    handles: &Handles,
    incoming: mpsc::Receiver<PeerStream>,
) -> impl Future<Output = Result<(), tonic::transport::Error>> + use<> {
    let incoming = tokio_stream::wrappers::ReceiverStream::new(incoming);
    mesh_server::serve_peers(Box::pin(incoming), handles.routes.clone(), tokio_util::sync::CancellationToken::new())
}

/// Starts to write a Raft snapshot.
///
/// # Panics
/// If Raft has stopped.
pub async fn trigger_snapshot(handles: &Handles) {
    handles.status.fleet.consensus.snapshot().await.expect("Raft runs");
}

/// A node's copy of the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Applied {
    /// The index of the last applied entry.
    pub index: u64,
    /// The term and leader that proposed that entry.
    pub proposer: (u64, u64),
}

/// How far the node has applied the log.
#[must_use]
pub fn applied(handles: &Handles) -> Applied {
    let last = handles.status.fleet.consensus.machine().read(|state| state.last_applied);
    last.map(|id| Applied { index: id.index, proposer: (id.leader_id.term, id.leader_id.node_id) }).unwrap_or_default()
}

/// Whether the node has discarded its log for a recovery, so that it no longer stores what it has [`applied`].
#[must_use]
pub fn is_rebuilding(handles: &Handles) -> bool {
    handles.status.fleet.consensus.is_rebuilding()
}

/// Whether a change of voters has begun and not finished, so that a quorum is a majority of both the old and the new voters.
#[must_use]
pub fn is_changing_voters(handles: &Handles) -> bool {
    handles.status.fleet.consensus.group().unfinished_voters().is_some()
}

/// A checksum of everything that the node has applied, except individual claims.
#[must_use]
pub fn state_checksum(handles: &Handles) -> u32 {
    handles.status.fleet.consensus.machine().read(|state| {
        let owners = format!("{:?}", state.table.owners().collect::<Vec<_>>());
        crc32c::crc32c_append(crc32c::crc32c(&state.fleet.to_snapshot().encode_to_vec()), owners.as_bytes())
    })
}

/// A fleet and one of its histories. Nodes on the same side share a log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Side {
    pub fleet_id: String,
    /// The history's ID: its generation, and the node whose recovery began it.
    pub history: (u64, u64),
}

/// The membership that a node has applied.
#[derive(Debug, Clone, Default)]
pub struct Replica {
    /// `None` while the node is in no fleet, or is switching between two histories.
    pub side: Option<Side>,
    pub members: Vec<NodeId>,
    /// The nodes that were evicted, or that a recovery declared lost.
    pub removed: Vec<NodeId>,
}

#[must_use]
pub fn replica(handles: &Handles) -> Replica {
    let view = Arc::clone(&handles.status.fleet.consensus.machine().subscribe().borrow());
    let fleet = &view.fleet;
    let side =
        view.history.filter(|_| !fleet.fleet_id.is_empty()).map(|history| Side { fleet_id: fleet.fleet_id.clone(), history });
    Replica { side, members: fleet.nodes.keys().copied().collect(), removed: fleet.evicted.keys().copied().collect() }
}

/// The voters in the node's log: the old and the new ones during a change.
#[must_use]
pub fn voter_sets(handles: &Handles) -> Vec<BTreeSet<NodeId>> {
    handles.status.fleet.consensus.group().voter_sets
}

/// Takes a snapshot and purges the log behind it, if Raft runs.
#[must_use]
pub fn compact(handles: &Handles) -> BoxFuture<'static, ()> {
    let consensus = handles.status.fleet.consensus.clone();
    Box::pin(async move {
        let applied = consensus.status().applied_index;
        let mut happenings = consensus.happenings();
        if consensus.snapshot().await.is_ok() {
            while consensus.status().snapshot_index < applied {
                happenings.next().await;
            }
            consensus.purge().await;
        }
    })
}
