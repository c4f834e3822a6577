//! Encodes the frames of a mesh link.

use bytes::{BufMut, BytesMut};

use super::{
    ControlFrame, DUPLEX, FLAG_FROM_DERPER, FLAG_TRACE, HELLO_LEN, Hello, LinkFrame, LinkFrameType, NETWORK_PACKET, NOT_HERE,
    NOT_HERE_LEN, STALE_LEN, Stale,
};
use crate::id::NodeId;
use crate::key::NodePublic;
use crate::limits::{LINK_BODY_LEN_MAX, LINK_HEADER_LEN, LINK_PACKET_FIXED_LEN, LINK_TRACE_LEN, PACKET_LEN_MAX};
use crate::network::NetworkId;
use crate::packet::{Class, ClientPacket, Packet, Route, RoutedPacket};
use crate::presence::Rank;

/// Maximum length of a packet's frame without its payload.
const PACKET_HEADER_LEN_MAX: usize = LINK_HEADER_LEN + LINK_BODY_LEN_MAX - PACKET_LEN_MAX;

/// A packet without a route cannot travel on a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a packet sent on a link must have a route")]
pub struct MissingRoute;

/// Appends a frame, a packet with its payload included.
///
/// # Errors
/// [`MissingRoute`]; nothing is appended then.
pub fn encode(frame: &LinkFrame, out: &mut BytesMut) -> Result<(), MissingRoute> {
    let control = match frame {
        LinkFrame::Packet(packet) => {
            let route = packet.route.as_ref().ok_or(MissingRoute)?;
            out.reserve(packet_header_len(route) + packet.payload.len());
            encode_packet_header(packet, route, out);
            out.put_slice(&packet.payload);
            return Ok(());
        }
        LinkFrame::Hello(hello) => ControlFrame::Hello(*hello),
        LinkFrame::Stale(stale) => ControlFrame::Stale(*stale),
        LinkFrame::Ping(data) => ControlFrame::Ping(*data),
        LinkFrame::Pong(data) => ControlFrame::Pong(*data),
        LinkFrame::KeepAlive => ControlFrame::KeepAlive,
    };
    encode_control(&control, out);
    Ok(())
}

/// Appends a control frame.
pub fn encode_control(frame: &ControlFrame, out: &mut BytesMut) {
    match frame {
        ControlFrame::Hello(hello) => encode_hello(hello, out),
        ControlFrame::Stale(stale) => encode_stale(stale, out),
        ControlFrame::Ping(data) => put_fixed(LinkFrameType::Ping, data, out),
        ControlFrame::Pong(data) => put_fixed(LinkFrameType::Pong, data, out),
        ControlFrame::KeepAlive => put_fixed(LinkFrameType::KeepAlive, &[], out),
        ControlFrame::Duplex => put_header(DUPLEX, 0, out),
        ControlFrame::NotHere { src, dst } => {
            put_header(NOT_HERE, NOT_HERE_LEN, out);
            out.put_slice(src.as_bytes());
            out.put_slice(dst.as_bytes());
        }
    }
}

/// Length of what [`encode_packet_header`] appends.
#[must_use]
pub fn packet_header_len(route: &Route) -> usize {
    let trace_len = if route.trace.is_some() { LINK_TRACE_LEN } else { 0 };
    LINK_HEADER_LEN + LINK_PACKET_FIXED_LEN + route.path.as_slice().len() * 8 + trace_len
}

/// Appends a packet's frame without the payload, which the caller must write next. `route` replaces the packet's own route.
pub fn encode_packet_header(packet: &Packet, route: &Route, out: &mut BytesMut) {
    let keys = [&packet.src, &packet.dst];
    build_packet_header(keys, packet.class, NetworkId::DEFAULT, packet.payload.len(), route, |header| out.put_slice(header));
}

/// Appends a packet with its payload.
pub fn encode_packet(packet: &RoutedPacket, out: &mut BytesMut) {
    with_packet_header(packet, |header| out.extend_from_slice(header));
    out.extend_from_slice(&packet.packet.payload);
}

/// Calls `use_it` with the header of the packet's frame.
#[doc(hidden)]
pub fn with_packet_header<R>(RoutedPacket { packet, route }: &RoutedPacket, use_it: impl FnOnce(&[u8]) -> R) -> R {
    let ClientPacket { src, dst, payload } = packet;
    build_packet_header([src, dst], payload.class(), payload.network(), payload.len(), route, use_it)
}

fn build_packet_header<R>(
    [src, dst]: [&NodePublic; 2],
    class: Class,
    network: NetworkId,
    payload_len: usize,
    route: &Route,
    use_it: impl FnOnce(&[u8]) -> R,
) -> R {
    let (frame_type, rank) = match network {
        NetworkId::DEFAULT => (LinkFrameType::Packet as u8, route.rank_used),
        NetworkId(id) => (NETWORK_PACKET, Rank { node: NodeId(id.into()), ..route.rank_used }),
    };
    // Built on the stack, so that the output's capacity is checked once instead of once per field.
    let mut header = [0; PACKET_HEADER_LEN_MAX];
    let mut rest = &mut header[..];
    let body_len = packet_header_len(route) - LINK_HEADER_LEN + payload_len;
    put_header(frame_type, body_len, &mut rest);
    rest.put_slice(src.as_bytes());
    rest.put_slice(dst.as_bytes());
    rest.put_u8(class as u8);
    rest.put_u8(flags_of(route));
    rest.put_u8(route.redirects);
    let path = route.path.as_slice();
    rest.put_u8(u8::try_from(path.len()).unwrap_or(u8::MAX));
    rest.put_u64(route.origin.0);
    rest.put_u64(route.target.0);
    put_rank(&rank, &mut rest);
    for node in path {
        rest.put_u64(node.0);
    }
    if let Some(trace) = &route.trace {
        rest.put_slice(&trace.trace_id);
        rest.put_slice(&trace.span_id);
    }
    let len = PACKET_HEADER_LEN_MAX - rest.len();
    use_it(&header[..len])
}

const fn flags_of(route: &Route) -> u8 {
    let trace = if route.trace.is_some() { FLAG_TRACE } else { 0 };
    let from_derper = if route.from_derper { FLAG_FROM_DERPER } else { 0 };
    trace | from_derper
}

/// Appends a Hello frame.
pub fn encode_hello(hello: &Hello, out: &mut BytesMut) {
    put_header(LinkFrameType::Hello as u8, HELLO_LEN, out);
    out.put_u8(hello.version);
    out.put_u64(hello.node.0);
    out.put_u64(hello.epoch.0);
    out.put_u8(hello.stripe);
    out.put_u8(hello.stripes);
}

/// Appends a Stale frame.
pub fn encode_stale(stale: &Stale, out: &mut BytesMut) {
    put_header(LinkFrameType::Stale as u8, STALE_LEN, out);
    out.put_slice(&stale.key.0);
    out.put_u64(stale.target.0);
    put_rank(&stale.rank_used, out);
}

fn put_rank(rank: &Rank, out: &mut impl BufMut) {
    out.put_u64(rank.clock_us);
    out.put_u64(rank.node.0);
}

fn put_fixed(frame_type: LinkFrameType, body: &[u8], out: &mut BytesMut) {
    put_header(frame_type as u8, body.len(), out);
    out.put_slice(body);
}

pub(super) fn put_header(frame_type: u8, body_len: usize, out: &mut impl BufMut) {
    out.put_u32(u32::try_from(body_len).unwrap_or(u32::MAX));
    out.put_u8(frame_type);
}
