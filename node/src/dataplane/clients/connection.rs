//! A client's connection, as the router and the registry see it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use causeway_proto::derp::frame::{Frame, PeerGoneReason, PresentFlags};
use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use causeway_proto::packet::{ClientPacket, Payload};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::proven::{Doubt, Proof};
use super::traffic::Traffic;
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::networks::Meter;
use crate::dataplane::pump::queues::{ControlRefused, Outbox, Parcel};

/// The rate limit for PeerGone (not here) frames to one connection (`derp.md` section 5.5).
pub(super) const NOT_HERE_RATE: Rate = Rate { per_second: 1, burst: 3 };

/// The properties of a connection that are fixed at login.
#[derive(Clone, Copy, Debug)]
pub struct ClientFacts {
    /// The authenticated key.
    pub key: NodePublic,
    /// The client's address.
    pub remote: SocketAddr,
    /// Logged in with a DERP mesh key.
    pub is_derper: bool,
    /// Declared itself a prober.
    pub is_prober: bool,
    /// Sent an `Ideal-Node` header.
    pub is_not_ideal: bool,
    /// Answers pings.
    pub can_ack_pings: bool,
    /// The kernel's socket cookie, if available.
    pub socket: Option<u64>,
    /// The round-trip time (RTT), or zero if unknown.
    pub round_trip: Duration,
}

impl ClientFacts {
    /// A client that answers pings and has no other flag set.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub const fn ordinary(key: NodePublic, remote: SocketAddr) -> Self {
        let (socket, round_trip) = (None, Duration::ZERO);
        Self { key, remote, is_derper: false, is_prober: false, is_not_ideal: false, can_ack_pings: true, socket, round_trip }
    }

    pub(super) const fn present_flags(&self) -> PresentFlags {
        PresentFlags::of_client(self.is_derper, self.is_prober, self.is_not_ideal)
    }
}

/// What a client's software reports at login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Software {
    pub(crate) app_name: Box<str>,
    pub(crate) protocol_version: i64,
    /// The DERP map entry that the client prefers: `NAME` or `NAME@REGION`, without the suffix that `causeway link` may append.
    pub(crate) ideal_node: Option<Box<str>>,
    /// It reported this node as its home together with its login.
    pub(crate) logs_in_at_home: bool,
}

/// When to next send a client back to the node that it prefers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReturnPlan {
    /// How many times in a row the client has come straight back, as it does if a firewall blocks that node.
    pub(crate) failures: u32,
    pub(crate) not_before: Option<Instant>,
}

/// A packet queued for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The packet.
    pub packet: ClientPacket,
    /// An upstream derper forwarded it, so it must not be rerouted to another derper.
    pub from_derper: bool,
}

impl Parcel for Delivery {
    fn payload(&self) -> &Payload {
        &self.packet.payload
    }

    fn payload_mut(&mut self) -> &mut Payload {
        &mut self.packet.payload
    }

    fn flow(&self) -> u64 {
        self.packet.flow()
    }
}

/// Why the node closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The control queue overflowed because the client reads too slowly.
    ControlLane,
    /// The admission policy no longer allows the client.
    NotAdmitted,
}

impl CloseReason {
    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::ControlLane => "control_lane",
            Self::NotAdmitted => "not_admitted",
        }
    }
}

/// A registered connection.
#[derive(Debug)]
pub struct ClientConnection {
    pub(super) id: u64,
    pub(super) facts: ClientFacts,
    pub(crate) software: Software,
    pub(crate) connected_at: Instant,
    /// `connected_at` in microseconds since the Unix epoch.
    pub(crate) connected_us: u64,
    pub(super) outbox: Outbox<Frame, Delivery>,
    pub(super) cancel: CancellationToken,
    pub(super) proof: Proof,
    /// The key has other connections, so a frame may change which one is active.
    pub(super) shares_key: AtomicBool,
    /// The key has a newer local connection. If this one is active anyway, delayed frames may be the cause.
    pub(super) has_newer: AtomicBool,
    pub(super) is_active: AtomicBool,
    pub(super) preferred: AtomicBool,
    pub(super) return_plan: Mutex<ReturnPlan>,
    /// The timestamp of the newest claim of the key that was known at login, or that has since triggered a liveness check.
    pub(super) known_us: AtomicU64,
    /// The connection is in the list of pending liveness checks.
    pub(super) has_pending_check: AtomicBool,
    pub(super) closed_because: OnceLock<CloseReason>,
    pub(super) traffic: Traffic,
    /// The network of `meter`, cached for the router.
    pub(crate) network: NetworkId,
    pub(crate) meter: Arc<Meter>,
    pub(super) not_here: Mutex<TokenBucket>,
}

impl PartialEq for ClientConnection {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl ClientConnection {
    pub(crate) fn return_plan(&self) -> ReturnPlan {
        *self.return_plan.lock()
    }

    pub(crate) fn set_return_plan(&self, plan: ReturnPlan) {
        *self.return_plan.lock() = plan;
    }

    /// Unique among the connections of this process.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// The properties fixed at login.
    #[must_use]
    pub const fn facts(&self) -> &ClientFacts {
        &self.facts
    }

    /// The outgoing queues.
    #[must_use]
    pub const fn outbox(&self) -> &Outbox<Frame, Delivery> {
        &self.outbox
    }

    /// The liveness state.
    #[must_use]
    pub(crate) const fn proof(&self) -> &Proof {
        &self.proof
    }

    /// Cancelled when the connection must close.
    #[must_use]
    pub const fn cancel(&self) -> &CancellationToken {
        &self.cancel
    }

    /// Records received bytes. They prove liveness, so packets held for a liveness check are released.
    pub fn heard(&self, now: Instant) {
        if self.proof.heard_and_settled(now) {
            self.outbox.resume();
        }
    }

    /// The traffic counters.
    #[must_use]
    pub const fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Whether this connection receives the packets for its key.
    #[must_use]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Whether the client reports this node as its home.
    pub(crate) fn is_preferred(&self) -> bool {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Whether its key has other connections to this node.
    pub(crate) fn shares_key(&self) -> bool {
        self.shares_key.load(Ordering::Relaxed)
    }

    /// Closes the connection.
    pub fn close(&self, reason: CloseReason) {
        // The first reason is kept.
        let _later = self.closed_because.set(reason);
        self.cancel.cancel();
    }

    /// The reason given to [`Self::close`], if it was called.
    #[must_use]
    pub(crate) fn closed_because(&self) -> Option<CloseReason> {
        self.closed_because.get().copied()
    }

    /// Queues a control frame. Closes the connection if the control queue is full.
    ///
    /// # Errors
    /// [`ControlRefused`].
    pub fn send(&self, frame: Frame) -> Result<(), ControlRefused> {
        self.outbox.push_control(frame).inspect_err(|refused| match refused {
            ControlRefused::Full => self.close(CloseReason::ControlLane),
            ControlRefused::Closed => self.cancel.cancel(),
        })
    }

    /// Notifies the client that there is no route to `peer`, at a limited rate. Returns whether it did.
    pub(crate) fn notify_not_here(&self, peer: NodePublic, now: Instant) -> Result<bool, ControlRefused> {
        if !self.not_here.lock().take(1, now) {
            return Ok(false);
        }
        self.send(Frame::PeerGone { peer, reason: PeerGoneReason::NotHere }).map(|()| true)
    }

    /// Handles another node's claim that is older than this connection: if the connection has long been idle, marks it suspect
    /// and probes it.
    pub(super) fn challenge(&self, now: Instant) {
        if self.proof.challenge(now) {
            self.probe();
        }
    }

    /// Handles another node's newer claim, which means that the client may have moved. Returns whether a liveness check began.
    ///
    /// Must not be called concurrently.
    pub(super) fn doubt(&self, now: Instant) -> bool {
        if self.proof.challenge(now) || !self.facts.can_ack_pings {
            // A client that does not answer pings can only prove liveness by its own traffic.
            self.proof.suspect(now);
            self.probe();
            return false;
        }
        let doubt = self.proof.doubt(now);
        if doubt == Doubt::Waits {
            // Pause before the ping, because its answer resumes the queue.
            self.outbox.pause();
        }
        matches!(doubt, Doubt::Waits | Doubt::Trusted) && self.ask(now)
    }

    /// Starts a liveness check with a deadline. Returns false if one is pending or has failed.
    pub(super) fn ask(&self, now: Instant) -> bool {
        let asked = self.proof.ask(now);
        if asked {
            self.probe();
        }
        asked
    }

    /// Sends a ping, or a keepalive to a client that does not answer pings.
    pub(super) fn probe(&self) {
        // The data is arbitrary: any received byte proves liveness.
        let probe = if self.facts.can_ack_pings { Frame::Ping { data: self.id.to_be_bytes() } } else { Frame::KeepAlive };
        // A connection that refuses the frame is closing anyway.
        let _refused = self.send(probe);
    }

    /// Whether a frame from this connection would make it the active one of its key.
    pub(super) fn must_note_frames(&self) -> bool {
        self.shares_key.load(Ordering::Relaxed) && !self.is_active.load(Ordering::Relaxed)
    }
}
