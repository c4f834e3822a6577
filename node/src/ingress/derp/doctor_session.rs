//! Serves a `causeway doctor` connection that an operator has admitted. It belongs to no registry, network or limit,
//! and has no access to the router. Packets that it addresses to itself are echoed, and all others are discarded.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use causeway_proto::derp::encoder;
use causeway_proto::derp::frame::Frame;
use causeway_proto::derp::handshake::server::ServerSession;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{DerpServer, UpgradedStream};
use crate::dataplane::transport::Transport;

/// Time limit of the connection, longer than a measurement takes.
const LIFETIME: Duration = Duration::from_secs(20);

/// Queue limit, higher than the number of packets that the doctor has in flight.
const QUEUED_PACKETS_MAX: usize = 32;
const READ_ROOM: usize = 32 * 1024;

pub(super) fn start(server: &DerpServer, UpgradedStream { io, buffered, permit, .. }: UpgradedStream, session: ServerSession) {
    let cancel = server.parts.cancel.clone();
    let descriptor = permit.into_descriptor();
    server.parts.spawner.spawn(async move {
        let end = cancel.run_until_cancelled(timeout(LIFETIME, echo(io, buffered, session))).await;
        tracing::debug!(?end, "a doctor's connection closed");
        drop(descriptor);
    });
}

async fn echo(io: Transport, mut buffered: BytesMut, mut session: ServerSession) -> anyhow::Result<()> {
    let key = session.login.key;
    let (mut reading, mut writing) = tokio::io::split(io);
    let (queue, mut queued) = mpsc::channel::<Bytes>(QUEUED_PACKETS_MAX);
    let read = async {
        loop {
            while let Some(frame) = session.decoder.decode(&mut buffered)? {
                if let Frame::SendPacket { dst, payload } = frame
                    && dst == key
                {
                    queue.send(payload).await?;
                }
            }
            buffered.reserve(READ_ROOM);
            if reading.read_buf(&mut buffered).await? == 0 {
                return Ok(());
            }
        }
    };
    let write = async {
        while let Some(payload) = queued.recv().await {
            writing.write_all(&[&encoder::recv_packet_header(&key, payload.len())[..], &payload].concat()).await?;
            writing.flush().await?;
        }
        Ok(())
    };
    tokio::select! {
        end = read => end,
        end = write => end,
    }
}
