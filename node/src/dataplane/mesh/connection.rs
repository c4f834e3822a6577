//! One connection of a mesh link, dialled or accepted: a hello in each direction, then packets and pings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_proto::link::frame::{self, ControlFrame, Hello, LinkDecoder, LinkError, Received};
use causeway_proto::packet::{Route, RoutedPacket};
use causeway_proto::time::whole_us;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::link::{MeshLink, Stripe};
use super::liveness::{CHECK_INTERVAL, Liveness};
use super::{Context, Mesh};
use crate::base::lifecycle::clock::now;
use crate::dataplane::forward::spans::Step;
use crate::dataplane::forward::{BurstTail, DropReason, Neighbour};
use crate::dataplane::pump::copy;
use crate::dataplane::pump::queues::{Outbox, QueueLimits};
use crate::dataplane::pump::reader::{self, FrameHandler, ReaderEnd};
use crate::dataplane::pump::writer::{self, Encode, WriterLimits};

/// Why this node closed a link.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkRefusal {
    #[error(transparent)]
    Frame(#[from] LinkError),
    #[error("the first frame is not a hello")]
    NoHello,
    #[error("the hello is from node {said}, but the certificate belongs to {certified}")]
    WrongNode { said: NodeId, certified: NodeId },
    #[error("duplicate hello")]
    SecondHello,
}

impl LinkRefusal {
    const fn reason(&self) -> &'static str {
        match self {
            Self::Frame(error) => error.reason(),
            Self::NoHello => "no_hello",
            Self::WrongNode { .. } => "wrong_node",
            Self::SecondHello => "second_hello",
        }
    }
}

/// Serves a connection that `peer` dialled.
pub(super) async fn serve<Io>(io: Io, peer: NodeId, context: Context)
where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let hello = Hello::new(context.mesh.parts.own, context.mesh.parts.epoch, 0, 1);
    let end = run(io, Connection { context, peer, direction: Direction::Incoming, hello }).await;
    tracing::debug!(%peer, ?end, "incoming link closed");
}

/// Runs a dialled connection until it closes. `stripe` is its index among the parallel connections of `link`. Returns whether it
/// was ever up, and how it ended.
pub(super) async fn run_dialled<Io>(io: Io, link: &Arc<MeshLink>, stripe: u8, context: Context) -> (bool, LinkEnd)
where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stripes = u8::try_from(link.stripes.len()).expect("a link has at most 16 stripes");
    let hello = Hello::new(context.mesh.parts.own, context.mesh.parts.epoch, stripe, stripes);
    let was_up = Arc::new(AtomicBool::new(false));
    let direction = Direction::Dialled { link: Arc::clone(link), stripe, was_up: Arc::clone(&was_up) };
    let end = run(io, Connection { context, peer: link.node, direction, hello }).await;
    link.stripes[usize::from(stripe)].0.store(None);
    (was_up.load(Ordering::Relaxed), end)
}

/// How a connection ended.
#[derive(Debug)]
pub(super) enum LinkEnd {
    Reader(ReaderEnd<LinkRefusal>),
    Silent,
    Writer,
    Evicted,
}

impl LinkEnd {
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Reader(ReaderEnd::Eof { .. }) => "eof",
            Self::Reader(ReaderEnd::Io(_)) => "read_error",
            Self::Reader(ReaderEnd::Refused(refusal)) => refusal.reason(),
            Self::Reader(ReaderEnd::Cancelled) => "closed",
            Self::Silent => "silent",
            Self::Writer => "write_failed",
            Self::Evicted => "evicted",
        }
    }
}

impl std::fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Reader(ReaderEnd::Refused(refusal)) => refusal.fmt(f),
            Self::Reader(ReaderEnd::Io(error)) => error.fmt(f),
            _ => f.write_str(self.reason()),
        }
    }
}

enum Direction {
    Incoming,
    Dialled { link: Arc<MeshLink>, stripe: u8, was_up: Arc<AtomicBool> },
}

struct Connection {
    context: Context,
    peer: NodeId,
    direction: Direction,
    hello: Hello,
}

async fn run<Io>(io: Io, connection: Connection) -> LinkEnd
where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (Context { mesh, spawner, cancel, .. }, peer) = (connection.context.clone(), connection.peer);
    let (cancel, is_dialled) = (cancel.child_token(), matches!(connection.direction, Direction::Dialled { .. }));
    let stripe = Arc::new(Stripe {
        outbox: Outbox::new(QueueLimits::LINK, Neighbour::Node, mesh.parts.pump.clone()),
        silent: AtomicBool::new(false),
        is_used: AtomicBool::new(false),
        liveness: Mutex::new(Liveness::new(now(), is_dialled)),
        dead: Notify::new(),
        round_trip_us: AtomicU64::new(0),
    });
    for frame in [ControlFrame::Hello(connection.hello)].into_iter().chain(is_dialled.then_some(ControlFrame::Duplex)) {
        stripe.outbox.push_control(frame).expect("the queue is empty");
    }
    let (read_half, write_half) = tokio::io::split(io);
    let ends_writer = cancel.clone().drop_guard();
    let writer = spawner.spawn(write(Arc::clone(&stripe), write_half, cancel.clone()));
    check(&stripe, &mesh, peer);
    mesh.connections.lock().push((peer, Arc::downgrade(&stripe)));
    let mut handler =
        LinkHandler { connection, stripe: Arc::clone(&stripe), decoder: LinkDecoder::new(), said_hello: false, counted: None };
    let end = tokio::select! {
        end = reader::run(read_half, BytesMut::new(), &mut handler, &cancel) => LinkEnd::Reader(end),
        () = stripe.dead.notified() => LinkEnd::Silent,
        _ended = writer => LinkEnd::Writer,
        () = mesh.parts.tls.evicted(peer) => LinkEnd::Evicted,
    };
    stripe.outbox.close();
    drop(ends_writer);
    mesh.edit_duplex(peer, |stripes| stripes.retain(|other| !Arc::ptr_eq(other, &stripe)));
    mesh.metrics.ended(&end);
    end
}

async fn write<W: AsyncWrite + Unpin + Send>(stripe: Arc<Stripe>, mut io: W, cancel: CancellationToken) {
    let end = writer::run(&mut io, &stripe.outbox, &mut LinkEncode(&stripe), &WriterLimits::LINK, &cancel).await;
    tracing::debug!(?end, "link stopped writing");
}

/// Sends pings, which carry the time since the mesh started, and finds silent connections. Never returns.
///
/// One task does so for all connections, because waking each would cost more than its check.
pub(super) async fn keep_alive(mesh: &Mesh) {
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        checks.tick().await;
        mesh.connections.lock().retain(|(peer, stripe)| stripe.upgrade().inspect(|stripe| check(stripe, mesh, *peer)).is_some());
    }
}

fn check(stripe: &Stripe, mesh: &Mesh, peer: NodeId) {
    let (now, is_used) = (now(), stripe.is_used.swap(false, Ordering::Relaxed));
    let Some(check) = stripe.liveness.lock().check(now, is_used, mesh.parts.view.hears_on_time(peer)) else {
        return stripe.dead.notify_one();
    };
    stripe.silent.store(check.is_silent, Ordering::Relaxed);
    if check.must_ping {
        // A refusal means that the connection is closing.
        let _refused = stripe.outbox.push_control(ControlFrame::Ping(micros(now, mesh.started_at.into_std()).to_be_bytes()));
    }
}

struct LinkEncode<'a>(&'a Stripe);

impl Encode for LinkEncode<'_> {
    type Control = ControlFrame;
    type Packet = RoutedPacket;

    fn control(&mut self, frame: ControlFrame, out: &mut BytesMut) {
        frame::encode_control(&frame, out);
    }

    fn pong(&mut self, data: [u8; 8], out: &mut BytesMut) {
        self.control(ControlFrame::Pong(data), out);
    }

    fn packet(&mut self, packet: &RoutedPacket, out: &mut BytesMut) {
        self.0.note_packet();
        frame::with_packet_header(packet, |header| copy::append(out, header));
        copy::append(out, &packet.packet.payload);
    }

    fn tick(&mut self, _: &mut BytesMut) {}
}

/// Counts a dialled connection as up until it is dropped.
struct CountedUp(Arc<Mesh>);

impl CountedUp {
    fn new(mesh: Arc<Mesh>) -> Self {
        mesh.metrics.up();
        Self(mesh)
    }
}

impl Drop for CountedUp {
    fn drop(&mut self) {
        self.0.metrics.down();
    }
}

struct LinkHandler {
    connection: Connection,
    stripe: Arc<Stripe>,
    decoder: LinkDecoder,
    said_hello: bool,
    counted: Option<CountedUp>,
}

impl FrameHandler for LinkHandler {
    type Refusal = LinkRefusal;

    fn received(&mut self, now: Instant) {
        self.stripe.liveness.lock().heard_at = now;
    }

    fn handle_frame(&mut self, buffer: &mut BytesMut, now: Instant) -> Result<bool, LinkRefusal> {
        let Some(received) = self.decoder.receive(buffer)? else { return Ok(false) };
        match received {
            Received::Control(ControlFrame::Hello(hello)) => self.hello(&hello)?,
            _ if !self.said_hello => return Err(LinkRefusal::NoHello),
            Received::Packet(packet) => self.packet(packet, buffer),
            Received::Control(frame) => self.control(frame, now),
        }
        Ok(true)
    }
}

impl LinkHandler {
    fn control(&self, frame: ControlFrame, now: Instant) {
        match frame {
            ControlFrame::Stale(stale) => {
                self.connection.context.mesh.metrics.stale_received();
                // Accept the notice only if the stale claim belongs to the node that the packet was sent to. The key is a DERP
                // client's, because packets go to no other kind of key.
                if stale.rank_used.node == stale.target {
                    let client = NodePublic::from_bytes(stale.key.0);
                    self.connection.context.mesh.parts.view.hide(client.into(), stale.rank_used);
                }
            }
            ControlFrame::NotHere { src, dst } => self.connection.context.router.not_here(src, dst),
            ControlFrame::Duplex if matches!(self.connection.direction, Direction::Incoming) => {
                self.connection.context.mesh.edit_duplex(self.connection.peer, |stripes| {
                    stripes.retain(|other| !Arc::ptr_eq(other, &self.stripe));
                    stripes.push(Arc::clone(&self.stripe));
                });
            }
            ControlFrame::Ping(data) => {
                self.stripe.liveness.lock().ping_heard_at = now;
                // One queued pong is enough.
                let _queued = self.stripe.outbox.push_pong(data);
            }
            ControlFrame::Pong(data) => self.pong(data, now),
            // Any other frame only counts as a keepalive.
            _ => {}
        }
    }

    fn hello(&mut self, hello: &Hello) -> Result<(), LinkRefusal> {
        let certified = self.connection.peer;
        if hello.node != certified {
            return Err(LinkRefusal::WrongNode { said: hello.node, certified });
        }
        if std::mem::replace(&mut self.said_hello, true) {
            return Err(LinkRefusal::SecondHello);
        }
        self.stripe.liveness.lock().has_hello = true;
        match &self.connection.direction {
            Direction::Incoming => {
                // The peer is up, so redial it without waiting for the backoff.
                if let Some(link) = self.connection.context.mesh.link(certified) {
                    link.retry.notify_waiters();
                }
            }
            Direction::Dialled { link, stripe, was_up } => {
                was_up.store(true, Ordering::Relaxed);
                self.counted = Some(CountedUp::new(Arc::clone(&self.connection.context.mesh)));
                link.last_error.lock().clear();
                link.stripes[usize::from(*stripe)].0.store(Some(Arc::clone(&self.stripe)));
            }
        }
        Ok(())
    }

    fn packet(&self, mut packet: RoutedPacket, buffer: &mut BytesMut) {
        self.stripe.note_packet();
        let accounting = &self.connection.context.mesh.parts.pump.accounting;
        accounting.accepted(Neighbour::Node, &packet.packet.payload);
        if is_consistent(&packet.route, self.connection.peer) {
            let len = packet.packet.payload.len();
            let mut tail = frame::with_packet_header(&packet, |header| BurstTail::of(&packet.packet.payload, header, buffer));
            self.connection.context.router.take_burst(packet, &mut tail);
            return accounting.accepted_many(Neighbour::Node, tail.taken(), len);
        }
        if let parent @ Some(_) = packet.route.trace {
            let name = if packet.route.target == self.connection.context.mesh.parts.own { "target" } else { "transit" };
            let step = Step::because("the route header does not match the link that it arrived on");
            accounting.spans().record(&mut packet.packet, name, parent, step);
        }
        accounting.dropped(DropReason::BadHeader, &packet.packet.payload);
    }

    fn pong(&self, data: [u8; 8], now: Instant) {
        let sent_us = u64::from_be_bytes(data);
        if let Some(round_trip_us) = micros(now, self.connection.context.mesh.started_at.into_std()).checked_sub(sent_us) {
            self.stripe.round_trip_us.store(round_trip_us.max(1), Ordering::Relaxed);
            self.connection.context.mesh.metrics.round_trip(Duration::from_micros(round_trip_us));
        }
    }
}

/// Whether the header is consistent, and matches the node that sent it.
fn is_consistent(route: &Route, sender: NodeId) -> bool {
    let path = route.path.as_slice();
    path.first() == Some(&route.origin) && path.last() == Some(&sender) && route.rank_used.node == route.target
}

fn micros(now: Instant, since: Instant) -> u64 {
    whole_us(now.saturating_duration_since(since))
}
