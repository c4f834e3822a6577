//! Datagram routing. Only the first header is parsed, up to the end of its connection IDs.

use super::id::{CONNECTION_ID_LEN, ConnectionId};

/// Longest connection id of QUIC version 1.
const ID_LEN_MAX: usize = 20;
/// Shortest datagram with a short header that an endpoint reacts to (RFC 9000, section 10.3).
const SHORT_LEN_MIN: usize = 21;

const LONG_HEADER: u8 = 0x80;
/// Set in every packet of QUIC.
const FIXED: u8 = 0x40;

/// The mask of the header form, fixed bit and packet type, and their values in an Initial packet.
const INITIAL_BITS: u8 = 0xf0;
const INITIAL: u8 = 0xc0;
/// Minimum length of a datagram with an Initial packet (RFC 9000, section 14.1).
const FIRST_LEN_MIN: usize = 1200;
/// The first byte of a DERP packet that carries an initial datagram.
const IN_DERP: u8 = b'Q';

/// The destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The datagram belongs to a connection with the relay itself.
    Relay,
    /// The peer that registered this ID.
    Peer(ConnectionId),
}

/// A datagram cannot be routed, and is dropped without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Unroutable {
    /// The datagram is not QUIC, or is truncated.
    #[error("not a QUIC packet")]
    Malformed,
    /// The connection IDs are not in quicpipe's format, as with ordinary HTTP/3 clients.
    #[error("the packet has no quicpipe connection id")]
    OtherIds,
}

/// Returns the destination of a datagram.
///
/// # Errors
/// [`Unroutable`].
pub fn destination(datagram: &[u8]) -> Result<Destination, Unroutable> {
    let (first, rest) = datagram.split_first().ok_or(Unroutable::Malformed)?;
    if first & FIXED == 0 {
        return Err(Unroutable::Malformed);
    }
    if first & LONG_HEADER == 0 {
        let id = rest.first_chunk().filter(|_| datagram.len() >= SHORT_LEN_MIN).ok_or(Unroutable::Malformed)?;
        let id = ConnectionId::from_bytes(*id);
        return Ok(if id.is_for_relay() { Destination::Relay } else { Destination::Peer(id) });
    }
    let (to, from) = long_ids(rest)?;
    // A client picks its first destination id at random, so only its source id shows that it is connecting
    // to the relay.
    if of_ours(from).is_some_and(|id| id.is_for_relay()) {
        return Ok(Destination::Relay);
    }
    of_ours(to).filter(|id| !id.is_for_relay()).map(Destination::Peer).ok_or(Unroutable::OtherIds)
}

/// Both ids of a long header, which follow its first byte.
fn long_ids(rest: &[u8]) -> Result<(&[u8], &[u8]), Unroutable> {
    let (_version, rest) = rest.split_first_chunk::<4>().ok_or(Unroutable::Malformed)?;
    let (to, rest) = take_id(rest)?;
    let (from, _) = take_id(rest)?;
    Ok((to, from))
}

/// Returns the destination connection ID that the client chose, if this is an Initial packet.
#[must_use]
pub fn first_id<const N: usize>(datagram: &[u8]) -> Option<&[u8; N]> {
    let (first, rest) = datagram.split_first()?;
    let (to, _) = long_ids(rest).ok().filter(|_| first & INITIAL_BITS == INITIAL)?;
    to.try_into().ok()
}

/// Wraps an initiator's first datagram in a DERP packet.
#[must_use]
pub fn pack_first(datagram: &[u8]) -> Vec<u8> {
    [&[IN_DERP], datagram].concat()
}

/// Unwraps the output of [`pack_first`]. Returns `None` for other packets, which may arrive at the same key.
#[must_use]
pub fn unpack_first(packet: &[u8]) -> Option<&[u8]> {
    let (kind, datagram) = packet.split_first()?;
    let is_first = *kind == IN_DERP && datagram.len() >= FIRST_LEN_MIN && datagram[0] & INITIAL_BITS == INITIAL;
    is_first.then_some(datagram)
}

fn of_ours(id: &[u8]) -> Option<ConnectionId> {
    <[u8; CONNECTION_ID_LEN]>::try_from(id).ok().map(ConnectionId::from_bytes)
}

/// Splits off a length-prefixed id.
fn take_id(bytes: &[u8]) -> Result<(&[u8], &[u8]), Unroutable> {
    let (len, rest) = bytes.split_first().ok_or(Unroutable::Malformed)?;
    let len = usize::from(*len);
    if len > ID_LEN_MAX {
        return Err(Unroutable::Malformed);
    }
    rest.split_at_checked(len).ok_or(Unroutable::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: [u8; 12] = [0x11; 12];
    const RELAY: [u8; 12] = [0x91; 12];

    fn long(to: &[u8], from: &[u8]) -> Vec<u8> {
        [&[0xc0, 0, 0, 0, 1, to.len() as u8], to, &[from.len() as u8], from, &[0; 100]].concat()
    }

    fn short(id: [u8; 12]) -> Vec<u8> {
        [&[0x40][..], &id, &[0; 20]].concat()
    }

    #[test]
    fn the_own_id_of_a_client_says_what_it_wants_and_then_the_other_one() {
        let to_peer = Ok(Destination::Peer(ConnectionId::from_bytes(PEER)));
        let other = Err(Unroutable::OtherIds);
        for (datagram, expected) in [
            (short(PEER), to_peer),
            (short(RELAY), Ok(Destination::Relay)),
            (long(&PEER, &RELAY), Ok(Destination::Relay)),
            (long(&[3; 8], &RELAY), Ok(Destination::Relay)),
            (long(&PEER, &PEER), to_peer),
            (long(&PEER, &[]), to_peer),
            (long(&RELAY, &PEER), other),
            (long(&[3; 8], &PEER), other),
            (long(&[3; 8], &[]), other),
            (long(&[3; 20], &[0x93; 20]), other),
            (long(&[3; 21], &RELAY), Err(Unroutable::Malformed)),
            (long(&PEER, &[3; 21]), Err(Unroutable::Malformed)),
        ] {
            assert_eq!(destination(&datagram), expected, "{datagram:02x?}");
        }
    }

    #[test]
    fn the_first_datagram_of_a_call_is_known_in_derp_and_by_its_id() {
        let mut first = long(&[3; 20], &PEER);
        assert_eq!(first_id(&first), Some(&[3; 20]));
        assert_eq!((first_id::<12>(&first), first_id::<12>(&short(PEER)), first_id::<20>(&[])), (None, None, None));
        assert_eq!(unpack_first(&pack_first(&first)), None, "too short");
        first.resize(1200, 0);
        assert_eq!(unpack_first(&pack_first(&first)), Some(&first[..]));
        assert_eq!((unpack_first(&first), unpack_first(&[])), (None, None));
    }

    #[test]
    fn what_is_cut_off_or_no_quic_goes_nowhere() {
        for whole in [short(PEER), long(&PEER, &RELAY)] {
            for len in 0..=20 {
                assert_eq!(destination(&whole[..len]), Err(Unroutable::Malformed), "{len} bytes");
            }
            let mut unfixed = whole;
            unfixed[0] &= !FIXED;
            assert_eq!(destination(&unfixed), Err(Unroutable::Malformed));
        }
    }
}
