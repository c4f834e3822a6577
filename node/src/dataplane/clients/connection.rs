//! One connection of a client, as the router and the registry see it.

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
use crate::dataplane::pump::lanes::{ControlRefused, Outbox, Parcel};

/// PeerGone (not here) answers to one connection (`derp.md` section 5.5).
pub(super) const NOT_HERE_RATE: Rate = Rate { per_second: 1, burst: 3 };

/// What a login says of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientFacts {
    /// Key that the login proved.
    pub key: NodePublic,
    /// Where it comes from.
    pub remote: SocketAddr,
    /// Logged in with a DERP mesh key.
    pub is_derper: bool,
    /// Declared itself a prober.
    pub is_prober: bool,
    /// Sent an `Ideal-Node` header.
    pub is_not_ideal: bool,
    /// Answers pings.
    pub can_ack_pings: bool,
    /// What the kernel calls its socket; none if it does not say.
    pub socket: Option<u64>,
    /// To it and back; zero if nobody knows.
    pub round_trip: Duration,
}

impl ClientFacts {
    /// A client like most: it answers pings, and nothing else is said of it.
    #[must_use]
    pub const fn ordinary(key: NodePublic, remote: SocketAddr) -> Self {
        let (socket, round_trip) = (None, Duration::ZERO);
        Self { key, remote, is_derper: false, is_prober: false, is_not_ideal: false, can_ack_pings: true, socket, round_trip }
    }

    pub(super) const fn present_flags(&self) -> PresentFlags {
        PresentFlags::of_client(self.is_derper, self.is_prober, self.is_not_ideal)
    }
}

/// The software that a client reports at login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Software {
    pub(crate) app_name: Box<str>,
    pub(crate) protocol_version: i64,
}

/// A packet that waits for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The packet.
    pub packet: ClientPacket,
    /// A stock derper forwarded it: if it has to go on, no other derper may get it.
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

/// Why this side ended a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Its control lane was full: it reads too slowly.
    ControlLane,
    /// Its client may not be connected any more.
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
    pub(super) connected_at: Instant,
    /// `connected_at` in microseconds since the Unix epoch.
    pub(crate) connected_us: u64,
    pub(super) outbox: Outbox<Frame, Delivery>,
    pub(super) cancel: CancellationToken,
    pub(super) proof: Proof,
    /// Other connections of this key may be active instead: a frame must be noted.
    pub(super) shares_key: AtomicBool,
    /// Its key has a newer connection here: if it is active all the same, it may be by frames that came late.
    pub(super) has_newer: AtomicBool,
    pub(super) is_active: AtomicBool,
    pub(super) preferred: AtomicBool,
    /// The newest claim of its key that was known when it logged in, or that it was asked about.
    pub(super) known_us: AtomicU64,
    /// Its answer is waited for, or was lately.
    pub(super) is_questioned: AtomicBool,
    pub(super) closed_because: OnceLock<CloseReason>,
    pub(super) traffic: Traffic,
    /// That of `meter`, at hand for the router.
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
    /// Unique among the connections of this process.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// What its login said.
    #[must_use]
    pub const fn facts(&self) -> &ClientFacts {
        &self.facts
    }

    /// Its queues.
    #[must_use]
    pub const fn outbox(&self) -> &Outbox<Frame, Delivery> {
        &self.outbox
    }

    /// Whether it is proven to live.
    #[must_use]
    pub const fn proof(&self) -> &Proof {
        &self.proof
    }

    /// Cancelled when the connection must end.
    #[must_use]
    pub const fn cancel(&self) -> &CancellationToken {
        &self.cancel
    }

    /// Bytes arrived on it: it lives, and packets that waited to know are written.
    pub fn heard(&self, now: Instant) {
        if self.proof.heard_and_settled(now) {
            self.outbox.resume();
        }
    }

    /// What it has carried.
    #[must_use]
    pub const fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Whether it is the one of its key that packets are written to.
    #[must_use]
    pub fn is_active(&self) -> bool {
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

    /// Ends the connection.
    pub fn close(&self, reason: CloseReason) {
        // The first reason stands.
        let _later = self.closed_because.set(reason);
        self.cancel.cancel();
    }

    /// Why this side ended it, if there is more to say than that it did.
    #[must_use]
    pub fn closed_because(&self) -> Option<CloseReason> {
        self.closed_because.get().copied()
    }

    /// Queues a control frame; if its lane is full the connection ends.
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

    /// Another claim of its key was seen, which is older than the connection: one that was silent for long is suspect, and is probed.
    pub(super) fn challenge(&self, now: Instant) {
        if self.proof.challenge(now) {
            self.probe();
        }
    }

    /// A newer claim of its key was seen: the client may have moved. Returns whether an answer is waited for, from now on.
    ///
    /// Not to be called twice at a time.
    pub(super) fn doubt(&self, now: Instant) -> bool {
        if self.proof.challenge(now) || !self.facts.can_ack_pings {
            // A client that does not answer pings cannot be asked: what it sends by itself must do.
            self.proof.suspect(now);
            self.probe();
            return false;
        }
        let doubt = self.proof.doubt(now);
        if doubt == Doubt::Waits {
            // Before the question: its answer ends the pause.
            self.outbox.pause();
        }
        matches!(doubt, Doubt::Waits | Doubt::Trusted) && self.ask(now)
    }

    /// Asks for a sign of life that is due in a while. False if that was done already.
    pub(super) fn ask(&self, now: Instant) -> bool {
        let asked = self.proof.ask(now);
        if asked {
            self.probe();
        }
        asked
    }

    /// Asks for a sign of life.
    pub(super) fn probe(&self) {
        // The data does not matter: any byte is proof.
        let probe = if self.facts.can_ack_pings { Frame::Ping { data: self.id.to_be_bytes() } } else { Frame::KeepAlive };
        // A connection that cannot take the probe is ending anyway.
        let _refused = self.send(probe);
    }

    /// Whether a frame of this connection can change which connection of its key is active.
    pub(super) fn must_note_frames(&self) -> bool {
        self.shares_key.load(Ordering::Relaxed) && !self.is_active.load(Ordering::Relaxed)
    }
}
