//! Queues of quicpipe datagrams for other nodes, each written to a mesh stream. A queue may drop datagrams, which the peers' QUIC
//! connections then retransmit.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_control::Alpn;
use causeway_proto::id::NodeId;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::mesh::streams::Streams;

/// The mesh protocol on which nodes forward peers' datagrams.
pub(super) const MESH: Alpn = Alpn("causeway-quicpipe/1");

/// Maximum batches queued for one node. A longer queue would only add delay.
const WAITING_MAX: usize = 512;

/// Size of the write buffer.
const WRITE_LEN: usize = 64 << 10;

/// Pause before redialling a node that is unreachable or has quicpipe disabled.
const PAUSE: Duration = Duration::from_secs(1);

/// One queue for each node. Queues are created on demand and never removed, since a fleet has few
/// nodes.
pub(super) struct Links {
    streams: Arc<Streams>,
    packet: Handle,
    tasks: Tasks,
    to: Mutex<HashMap<NodeId, mpsc::Sender<Bytes>>>,
}

impl Links {
    pub(super) fn new(streams: Arc<Streams>, packet: Handle, tasks: Tasks) -> Self {
        Self { streams, packet, tasks, to: Mutex::default() }
    }

    /// Queues records for a node. Returns false if the queue is full.
    pub(super) fn push(&self, node: NodeId, records: Bytes) -> bool {
        self.to.lock().entry(node).or_insert_with(|| self.open(node)).try_send(records).is_ok()
    }

    fn open(&self, node: NodeId) -> mpsc::Sender<Bytes> {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        let (streams, cancel) = (Arc::clone(&self.streams), self.tasks.cancel.clone());
        self.tasks.spawn_on(&self.packet, async move {
            cancel.run_until_cancelled(carry(streams, node, waiting)).await;
        });
        sender
    }
}

async fn carry(streams: Arc<Streams>, node: NodeId, mut waiting: mpsc::Receiver<Bytes>) {
    while let Some(first) = waiting.recv().await {
        match streams.open(node, MESH).await {
            Ok(stream) => {
                let ended = write(BufWriter::with_capacity(WRITE_LEN, stream), first, &mut waiting).await;
                tracing::debug!(%node, ?ended, "outgoing quicpipe link closed");
            }
            Err(error) => {
                tracing::debug!(%error, "failed to open a quicpipe link");
                sleep(PAUSE).await;
                while waiting.try_recv().is_ok() {}
            }
        }
    }
}

/// Writes queued records until the other node closes the stream. That node never sends on it.
async fn write(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    first: Bytes,
    waiting: &mut mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut next = Some(first);
    while let Some(records) = next {
        stream.write_all(&records).await?;
        next = match waiting.try_recv() {
            Ok(records) => Some(records),
            Err(_) => {
                stream.flush().await?;
                tokio::select! {
                    next = waiting.recv() => next,
                    _ = stream.read_u8() => None,
                }
            }
        };
    }
    Ok(())
}
