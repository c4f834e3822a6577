//! Encodes and decodes the frames of a mesh link (`causeway-link/1`): a `u32` body length, a `u8` type and the body. The API
//! mirrors DERP's decoder and encoder.

mod encode;

use bytes::{Buf, Bytes, BytesMut};

pub use self::encode::*;
use crate::codec::{Reader, UnexpectedEnd};
use crate::id::{Epoch, NodeId};
use crate::key::NodePublic;
use crate::limits::{LINK_BODY_LEN_MAX, LINK_HEADER_LEN, LINK_PACKET_FIXED_LEN, PACKET_LEN_MAX};
use crate::link::PROTOCOL_VERSION;
use crate::network::NetworkId;
use crate::packet::{Class, ClientPacket, PATH_LEN_MAX, Packet, Path, Payload, REDIRECTS_MAX, Route, RoutedPacket, TraceContext};
use crate::presence::{PresenceKey, Rank};

/// Body lengths of the frames of fixed size.
const HELLO_LEN: usize = 1 + 8 + 8 + 1 + 1;
const STALE_LEN: usize = 32 + 8 + 8 + 8;
const PING_LEN: usize = 8;
const NOT_HERE_LEN: usize = 32 + 32;

/// Frame types that the public [`LinkFrameType`] cannot gain, because it is exhaustive. Older nodes skip them, so they never
/// deliver a packet of a named network.
const NETWORK_PACKET: u8 = 7;
const NOT_HERE: u8 = 8;
const DUPLEX: u8 = 9;

const FLAG_TRACE: u8 = 0x01;
const FLAG_FROM_DERPER: u8 = 0x02;

/// The first frame in each direction, which identifies the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Protocol version, [`PROTOCOL_VERSION`].
    pub version: u8,
    /// The sender; must be the node of its certificate.
    pub node: NodeId,
    /// The sender's epoch.
    pub epoch: Epoch,
    /// Zero-based index of this connection among the parallel connections.
    pub stripe: u8,
    /// Number of parallel connections, at least 1.
    pub stripes: u8,
}

impl Hello {
    /// Creates a Hello with the current protocol version.
    #[must_use]
    pub const fn new(node: NodeId, epoch: Epoch, stripe: u8, stripes: u8) -> Self {
        Self { version: PROTOCOL_VERSION, node, epoch, stripe, stripes }
    }
}

/// Tells the node where a packet entered the fleet that the destination client is not at the node it was forwarded to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale {
    /// The packet's destination.
    pub key: PresenceKey,
    /// The node that was believed to hold the key.
    pub target: NodeId,
    /// Rank of the claim that was used.
    pub rank_used: Rank,
}

/// Any frame other than a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ControlFrame {
    /// Identifies the sender.
    Hello(Hello),
    /// A claim is out of date.
    Stale(Stale),
    /// Asks for a Pong.
    Ping([u8; 8]),
    /// Answers a Ping.
    Pong([u8; 8]),
    /// A keepalive.
    KeepAlive,
    /// Asks the node where a packet entered the fleet to tell the sending client that the destination is not connected.
    NotHere {
        /// The sender.
        src: NodePublic,
        /// The destination.
        dst: NodePublic,
    },
    /// The dialling node accepts packets on this connection too.
    Duplex,
}

/// A frame received on a mesh link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// A packet.
    Packet(RoutedPacket),
    /// Anything else.
    Control(ControlFrame),
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFrame {
    /// Identifies the sender.
    Hello(Hello),
    /// A packet; its route is always present.
    Packet(Packet),
    /// A claim is out of date.
    Stale(Stale),
    /// Asks for a Pong.
    Ping([u8; 8]),
    /// Answers a Ping.
    Pong([u8; 8]),
    /// A keepalive.
    KeepAlive,
}

impl From<Received> for LinkFrame {
    fn from(received: Received) -> Self {
        match received {
            Received::Packet(packet) => Self::Packet(packet.into()),
            Received::Control(ControlFrame::Hello(hello)) => Self::Hello(hello),
            Received::Control(ControlFrame::Stale(stale)) => Self::Stale(stale),
            Received::Control(ControlFrame::Ping(data)) => Self::Ping(data),
            Received::Control(ControlFrame::Pong(data)) => Self::Pong(data),
            Received::Control(ControlFrame::KeepAlive | ControlFrame::NotHere { .. } | ControlFrame::Duplex) => Self::KeepAlive,
        }
    }
}

/// First byte after the length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
#[allow(missing_docs, reason = "each is the frame of the same name in [`LinkFrame`]")]
pub enum LinkFrameType {
    Hello = 1,
    Packet = 2,
    Stale = 3,
    Ping = 4,
    Pong = 5,
    KeepAlive = 6,
}

impl LinkFrameType {
    const fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 | NETWORK_PACKET => Self::Packet,
            3 => Self::Stale,
            4 => Self::Ping,
            5 => Self::Pong,
            6 => Self::KeepAlive,
            _ => return None,
        })
    }

    const fn len_allowed(self, len: usize) -> bool {
        match self {
            Self::Hello => len == HELLO_LEN,
            Self::Packet => len >= LINK_PACKET_FIXED_LEN && len <= LINK_BODY_LEN_MAX,
            Self::Stale => len == STALE_LEN,
            Self::Ping | Self::Pong => len == PING_LEN,
            Self::KeepAlive => len == 0,
        }
    }
}

/// The peer violated the protocol. The link must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// Longer than any frame.
    #[error("link frame is too long: {0} bytes")]
    TooLong(u32),
    /// Wrong length for its type.
    #[error("invalid length for a {frame_type:?} frame: {len} bytes")]
    Length {
        /// The frame.
        frame_type: LinkFrameType,
        /// Length of its body in bytes.
        len: u32,
    },
    /// A payload of more than [`PACKET_LEN_MAX`] bytes.
    #[error("payload of {0} bytes exceeds the limit of {PACKET_LEN_MAX}")]
    PayloadTooLong(usize),
    /// Another protocol version.
    #[error("unsupported link protocol version {0}: expected {PROTOCOL_VERSION}")]
    Version(u8),
    /// Stripe number not below the count, or a count of 0.
    #[error("invalid stripe {stripe} of {stripes}")]
    Stripe {
        /// Number given.
        stripe: u8,
        /// Count given.
        stripes: u8,
    },
    /// A packet without a sender.
    #[error("packet without a source key")]
    ZeroSource,
    /// Unknown class. No longer returned: an unknown class is treated as data.
    #[error("unknown packet class {0}")]
    Class(u8),
    /// Unknown flag bits. No longer returned: unknown flags are ignored.
    #[error("unknown packet flags {0:#04x}")]
    Flags(u8),
    /// More redirects than [`REDIRECTS_MAX`].
    #[error("{0} redirects exceed the limit of {REDIRECTS_MAX}")]
    Redirects(u8),
    /// No node on the path, or more than [`PATH_LEN_MAX`].
    #[error("invalid path length: {0} nodes")]
    PathLength(u8),
    /// A node appears twice in the path.
    #[error("a node appears twice in the path")]
    PathLoop,
    /// Trace context with an all-zero trace id.
    #[error("trace context without a trace id")]
    ZeroTrace,
}

impl LinkError {
    /// Returns a fixed metric label.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::TooLong(_) => "frame_too_long",
            Self::Length { .. } => "frame_length",
            Self::PayloadTooLong(_) => "payload_too_long",
            Self::Version(_) => "version",
            Self::Stripe { .. } => "stripe",
            Self::ZeroSource => "zero_source",
            Self::Class(_) => "class",
            Self::Flags(_) => "flags",
            Self::Redirects(_) => "redirects",
            Self::PathLength(_) => "path_length",
            Self::PathLoop => "path_loop",
            Self::ZeroTrace => "zero_trace",
        }
    }
}

/// Turns a byte stream into link frames. Owns no buffer.
#[derive(Debug, Default)]
pub struct LinkDecoder {
    /// Bytes of an unknown frame that have not arrived yet.
    skip: usize,
    skipped_unknown: u64,
}

impl LinkDecoder {
    /// Creates a decoder for the start of a stream.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`Self::receive`], but returns a packet and its route as one value.
    ///
    /// # Errors
    /// [`LinkError`]: the link must be closed.
    pub fn decode(&mut self, buf: &mut BytesMut) -> Result<Option<LinkFrame>, LinkError> {
        Ok(self.receive(buf)?.map(LinkFrame::from))
    }

    /// Decodes the next frame from `buf`, or returns `None` if more bytes are needed. Skips unknown frame types, which a later
    /// protocol version may add.
    ///
    /// # Errors
    /// [`LinkError`]: the link must be closed.
    pub fn receive(&mut self, buf: &mut BytesMut) -> Result<Option<Received>, LinkError> {
        loop {
            let arrived = self.skip.min(buf.len());
            buf.advance(arrived);
            self.skip -= arrived;
            if self.skip > 0 {
                return Ok(None);
            }
            let Some(&[l0, l1, l2, l3, byte]) = buf.first_chunk::<LINK_HEADER_LEN>() else {
                return Ok(None);
            };
            let len = u32::from_be_bytes([l0, l1, l2, l3]);
            if len as usize > LINK_BODY_LEN_MAX {
                return Err(LinkError::TooLong(len));
            }
            if (byte, len as usize) == (NOT_HERE, NOT_HERE_LEN) {
                return Ok(take_not_here(buf).map(Received::Control));
            }
            if (byte, len) == (DUPLEX, 0) {
                buf.advance(LINK_HEADER_LEN);
                return Ok(Some(Received::Control(ControlFrame::Duplex)));
            }
            let Some(frame_type) = LinkFrameType::from_byte(byte) else {
                buf.advance(LINK_HEADER_LEN);
                self.skip = len as usize;
                self.skipped_unknown += 1;
                continue;
            };
            if !frame_type.len_allowed(len as usize) {
                return Err(LinkError::Length { frame_type, len });
            }
            if buf.len() - LINK_HEADER_LEN < len as usize {
                return Ok(None);
            }
            buf.advance(LINK_HEADER_LEN);
            return parse(frame_type, byte == NETWORK_PACKET, buf.split_to(len as usize)).map(Some);
        }
    }

    /// Returns whether the stream may end here, which it may only between frames.
    #[must_use]
    pub fn at_boundary(&self, buf: &BytesMut) -> bool {
        self.skip == 0 && buf.is_empty()
    }

    /// How many frames of unknown type were skipped since the last call.
    pub const fn take_skipped(&mut self) -> u64 {
        std::mem::replace(&mut self.skipped_unknown, 0)
    }
}

/// Consumes a `NotHere` frame from `buf`. Returns `None` if the frame is incomplete.
fn take_not_here(buf: &mut BytesMut) -> Option<ControlFrame> {
    let mut reader = Reader::new(buf.get(LINK_HEADER_LEN..)?);
    let frame = ControlFrame::NotHere { src: reader.key().ok()?, dst: reader.key().ok()? };
    buf.advance(LINK_HEADER_LEN + NOT_HERE_LEN);
    Some(frame)
}

fn parse(frame_type: LinkFrameType, has_network: bool, body: BytesMut) -> Result<Received, LinkError> {
    let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let short = |UnexpectedEnd| LinkError::Length { frame_type, len };
    let mut reader = Reader::new(&body);
    let control = match frame_type {
        LinkFrameType::Packet => return parse_packet(body, has_network).map(Received::Packet),
        LinkFrameType::Hello => ControlFrame::Hello(parse_hello(&mut reader).map_err(short)??),
        LinkFrameType::Stale => ControlFrame::Stale(parse_stale(&mut reader).map_err(short)?),
        LinkFrameType::Ping => ControlFrame::Ping(reader.array().map_err(short)?),
        LinkFrameType::Pong => ControlFrame::Pong(reader.array().map_err(short)?),
        LinkFrameType::KeepAlive => ControlFrame::KeepAlive,
    };
    Ok(Received::Control(control))
}

fn parse_hello(reader: &mut Reader<'_>) -> Result<Result<Hello, LinkError>, UnexpectedEnd> {
    let hello = Hello {
        version: reader.u8()?,
        node: NodeId(reader.u64()?),
        epoch: Epoch(reader.u64()?),
        stripe: reader.u8()?,
        stripes: reader.u8()?,
    };
    Ok(if hello.version != PROTOCOL_VERSION {
        Err(LinkError::Version(hello.version))
    } else if hello.stripe >= hello.stripes {
        Err(LinkError::Stripe { stripe: hello.stripe, stripes: hello.stripes })
    } else {
        Ok(hello)
    })
}

fn parse_stale(reader: &mut Reader<'_>) -> Result<Stale, UnexpectedEnd> {
    Ok(Stale { key: PresenceKey(reader.array()?), target: NodeId(reader.u64()?), rank_used: read_rank(reader)? })
}

fn read_rank(reader: &mut Reader<'_>) -> Result<Rank, UnexpectedEnd> {
    Ok(Rank { clock_us: reader.u64()?, node: NodeId(reader.u64()?) })
}

/// A packet header before validation.
struct PacketHead {
    src: NodePublic,
    dst: NodePublic,
    class: u8,
    flags: u8,
    redirects: u8,
    path_len: u8,
    origin: NodeId,
    target: NodeId,
    rank_used: Rank,
}

impl PacketHead {
    fn read(reader: &mut Reader<'_>) -> Result<Self, UnexpectedEnd> {
        Ok(Self {
            src: reader.key()?,
            dst: reader.key()?,
            class: reader.u8()?,
            flags: reader.u8()?,
            redirects: reader.u8()?,
            path_len: reader.u8()?,
            origin: NodeId(reader.u64()?),
            target: NodeId(reader.u64()?),
            rank_used: read_rank(reader)?,
        })
    }

    /// Extracts the network ID of a `NETWORK_PACKET` frame. The ID is sent in place of the rank's node, which always equals
    /// `target` and is restored from it.
    fn take_network(&mut self) -> NetworkId {
        let NodeId(field) = std::mem::replace(&mut self.rank_used.node, self.target);
        NetworkId(field as u32)
    }

    /// The priority class. Unknown classes are treated as data.
    const fn class(&self) -> Class {
        if self.class == Class::Liveness as u8 { Class::Liveness } else { Class::Data }
    }

    fn check(&self) -> Result<(), LinkError> {
        if self.src.is_zero() {
            return Err(LinkError::ZeroSource);
        }
        if self.redirects > REDIRECTS_MAX {
            return Err(LinkError::Redirects(self.redirects));
        }
        if self.path_len == 0 || usize::from(self.path_len) > PATH_LEN_MAX {
            return Err(LinkError::PathLength(self.path_len));
        }
        Ok(())
    }
}

fn parse_packet(mut body: BytesMut, has_network: bool) -> Result<RoutedPacket, LinkError> {
    let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let short = |UnexpectedEnd| LinkError::Length { frame_type: LinkFrameType::Packet, len };
    let mut reader = Reader::new(&body);
    let mut head = PacketHead::read(&mut reader).map_err(short)?;
    head.check()?;
    let network = if has_network { head.take_network() } else { NetworkId::DEFAULT };
    let class = head.class();
    let mut path = Path::default();
    for _ in 0..head.path_len {
        let node = NodeId(reader.u64().map_err(short)?);
        if path.contains(node) {
            return Err(LinkError::PathLoop);
        }
        path.push(node).map_err(|_| LinkError::PathLength(head.path_len))?;
    }
    let trace = if head.flags & FLAG_TRACE == 0 { None } else { Some(read_trace(&mut reader).map_err(short)?) };
    if trace.is_some_and(|t| t.trace_id == [0; 16]) {
        return Err(LinkError::ZeroTrace);
    }
    let payload_len = reader.rest().len();
    if payload_len > PACKET_LEN_MAX {
        return Err(LinkError::PayloadTooLong(payload_len));
    }
    let PacketHead { src, dst, redirects, origin, target, rank_used, flags, .. } = head;
    body.advance(body.len() - payload_len);
    // Do not keep an empty slice, which would still keep the whole read buffer allocated.
    let payload = if body.is_empty() { Bytes::new() } else { body.freeze() };
    let from_derper = flags & FLAG_FROM_DERPER != 0;
    let route = Route { origin, target, rank_used, redirects, path, from_derper, trace };
    Ok(RoutedPacket { packet: ClientPacket { src, dst, payload: Payload::of_class(payload, class).in_network(network) }, route })
}

fn read_trace(reader: &mut Reader<'_>) -> Result<TraceContext, UnexpectedEnd> {
    Ok(TraceContext { trace_id: reader.array()?, span_id: reader.array()? })
}

#[cfg(test)]
mod tests;
