//! Tests of the packet framing on carriers.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::convert::Infallible;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::testing::{decode_pieces, with_cuts};

fn put(out: &mut BytesMut, packet: &[u8]) -> bool {
    encode(out, |out| {
        out.put_slice(packet);
        true
    })
}

fn decode(bytes: &[u8], cuts: &[usize]) -> (Vec<Bytes>, BytesMut) {
    let mut decoder = Decoder::new();
    let (packets, rest, _) = decode_pieces(bytes, cuts, |buf| Ok::<_, Infallible>(decoder.decode(buf)));
    (packets, rest)
}

#[test]
fn a_connection_starts_with_the_identifier_and_then_has_big_endian_lengths() {
    let id: SessionId = "00112233aabbccdd".parse().unwrap();
    for _ in 0..2 {
        let mut connection = BytesMut::from(&id.expose_bytes()[..]);
        assert!(put(&mut connection, &[7; 258]) && put(&mut connection, b"x"));
        assert_eq!(connection[..10], [0x00, 0x11, 0x22, 0x33, 0xaa, 0xbb, 0xcc, 0xdd, 1, 2]);
        assert_eq!(SessionId::take(&mut connection), Some(id));
        assert_eq!(decode(&connection, &[]).0, [&[7; 258][..], b"x"]);
    }
}

#[test]
fn an_identifier_is_read_when_it_is_whole_and_never_shown() {
    let id = SessionId::generate();
    assert_ne!(id, SessionId::generate());
    let mut short = BytesMut::from(&id.expose_bytes()[..7]);
    assert_eq!(SessionId::take(&mut short), None);
    assert_eq!(short.len(), 7);
    assert_eq!(id.expose_text().to_uppercase().parse(), Ok(id));
    for text in ["", "0123456789abcde", "0123456789abcdef0", "0123456789abcdeg"] {
        let error = text.parse::<SessionId>().unwrap_err();
        assert!(text.is_empty() || !format!("{error} {error:?}").contains(text));
    }
    assert_eq!(format!("{id:?}"), "SessionId(redacted)");
}

#[test]
fn an_empty_packet_is_passed_over_and_one_that_is_cut_off_is_none() {
    assert_eq!(
        decode(&[0, 0, 0, 1, 9, 0, 0, 0, 3, 1, 2], &[]),
        (vec![Bytes::from_static(&[9])], BytesMut::from(&[0, 3, 1, 2][..]))
    );
}

#[test]
fn a_packet_that_nobody_sends_is_passed_over_without_being_kept() {
    let mut decoder = Decoder::new();
    let mut buf = BytesMut::from(&[0xff, 0xff][..]);
    for _ in 0..65 {
        buf.extend_from_slice(&[1; 1000]);
        assert_eq!(decoder.decode(&mut buf), None);
        assert!(buf.is_empty());
    }
    buf.extend_from_slice(&[1; 535]);
    assert!(put(&mut buf, b"next"));
    assert_eq!(decoder.decode(&mut buf).unwrap(), &b"next"[..]);
    assert_eq!((decoder.take_skipped(), decoder.take_skipped()), (1, 0));
}

#[test]
fn nothing_is_written_for_no_packet_and_for_one_that_peers_would_cut() {
    let mut out = BytesMut::from(&b"before"[..]);
    assert!(!encode(&mut out, |_| false));
    assert!(!put(&mut out, &[0; TURBO_PACKET_LEN_MAX + 1]));
    assert!(!put(&mut out, &[0; 70_000]));
    assert_eq!(out, &b"before"[..]);
    assert!(put(&mut out, &[0; TURBO_PACKET_LEN_MAX]));
}

#[test]
fn a_packet_may_be_split_at_every_byte() {
    let packets = [vec![1; 300], vec![2], vec![3; 40]];
    let mut bytes = BytesMut::new();
    assert!(packets.iter().all(|packet| put(&mut bytes, packet)));
    for cut in 0..bytes.len() {
        let (read, rest) = decode(&bytes, &[cut]);
        assert!(read == packets && rest.is_empty(), "cut at {cut}");
    }
    assert_eq!(decode(&bytes, &(0..bytes.len()).collect::<Vec<_>>()).0, packets);
}

proptest! {
    #[test]
    fn any_split_of_any_bytes_gives_the_same_packets((bytes, cuts) in with_cuts(vec(0..4_u8, 0..200))) {
        prop_assert_eq!(decode(&bytes, &cuts), decode(&bytes, &[]));
    }
}

#[test]
fn the_first_packet_can_be_looked_at() {
    assert_eq!(peek(&[0]), Ok(None));
    assert_eq!(peek(&[0, 2, 1]), Ok(None));
    assert_eq!(peek(&[0, 2, 1, 2, 3]), Ok(Some(&[1, 2][..])));
    assert_eq!(peek(&[0, 0]), Ok(Some(&[][..])));
    assert_eq!(peek(&[0xff, 0xff]), Err(TooLong(65_535)));
}
