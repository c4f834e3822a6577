//! Serves a logged-in DERP connection: one task dispatches the frames that it receives, and another writes its queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use causeway_proto::derp::decoder::{DecodeError, Decoder};
use causeway_proto::derp::encoder;
use causeway_proto::derp::frame::{Frame, FrameType, PeerGoneReason};
use causeway_proto::key::NodePublic;
use causeway_proto::limits::DERP_HEADER_LEN;
use causeway_proto::packet::{ClientPacket, Payload};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::backlog::{Backlog, BulkCount, Path, Transfer};
use super::backpressure::Backpressure;
use super::downlink::Downlink;
use super::{DerpMetrics, DerpServer};
use crate::dataplane::clients::peer_gone::TrackedPeers;
use crate::dataplane::clients::{ClientConnection, CloseReason, Delivery, Registration, TooManyWatchers};
use crate::dataplane::forward::{BurstTail, DropReason};
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::limits::connections::Permit;
use crate::dataplane::networks::Direction;
use crate::dataplane::pump::copy;
use crate::dataplane::pump::distance::NEAR;
use crate::dataplane::pump::reader::{self, FrameHandler, ReaderEnd};
use crate::dataplane::pump::wireguard::{is_bulk, is_tunnel_data};
use crate::dataplane::pump::writer::{self, Encode, WriterEnd, WriterLimits};
use crate::dataplane::router::decide::Arrival;
use crate::dataplane::transport::{Transport, Writing};

/// Rate limit for pongs to one connection.
const PONG_RATE: Rate = Rate { per_second: 10, burst: 20 };

/// Maximum jitter added to the keepalive period, so that a node's keepalives are not synchronised.
const KEEP_ALIVE_JITTER: Duration = Duration::from_secs(5);

/// How long the node keeps reading after it has closed a connection, to receive packets that are in flight.
const LINGER: Duration = Duration::from_secs(1);
/// Replaces `LINGER` while clients are waiting for the node to restart, so that a sleeping phone cannot delay the restart.
const LINGER_HURRIED: Duration = Duration::from_millis(10);

/// Why the node closed a connection after its login.
#[derive(Debug, thiserror::Error)]
pub(super) enum Violation {
    #[error(transparent)]
    Frame(#[from] DecodeError),
    #[error("{0:?} requires the mesh key")]
    Privilege(FrameType),
    #[error(transparent)]
    Watchers(#[from] TooManyWatchers),
    #[error("the control queue is full")]
    ControlLane,
}

impl Violation {
    const fn reason(&self) -> &'static str {
        match self {
            Self::Frame(error) => error.reason(),
            Self::Privilege(_) => "privilege",
            Self::Watchers(_) => "too_many_watchers",
            Self::ControlLane => "control_lane",
        }
    }
}

/// Starts the two tasks of a connection on the packet runtime.
pub(super) fn start(
    server: &Arc<DerpServer>,
    io: Transport,
    buffered: BytesMut,
    decoder: Decoder,
    registration: Registration,
    permit: Permit,
) {
    let is_tunnelled = matches!(io, Transport::Tunnel(_));
    let connection = Arc::clone(registration.connection());
    let measured = Arc::clone(&connection);
    let (reading, mut writing) =
        io.into_halves_at(connection.facts().round_trip, move |rtt| measured.traffic().set_round_trip(rtt));
    let downlink = server.controls_backlog(&connection).then(Arc::default);
    let mut encode = DerpEncode {
        server: Arc::clone(server),
        connection: Arc::clone(&connection),
        tracked: TrackedPeers::new(Arc::clone(server.parts.registry.peer_gone()), Arc::clone(&connection)),
        mesh_updates: MeshUpdates::default(),
        unmetered: 0,
        downlink: downlink.clone(),
        bulk_packets: BulkCount::default(),
    };
    let keep_alive = server.parts.keep_alive + KEEP_ALIVE_JITTER.mul_f64(rand::random());
    let limits = match (connection.facts().is_derper, is_tunnelled) {
        (true, _) => WriterLimits::derper_client(keep_alive),
        (false, true) => WriterLimits::tunnelled(keep_alive),
        (false, false) => WriterLimits::client(keep_alive),
    };
    // The tasks own the state and pass it by reference, because a future stores each argument of an `async fn` twice.
    server.parts.spawner.spawn(async move { write(&mut writing, &mut encode, &limits).await });
    let mut handler = ConnectionHandler::new(Arc::clone(server), decoder, registration, downlink);
    server.parts.spawner.spawn(async move {
        // However this task ends, the writer ends with it.
        let _ends_writer = connection.cancel().drop_guard_ref();
        let end = reader::run(reading, buffered, &mut handler, connection.cancel()).await;
        handler.ended(&end);
        drop(handler);
        drop(permit);
    });
}

async fn write(io: &mut Writing, encode: &mut DerpEncode, limits: &WriterLimits) {
    let (server, connection) = (Arc::clone(&encode.server), Arc::clone(&encode.connection));
    let cancel = connection.cancel();
    // However this task ends, the reader ends with it.
    let _ends_reader = cancel.drop_guard_ref();
    let end = writer::run(io, connection.outbox(), encode, limits, cancel).await;
    // Unsubscribe from PeerGone notices: sending one to the closed queue would cancel the connection, and stop the reader early.
    encode.tracked.clear();
    if matches!(end, WriterEnd::Closed) && !cancel.is_cancelled() {
        // Half-close, and keep reading the packets in flight until the client closes too.
        let linger = async {
            drop(io.shutdown().await);
            cancel.cancelled().await;
        };
        let linger_max = if server.parts.registry.is_hurried() { LINGER_HURRIED } else { LINGER };
        drop(timeout(linger_max, linger).await);
    }
    match &end {
        WriterEnd::Stalled => server.ended(&connection, "write_stalled"),
        WriterEnd::Io(_) => server.ended(&connection, "write_error"),
        // Counted by the reader, or by the code that closed the connection.
        WriterEnd::Closed | WriterEnd::Cancelled => {}
    }
    tracing::debug!(client = %connection.facts().key, ?end, "stopped writing");
}

impl DerpServer {
    /// Whether the node limits this connection's queueing delay by dropping packets (see `Backlog`). A derper carries too many
    /// flows for single drops to matter.
    fn controls_backlog(&self, connection: &ClientConnection) -> bool {
        let facts = connection.facts();
        // Behind a proxy, the RTT of the socket is not that of the client.
        let may_be_distant = facts.round_trip >= NEAR || self.is_proxied;
        may_be_distant && facts.can_ack_pings && !facts.is_derper
    }

    fn ended(&self, connection: &ClientConnection, reason: &'static str) {
        self.metrics.ended(reason);
        connection.meter.close(reason);
    }
}

/// Encodes and counts the frames for a client, and tracks which peers have sent it packets.
struct DerpEncode {
    server: Arc<DerpServer>,
    connection: Arc<ClientConnection>,
    tracked: TrackedPeers,
    /// Statistics of presence updates, if the client is an upstream derper that watches connections.
    mesh_updates: MeshUpdates,
    /// Payload bytes of the current batch.
    unmetered: u64,
    downlink: Option<Arc<Downlink>>,
    /// Bulk packets in the current batch.
    bulk_packets: BulkCount,
}

impl Encode for DerpEncode {
    type Control = Frame;
    type Packet = Delivery;

    fn control(&mut self, frame: Frame, out: &mut BytesMut) {
        if let Frame::PeerGone { peer, reason } = &frame {
            self.server.metrics.peer_gone_written(*reason);
            if *reason == PeerGoneReason::Disconnected {
                self.tracked.gone(peer);
            }
        }
        let is_change = matches!(frame, Frame::PeerPresent { .. } | Frame::PeerGone { reason: PeerGoneReason::Disconnected, .. });
        if is_change && self.connection.facts().is_derper {
            self.mesh_updates.changes += 1;
        }
        self.counted(out, |out| match &frame {
            Frame::PeerPresent { peer, addr, flags } => {
                let app_name = self.server.parts.registry.with_active(peer, |active| active.software.app_name.clone());
                encoder::encode_peer_present(peer, *addr, *flags, &app_name.unwrap_or_default(), out);
            }
            frame => encoder::encode(frame, out),
        });
    }

    fn pong(&mut self, data: [u8; 8], out: &mut BytesMut) {
        self.counted(out, |out| encoder::encode_pong(data, out));
    }

    fn packet(&mut self, Delivery { packet, .. }: &Delivery, out: &mut BytesMut) {
        self.tracked.written(packet.src);
        self.connection.traffic().packets_sent.add(1, packet.payload.len());
        if self.downlink.is_some() && is_bulk(&packet.payload) {
            self.bulk_packets += BulkCount::new(1, packet.payload.len());
        }
        self.unmetered += packet.payload.len() as u64;
        self.counted(out, |out| {
            out.extend_from_slice(&encoder::recv_packet_header(&packet.src, packet.payload.len()));
            copy::append(out, &packet.payload);
        });
    }

    fn tick(&mut self, out: &mut BytesMut) {
        self.counted(out, |out| encoder::encode(&Frame::KeepAlive, out));
    }

    fn batch_ends(&mut self) {
        self.connection.meter.count(Direction::Received, std::mem::take(&mut self.unmetered));
        self.mesh_updates.batch_ends(&self.server.metrics);
        if let Some(downlink) = &self.downlink
            && let packets = std::mem::take(&mut self.bulk_packets)
            && packets.all > 0
            && self.server.parts.registry.sender_backlog_ms() > 0
        {
            downlink.count(packets, &self.connection);
        }
    }

    fn idle(&mut self) {
        self.mesh_updates.idle(&self.server.metrics);
    }
}

/// Counts the presence changes in the current batch, and the batches until the queue is empty.
#[derive(Default)]
struct MeshUpdates {
    changes: u32,
    batches: u32,
}

impl MeshUpdates {
    fn batch_ends(&mut self, metrics: &DerpMetrics) {
        if self.changes > 0 {
            metrics.mesh_updates.batch_changes.observe(std::mem::take(&mut self.changes).into());
            self.batches += 1;
        }
    }

    fn idle(&mut self, metrics: &DerpMetrics) {
        if self.batches > 0 {
            metrics.mesh_updates.batches.observe(std::mem::take(&mut self.batches).into());
        }
    }
}

impl DerpEncode {
    fn counted(&self, out: &mut BytesMut, append: impl FnOnce(&mut BytesMut)) {
        let before = out.len();
        append(out);
        self.connection.traffic().note_sent(out.len() - before);
    }
}

/// Acts on the frames of one connection.
struct ConnectionHandler {
    server: Arc<DerpServer>,
    decoder: Decoder,
    registration: Registration,
    pongs: TokenBucket,
    paused_until: Option<Instant>,
    /// Backlog control for the packets from this client.
    backlog: Option<Box<Backlog>>,
    /// Present if backlog control applies.
    downlink: Option<Arc<Downlink>>,
    /// Allocated when the client first exceeds its share of a spent budget.
    backpressure: Option<Box<Backpressure>>,
}

impl FrameHandler for ConnectionHandler {
    type Refusal = Violation;

    fn received(&mut self, now: Instant) {
        self.connection().heard(now);
    }

    fn handle_frame(&mut self, buffer: &mut BytesMut, now: Instant) -> Result<bool, Violation> {
        if !buffer.is_empty() && self.pauses_for_throttle(now)? {
            return Ok(false);
        }
        let buffered = buffer.len();
        let decoded = self.decoder.decode(buffer);
        self.connection().traffic().note_received(buffered - buffer.len());
        let skipped = self.decoder.take_skipped();
        if skipped.unknown > 0 {
            self.server.metrics.unknown_frames.inc_by(skipped.unknown);
        }
        let decoded = decoded?;
        let headers = usize::try_from(skipped.unknown).unwrap_or(usize::MAX).saturating_add(decoded.is_some().into());
        let payloads = (buffered - buffer.len()).saturating_sub(headers.saturating_mul(DERP_HEADER_LEN));
        if payloads > 0 {
            self.paused_until = self.registration.spend(payloads, now);
        }
        let Some(frame) = decoded else { return Ok(false) };
        self.server.parts.registry.note_frame(self.registration.connection());
        self.handle(frame, buffer, now)?;
        Ok(true)
    }

    fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    fn turn_bytes(&self) -> usize {
        if self.connection().facts().is_derper { reader::LINK_TURN_BYTES } else { reader::CLIENT_TURN_BYTES }
    }
}

impl ConnectionHandler {
    fn new(server: Arc<DerpServer>, decoder: Decoder, registration: Registration, downlink: Option<Arc<Downlink>>) -> Self {
        let now = tokio::time::Instant::now().into_std();
        Self {
            server,
            decoder,
            registration,
            pongs: TokenBucket::new(PONG_RATE, now),
            paused_until: None,
            backlog: None,
            downlink,
            backpressure: None,
        }
    }

    const fn connection(&self) -> &Arc<ClientConnection> {
        self.registration.connection()
    }

    fn ended(&mut self, end: &ReaderEnd<Violation>) {
        let reason = match end {
            ReaderEnd::Eof { clean: true } => {
                self.registration.closed_cleanly();
                "eof"
            }
            ReaderEnd::Eof { clean: false } => "eof_in_frame",
            ReaderEnd::Io(_) => "read_error",
            ReaderEnd::Refused(violation) => violation.reason(),
            ReaderEnd::Cancelled => self.connection().closed_because().map_or("closed", CloseReason::label),
        };
        self.server.ended(self.connection(), reason);
        let facts = self.connection().facts();
        tracing::debug!(client = %facts.key, remote = %facts.remote, ?end, "connection closed");
    }

    fn handle(&mut self, frame: Frame, buffer: &mut BytesMut, now: Instant) -> Result<(), Violation> {
        match frame {
            Frame::SendPacket { dst, payload } => {
                let (src, header) = (self.connection().facts().key, encoder::send_packet_header(&dst, payload.len()));
                self.burst(&Arrival::Client, self.packet(src, dst, payload), &header, buffer, now)
            }
            Frame::ForwardPacket { src, dst, payload } => {
                self.need_mesh_key(FrameType::ForwardPacket)?;
                let header = encoder::forward_packet_header(&src, &dst, payload.len());
                self.burst(&Arrival::Derper, self.packet(src, dst, payload), &header, buffer, now)
            }
            Frame::Ping { data } => self.ping(data, now),
            Frame::Pong { data } => {
                self.connection().traffic().note_pong(data, now);
                self.sample_backlogs(data, now);
                if let Some(backpressure) = &mut self.backpressure {
                    backpressure.pong(data);
                }
                Ok(())
            }
            Frame::NotePreferred { preferred } => {
                self.server.parts.registry.note_preferred(self.connection(), preferred, now);
                Ok(())
            }
            Frame::WatchConns => self.watch(),
            Frame::ClosePeer { peer } => {
                self.need_mesh_key(FrameType::ClosePeer)?;
                let found = self.server.parts.registry.close_peer(&peer);
                tracing::info!(client = %peer, found, "a derper requested that a client be disconnected");
                Ok(())
            }
            // The server's decoder yields no other frame types.
            other => {
                tracing::debug!(frame = ?other.frame_type(), "frame ignored");
                self.server.metrics.unknown_frames.inc();
                Ok(())
            }
        }
    }

    fn need_mesh_key(&self, frame: FrameType) -> Result<(), Violation> {
        if self.connection().facts().is_derper { Ok(()) } else { Err(Violation::Privilege(frame)) }
    }

    fn packet(&self, src: NodePublic, dst: NodePublic, payload: Bytes) -> ClientPacket {
        ClientPacket { src, dst, payload: Payload::new(payload).in_network(self.connection().network) }
    }

    /// Routes a packet whose frame began with `header`, together with the packets after it in `buffer` that have the
    /// same header.
    fn burst(
        &mut self,
        arrival: &Arrival,
        mut packet: ClientPacket,
        header: &[u8],
        buffer: &mut BytesMut,
        now: Instant,
    ) -> Result<(), Violation> {
        let (parts, from) = (&self.server.parts, self.connection().outbox().to());
        let (dst, len, is_disco) = (packet.dst, packet.payload.len(), packet.payload.is_disco());
        parts.accounting.accepted(from, &packet.payload);
        self.count_packets(1, len);
        if packet.src.is_zero() {
            parts.router.trace_unrouted(&mut packet, "the source key is zero");
            parts.accounting.dropped(DropReason::BadHeader, &packet.payload);
            return Ok(());
        }
        let is_measured = is_tunnel_data(&packet.payload) && self.backlog_target().is_some();
        let is_bulk = is_measured && is_bulk(&packet.payload);
        if is_bulk && Backlog::current(&mut self.backlog, Transfer::Upload, now).takes_drop(now) {
            parts.router.trace_unrouted(&mut packet, "the sender has a backlog, and a drop slows it down");
            parts.accounting.dropped(DropReason::SenderBacklog, &packet.payload);
            self.connection().traffic().drops.add(DropReason::SenderBacklog, 1);
            return Ok(());
        }
        let mut tail =
            if self.paused_until.is_none() { BurstTail::of(&packet.payload, header, buffer) } else { BurstTail::default() };
        let routed = parts.router.route_burst(arrival, packet, &mut tail);
        if let taken @ 1.. = tail.taken() {
            parts.accounting.accepted_many(from, taken, len);
            self.count_packets(taken, len);
            self.connection().traffic().note_received(taken * (header.len() + len));
            self.paused_until = self.registration.spend(taken * (header.len() + len - DERP_HEADER_LEN), now);
        }
        if is_measured {
            // Measure from the small packets with which a transfer begins. A ping sent at its first bulk packet would already
            // wait behind the rest of the burst.
            let bulk_packets = if is_bulk { 1 + tail.taken() } else { 0 };
            self.measure_backlog(BulkCount::new(bulk_packets, len), now)?;
        }
        match routed.inspect_err(|reason| self.connection().traffic().drops.add(*reason, 1)) {
            Err(DropReason::UnknownDest | DropReason::UnknownDestOnForward) if is_disco => self.not_here(dst, now),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Pauses reading if the throttle would drop the client's next packet. A derper carries other senders too, so it never pauses.
    fn pauses_for_throttle(&mut self, now: Instant) -> Result<bool, Violation> {
        let connection = self.registration.connection();
        let facts = connection.facts();
        let wait = self.server.parts.registry.networks().egress().wait(connection.network, &facts.key, now);
        if wait.is_zero() || facts.is_derper || !facts.can_ack_pings {
            return Ok(false);
        }
        let Some(pause) = self.backpressure.get_or_insert_default().pause(wait, facts.round_trip, now) else { return Ok(false) };
        self.paused_until = Some(pause.until);
        self.send_ping(pause.ping)?;
        Ok(true)
    }

    fn send_ping(&self, payload: Option<[u8; 8]>) -> Result<(), Violation> {
        payload.map_or(Ok(()), |data| self.connection().send(Frame::Ping { data }).map_err(|_| Violation::ControlLane))
    }

    /// The queueing delay to allow this client, if it is limited.
    fn backlog_target(&self) -> Option<Duration> {
        let target_ms = if self.downlink.is_some() { self.server.parts.registry.sender_backlog_ms() } else { 0 };
        (target_ms > 0).then(|| Duration::from_millis(target_ms.into()))
    }

    fn measure_backlog(&mut self, packets: BulkCount, now: Instant) -> Result<(), Violation> {
        let ping = Backlog::current(&mut self.backlog, Transfer::Upload, now).count(packets, now);
        self.send_ping(ping)
    }

    fn sample_backlogs(&mut self, pong: [u8; 8], now: Instant) {
        let Some((target, downlink)) = self.backlog_target().zip(self.downlink.as_ref()) else { return };
        let network_rtt = self.connection().traffic().round_trip().filter(|_| !self.server.is_proxied);
        let path = Path { min_rtt: self.connection().outbox().min_round_trip(), network_rtt };
        let round_trip = downlink.pong(pong, target, path, now).or_else(|| self.backlog.as_mut()?.pong(pong, target, path, now));
        if let Some(round_trip) = round_trip
            && self.server.is_proxied
        {
            self.connection().outbox().note_proxied_ping(round_trip);
        }
    }

    fn count_packets(&self, packets: usize, payload_len: usize) {
        self.connection().traffic().packets_received.add(packets, payload_len);
        self.connection().meter.count(Direction::Sent, (packets * payload_len) as u64);
    }

    /// Notifies the sender that there is no route to `peer`. These notices are rate-limited.
    fn not_here(&self, peer: NodePublic, now: Instant) -> Result<(), Violation> {
        if self.connection().notify_not_here(peer, now).map_err(|_| Violation::ControlLane)? {
            self.server.metrics.not_here.inc();
        }
        Ok(())
    }

    fn ping(&mut self, data: [u8; 8], now: Instant) -> Result<(), Violation> {
        self.server.metrics.pings.inc();
        if self.pongs.take(1, now) && self.connection().outbox().push_pong(data) {
            self.server.metrics.pongs.inc();
        } else {
            self.server.metrics.pings_ignored.inc();
        }
        Ok(())
    }

    fn watch(&self) -> Result<(), Violation> {
        self.need_mesh_key(FrameType::WatchConns)?;
        // A server that has connected to itself gets no updates.
        if self.connection().facts().key != self.server.public_key() {
            self.server.parts.registry.watch(self.connection())?;
        }
        Ok(())
    }
}
