//! Serves a prober: a DERP connection that another node opens to test this one.
//!
//! The connection is not in the client registry, belongs to no network and counts towards no connection limit. Its packets can
//! reach only the mailboxes in which nodes receive their probe packets.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::derp::encoder;
use causeway_proto::derp::frame::Frame;
use causeway_proto::derp::handshake::server::ServerSession;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{DerpServer, UpgradedStream};
use crate::dataplane::router::probes::Mailbox;
use crate::dataplane::transport::Transport;
use crate::ingress::derp::prober_keys::node_of_mailbox;

/// Time limit of the connection, longer than a prober waits for its packet.
const LIFETIME: Duration = Duration::from_secs(15);

pub(super) fn start(server: &DerpServer, UpgradedStream { io, buffered, permit, .. }: UpgradedStream, session: ServerSession) {
    let mailbox = Mailbox::open(Arc::clone(&server.parts.router), session.login.key);
    let (cancel, descriptor) = (server.parts.cancel.clone(), permit.into_descriptor());
    server.parts.spawner.spawn(async move {
        let end = cancel.run_until_cancelled(timeout(LIFETIME, relay(io, buffered, session, mailbox))).await;
        tracing::debug!(?end, "a prober's connection closed");
        drop(descriptor);
    });
}

async fn relay(
    mut io: Transport,
    mut buffered: BytesMut,
    mut session: ServerSession,
    mut mailbox: Mailbox,
) -> anyhow::Result<()> {
    loop {
        while let Some(frame) = session.decoder.decode(&mut buffered)? {
            if let Frame::SendPacket { dst, payload } = frame {
                mailbox.send(node_of_mailbox(&dst), dst, payload);
            }
        }
        tokio::select! {
            read = io.read_buf(&mut buffered) => if read? == 0 {
                return Ok(());
            },
            Some(packet) = mailbox.recv() => {
                io.write_all(&[&encoder::recv_packet_header(&packet.src, packet.payload.len())[..], &packet.payload].concat()).await?;
                io.flush().await?;
            }
        }
    }
}
