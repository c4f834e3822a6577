//! Runs a logged-in link to an upstream derper: reads its list of clients, and writes packets for them.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use causeway_client::{LoggedIn, READ_TIMEOUT};
use causeway_proto::derp::decoder::DecodeError;
use causeway_proto::derp::encoder;
use causeway_proto::derp::frame::{Frame, PresentFlags};
use causeway_proto::derp::handshake::client::ClientSession;
use causeway_proto::key::NodePublic;
use causeway_proto::packet::ClientPacket;
use parking_lot::Mutex;
use tokio::time::sleep_until;

use super::table::Derpers;
use super::{DerpMeshParts, DerperLink};
use crate::base::lifecycle::clock::now;
use crate::dataplane::pump::reader::{self, FrameHandler, ReaderEnd};
use crate::dataplane::pump::writer::{self, Encode, WriterEnd, WriterLimits};

/// How a link ended.
#[derive(Debug)]
pub(super) enum LinkEnd {
    Reader(ReaderEnd<DecodeError>),
    Writer(WriterEnd),
    Silent,
    /// The address is this node's.
    Own,
    /// The address is that of another node of the fleet.
    Sibling,
}

impl LinkEnd {
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Reader(ReaderEnd::Eof { .. }) => "eof",
            Self::Reader(ReaderEnd::Io(_)) => "read_error",
            Self::Reader(ReaderEnd::Refused(error)) => error.reason(),
            Self::Reader(ReaderEnd::Cancelled) | Self::Writer(WriterEnd::Closed | WriterEnd::Cancelled) => "closed",
            Self::Writer(WriterEnd::Stalled) => "write_stalled",
            Self::Writer(WriterEnd::Io(_)) => "write_error",
            Self::Silent => "silent",
            Self::Own => "own",
            Self::Sibling => "sibling",
        }
    }
}

impl std::fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Reader(ReaderEnd::Refused(error)) => error.fmt(f),
            Self::Reader(ReaderEnd::Io(error)) | Self::Writer(WriterEnd::Io(error)) => error.fmt(f),
            _ => f.write_str(self.reason()),
        }
    }
}

/// Watches the derper and forwards packets to it until the link closes. Removes all keys learned on it, even if cancelled.
pub(super) async fn run(logged_in: LoggedIn, parts: &DerpMeshParts) -> LinkEnd {
    let (io, buffered, session) = logged_in.into_parts();
    let (read_half, mut write_half) = tokio::io::split(io);
    let link = Arc::new(DerperLink::new(parts.pump.clone()));
    link.outbox().push_control(Frame::WatchConns).expect("the lane is empty");
    let heard = Mutex::new(now());
    let mut handler = LinkHandler {
        session,
        heard: &heard,
        own: parts.server_key.public(),
        learned: Learned { derpers: Arc::clone(&parts.derpers), link: Arc::clone(&link), keys: HashSet::new() },
    };
    let (cancel, mut encode) = (parts.cancel.child_token(), LinkEncode);
    let end = tokio::select! {
        end = reader::run(read_half, buffered, &mut handler, &cancel) => LinkEnd::Reader(end),
        end = writer::run(&mut write_half, link.outbox(), &mut encode, &WriterLimits::DERPER, &cancel) => LinkEnd::Writer(end),
        () = silence(&heard) => LinkEnd::Silent,
    };
    handler.learned.forget().await;
    end
}

/// Returns when the link has been silent for [`READ_TIMEOUT`].
async fn silence(heard: &Mutex<Instant>) {
    loop {
        let last = *heard.lock();
        sleep_until((last + READ_TIMEOUT).into()).await;
        if *heard.lock() == last {
            return;
        }
    }
}

/// Keys removed before yielding to other tasks.
const KEYS_PER_TURN: usize = 256;

/// The keys learned on a link. Dropping it closes the link and removes them.
struct Learned {
    derpers: Arc<Derpers>,
    link: Arc<DerperLink>,
    keys: HashSet<NodePublic>,
}

impl Learned {
    fn present(&mut self, key: NodePublic) {
        if self.keys.contains(&key) {
            return;
        }
        match self.derpers.present(key, &self.link) {
            Ok(()) => {
                self.keys.insert(key);
            }
            Err(_) => {
                self.derpers.metrics().keys_refused.inc();
            }
        }
    }

    /// Closes the link and removes all keys, yielding periodically.
    async fn forget(&mut self) {
        self.link.end();
        let keys: Vec<NodePublic> = self.keys.drain().collect();
        for some in keys.chunks(KEYS_PER_TURN) {
            some.iter().for_each(|key| self.derpers.gone(key, &self.link));
            tokio::task::yield_now().await;
        }
    }

    fn gone(&mut self, key: &NodePublic) {
        self.keys.remove(key);
        self.derpers.gone(key, &self.link);
    }
}

impl Drop for Learned {
    fn drop(&mut self) {
        self.link.end();
        self.keys.iter().for_each(|key| self.derpers.gone(key, &self.link));
    }
}

/// Handles the derper's frames.
struct LinkHandler<'a> {
    session: ClientSession,
    heard: &'a Mutex<Instant>,
    own: NodePublic,
    learned: Learned,
}

impl FrameHandler for LinkHandler<'_> {
    type Refusal = DecodeError;

    fn received(&mut self, now: Instant) {
        *self.heard.lock() = now;
    }

    fn handle_frame(&mut self, buffer: &mut BytesMut, _: Instant) -> Result<bool, DecodeError> {
        let Some(frame) = self.session.decoder.decode(buffer)? else { return Ok(false) };
        match frame {
            // The derper's mesh peers are not clients.
            Frame::PeerPresent { peer, flags, .. } if peer == self.own || flags.contains(PresentFlags::MESH_PEER) => {}
            Frame::PeerPresent { peer, .. } if !peer.is_zero() => self.learned.present(peer),
            // Remove the key whatever the reason is, including a forwarded packet whose destination was not there.
            Frame::PeerGone { peer, .. } => self.learned.gone(&peer),
            Frame::Ping { data } => {
                // As on all connections, at most one pong is queued.
                self.learned.link.outbox().push_pong(data);
            }
            // Ignore keepalives, notices for a client's user, and packets to this node's server key, which no client has.
            _ => {}
        }
        Ok(true)
    }
}

/// Encodes packets as ForwardPacket frames.
struct LinkEncode;

impl Encode for LinkEncode {
    type Control = Frame;
    type Packet = ClientPacket;

    fn control(&mut self, frame: Frame, out: &mut BytesMut) {
        encoder::encode(&frame, out);
    }

    fn pong(&mut self, data: [u8; 8], out: &mut BytesMut) {
        encoder::encode_pong(data, out);
    }

    fn packet(&mut self, packet: &ClientPacket, out: &mut BytesMut) {
        out.extend_from_slice(&encoder::forward_packet_header(&packet.src, &packet.dst, packet.payload.len()));
        out.extend_from_slice(&packet.payload);
    }

    fn tick(&mut self, _: &mut BytesMut) {
        // The derper sends the keepalives.
    }
}
