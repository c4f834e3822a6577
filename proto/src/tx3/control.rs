//! The control stream between a relay and a target, inside TLS: notices in dialects A and B, and records in dialect C (`tx3.md`
//! section 3.3).

use std::net::SocketAddr;

use bytes::{Buf, BufMut, BytesMut};

use super::address::Place;
pub use super::dialect::Dialect;
use super::digest::{DIGEST_LEN, Token};
use super::relay_list;
use super::status::Status;
use crate::codec::{ADDRESS_LEN, Reader, UnexpectedEnd, address_bytes};
use crate::limits::TX3_RECORD_LEN_MAX;

/// The byte that a relay sends once a target is registered. The original tx3 tools accept any byte.
pub const ALL_CLEAR: u8 = 0;

/// The byte that a relay sends to refuse a dialect C target, followed by a [`Record::Refused`]. Connections of other targets are
/// closed without a response.
pub const REFUSED: u8 = 1;

/// The ALPN name of dialect C. The original tx3 tools do not use ALPN.
pub const ALPN: &[u8] = b"causeway-tx3/1";

/// Type and length of a record of dialect C.
const HEADER_LEN: usize = 3;

const NOTICE: u8 = 1;
const PING: u8 = 2;
const PONG: u8 = 3;
const GO_AWAY: u8 = 4;
const REFUSAL: u8 = 5;
const RELAYS: u8 = 6;
const STATUS: u8 = 7;

/// Notifies a target of a waiting initiator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The token with which the target accepts the initiator.
    pub token: Token,
    /// The initiator's address as seen by the relay. Dialect A omits it.
    pub origin: Option<SocketAddr>,
}

/// The reason why a target is not registered. Unknown codes are preserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RefusalCode(pub u16);

impl RefusalCode {
    /// The target's source address has too many control streams.
    pub const SOURCE: Self = Self(1);
    /// The relay has too many control streams.
    pub const FULL: Self = Self(2);
    /// The target's certificate is not allowed to register.
    pub const NOT_ALLOWED: Self = Self(3);
    /// The relay is shutting down.
    pub const ENDING: Self = Self(4);
    /// A newer registration with the same certificate has replaced this one. Sent to a target that was registered.
    pub const REPLACED: Self = Self(5);
    /// The target's invitation or token is invalid, expired or revoked. Release 0.2.0 also sends this while tunnels are disabled.
    pub const CREDENTIAL_REJECTED: Self = Self(6);
    /// The relay requires an invitation or token.
    pub const CREDENTIAL_REQUIRED: Self = Self(7);
    /// Tunnels are disabled. The invitation may work again later.
    pub const DISABLED: Self = Self(8);
    /// The target's network has reached its `connections` limit. On the wire this code is preceded by [`Self::FULL`], so that
    /// earlier releases see a code that they know.
    #[doc(hidden)]
    pub const NETWORK_FULL: Self = Self(9);
    /// As [`Self::CREDENTIAL_REJECTED`], from a relay whose list of invitations may be outdated. A retry may succeed.
    #[doc(hidden)]
    pub const UNCONFIRMED: Self = Self(10);
}

impl std::fmt::Display for RefusalCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match *self {
            Self::SOURCE => "too many targets are registered from this address",
            Self::FULL => "the relay has too many targets",
            Self::NETWORK_FULL => "your network has reached its `connections` limit, which the relay's operator can raise",
            Self::NOT_ALLOWED => "this certificate is not allowed to register at the relay",
            Self::ENDING => "the relay is draining or shutting down",
            Self::REPLACED => "another target has registered with the same certificate",
            Self::CREDENTIAL_REJECTED => "the invitation or token is invalid, expired or revoked, or its network was removed",
            Self::UNCONFIRMED => {
                "the invitation seems invalid, expired or revoked, but the relay cannot confirm that with its fleet"
            }
            Self::DISABLED => "the operator has disabled tunnels",
            Self::CREDENTIAL_REQUIRED => "the relay requires an invitation",
            Self(code) => return write!(f, "reason {code}"),
        })
    }
}

/// A message on a control stream. Dialects A and B have only notices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// To the target: an initiator is waiting.
    Notice(Notice),
    /// A request for a `Pong` with the same bytes.
    Ping([u8; 8]),
    /// The answer to a `Ping`.
    Pong([u8; 8]),
    /// To the target: the relay is shutting down. Register elsewhere, or retry later.
    GoAway {
        /// How long open streams may continue.
        grace_ms: u32,
        /// A human-readable reason.
        reason: String,
    },
    /// To the target: the registration was refused or revoked. This is the first record after [`REFUSED`].
    Refused(RefusalCode),
}

impl Dialect {
    /// Appends a record to `out`. Returns `false` and writes nothing if the dialect lacks the record or the record is too long.
    pub fn encode(self, record: &Record, out: &mut BytesMut) -> bool {
        match (self, record) {
            (Self::A, Record::Notice(notice)) => out.put_slice(notice.token.expose_bytes()),
            (Self::B, Record::Notice(notice)) => {
                out.put_slice(&address_bytes(notice.origin));
                out.put_slice(notice.token.expose_bytes());
            }
            (Self::A | Self::B, _) => return false,
            (Self::C, record) => return encode_framed(record, out),
        }
        true
    }
}

/// Appends the dialect C record that lists the fleet's relays. [`Record`] has no variant for it, because adding one to that
/// exhaustive public enum would break the API.
#[doc(hidden)]
pub fn encode_relays(relays: &[Place], out: &mut BytesMut) {
    put_record(RELAYS, relay_list::encode(relays).as_bytes(), out);
}

/// Appends the dialect C status record, which precedes the list of relays.
#[doc(hidden)]
pub fn encode_status(status: &Status, out: &mut BytesMut) {
    put_record(STATUS, &status.encode(), out);
}

fn put_record(kind: u8, payload: &[u8], out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_u16(payload.len() as u16);
    out.put_slice(payload);
}

fn encode_framed(record: &Record, out: &mut BytesMut) -> bool {
    let mut put = |kind: u8, parts: &[&[u8]]| {
        let len = parts.iter().map(|part| part.len()).sum::<usize>();
        let Some(short) = u16::try_from(len).ok().filter(|_| len <= TX3_RECORD_LEN_MAX) else { return false };
        out.put_u8(kind);
        out.put_u16(short);
        parts.iter().for_each(|part| out.put_slice(part));
        true
    };
    match record {
        Record::Notice(Notice { token, origin }) => put(NOTICE, &[token.expose_bytes(), &address_bytes(*origin)]),
        Record::Ping(data) => put(PING, &[data]),
        Record::Pong(data) => put(PONG, &[data]),
        Record::GoAway { grace_ms, reason } => put(GO_AWAY, &[&grace_ms.to_be_bytes(), reason.as_bytes()]),
        Record::Refused(code @ RefusalCode::NETWORK_FULL) => {
            put(REFUSAL, &[&RefusalCode::FULL.0.to_be_bytes(), &code.0.to_be_bytes()])
        }
        Record::Refused(RefusalCode(code)) => put(REFUSAL, &[&code.to_be_bytes()]),
    }
}

fn read_token(reader: &mut Reader<'_>) -> Result<Token, UnexpectedEnd> {
    reader.array::<DIGEST_LEN>().map(Token::from_bytes)
}

/// The control stream is malformed and must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// A record of a known type that is too short.
    #[error("a record of type {0} is too short")]
    Short(u8),
    /// A record of a known type that is longer than [`TX3_RECORD_LEN_MAX`].
    #[error("a record of type {0} is too long")]
    Long(u8),
    /// A text field is not valid UTF-8.
    #[error("the go-away reason is not valid UTF-8")]
    Text,
}

/// Decodes the records of one dialect from a byte stream.
#[derive(Clone, Debug)]
pub struct ControlDecoder {
    dialect: Dialect,
    /// Bytes of an unknown record that are still to be skipped.
    skip: usize,
    relays: Option<Vec<Place>>,
    status: Option<Status>,
}

impl ControlDecoder {
    /// Creates a decoder for a stream whose first byte, the all-clear, has been consumed.
    #[must_use]
    pub const fn new(dialect: Dialect) -> Self {
        Self { dialect, skip: 0, relays: None, status: None }
    }

    /// Returns the newest list of relays that [`Self::decode`] has read since the last call.
    #[doc(hidden)]
    pub const fn take_relays(&mut self) -> Option<Vec<Place>> {
        self.relays.take()
    }

    /// Returns the newest status that [`Self::decode`] has read. Relays before 0.4.0 send none.
    #[doc(hidden)]
    #[must_use]
    pub const fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }

    /// Decodes the next record, or returns `None` if more bytes are needed. In that case `buf` retains at most a header and
    /// [`TX3_RECORD_LEN_MAX`] bytes.
    ///
    /// # Errors
    /// [`ControlError`].
    pub fn decode(&mut self, buf: &mut BytesMut) -> Result<Option<Record>, ControlError> {
        let (len, with_origin) = match self.dialect {
            Dialect::A => (DIGEST_LEN, false),
            Dialect::B => (ADDRESS_LEN + DIGEST_LEN, true),
            Dialect::C => return self.decode_framed(buf),
        };
        if buf.len() < len {
            return Ok(None);
        }
        let bytes = buf.split_to(len);
        let mut reader = Reader::new(&bytes);
        let mut notice = || {
            let origin = if with_origin { reader.address()? } else { None };
            Ok(Notice { token: read_token(&mut reader)?, origin })
        };
        notice().map(Record::Notice).map(Some).map_err(|UnexpectedEnd| ControlError::Short(NOTICE))
    }

    fn decode_framed(&mut self, buf: &mut BytesMut) -> Result<Option<Record>, ControlError> {
        loop {
            let skipped = self.skip.min(buf.len());
            buf.advance(skipped);
            self.skip -= skipped;
            let Some(&[kind, high, low]) = buf.first_chunk::<HEADER_LEN>() else { return Ok(None) };
            let len = usize::from(u16::from_be_bytes([high, low]));
            if !(NOTICE..=STATUS).contains(&kind) {
                self.skip = HEADER_LEN + len;
                continue;
            }
            if len > TX3_RECORD_LEN_MAX {
                return Err(ControlError::Long(kind));
            }
            if buf.len() < HEADER_LEN + len {
                return Ok(None);
            }
            buf.advance(HEADER_LEN);
            let payload = buf.split_to(len);
            match kind {
                RELAYS => self.relays = Some(relay_list::decode(&payload)),
                STATUS => self.status = Some(Status::decode(&payload).map_err(|UnexpectedEnd| ControlError::Short(kind))?),
                _ => return read_framed(kind, &payload).map(Some),
            }
        }
    }
}

/// Parses the payload of a dialect C record, ignoring any trailing fields that a later release adds.
fn read_framed(kind: u8, payload: &[u8]) -> Result<Record, ControlError> {
    let mut reader = Reader::new(payload);
    let mut read = || {
        Ok(match kind {
            NOTICE => Record::Notice(Notice { token: read_token(&mut reader)?, origin: reader.address()? }),
            PING => Record::Ping(reader.array()?),
            PONG => Record::Pong(reader.array()?),
            GO_AWAY => Record::GoAway { grace_ms: reader.u32()?, reason: String::new() },
            _ => match (RefusalCode(reader.u16()?), reader.u16().map(RefusalCode)) {
                (RefusalCode::FULL, Ok(code @ RefusalCode::NETWORK_FULL)) | (code, _) => Record::Refused(code),
            },
        })
    };
    let record = read().map_err(|UnexpectedEnd| ControlError::Short(kind))?;
    let Record::GoAway { grace_ms, .. } = record else { return Ok(record) };
    let reason = std::str::from_utf8(reader.rest()).map_err(|_| ControlError::Text)?.to_owned();
    Ok(Record::GoAway { grace_ms, reason })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{decode_pieces, tx3_record, with_cuts};

    fn notice(origin: &str) -> Record {
        Record::Notice(Notice { token: Token::from_bytes([7; 32]), origin: Some(origin.parse().expect("an address")) })
    }

    fn encoded(dialect: Dialect, record: &Record) -> Option<BytesMut> {
        let mut bytes = BytesMut::new();
        dialect.encode(record, &mut bytes).then_some(bytes)
    }

    #[test]
    fn notices_are_as_stock_relays_write_them() {
        let record = notice("192.0.2.1:258");
        assert_eq!(encoded(Dialect::A, &record).expect("a notice")[..], [7; 32]);
        let mut bytes = encoded(Dialect::B, &record).expect("a notice");
        assert_eq!(bytes.len(), 50);
        assert_eq!(bytes[..18], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 192, 0, 2, 1, 1, 2]);
        assert_eq!(ControlDecoder::new(Dialect::B).decode(&mut bytes), Ok(Some(record)));
        for dialect in [Dialect::A, Dialect::B] {
            assert_eq!(encoded(dialect, &Record::Ping([0; 8])), None);
        }
    }

    #[test]
    fn unknown_records_are_skipped_however_long_and_nothing_of_them_is_kept() {
        let mut decoder = ControlDecoder::new(Dialect::C);
        let mut buf = BytesMut::from(&[9, 0xff, 0xff][..]);
        for _ in 0..0xffff {
            assert_eq!(decoder.decode(&mut buf), Ok(None));
            assert!(buf.is_empty());
            buf.put_u8(0);
        }
        buf.extend_from_slice(&encoded(Dialect::C, &Record::Pong([3; 8])).expect("a record"));
        assert_eq!(decoder.decode(&mut buf), Ok(Some(Record::Pong([3; 8]))));
    }

    #[test]
    fn what_is_no_record_ends_the_stream_and_what_came_later_is_left_out() {
        let decode = |bytes: &[u8]| ControlDecoder::new(Dialect::C).decode(&mut BytesMut::from(bytes));
        assert_eq!(decode(&[PING, 0, 7, 0, 0, 0, 0, 0, 0, 0]), Err(ControlError::Short(PING)));
        assert_eq!(decode(&[NOTICE, 4, 1]), Err(ControlError::Long(NOTICE)));
        assert_eq!(decode(&[GO_AWAY, 0, 5, 0, 0, 0, 1, 0xff]), Err(ControlError::Text));
        assert_eq!(decode(&[REFUSAL, 0, 3, 0, 1, 99]), Ok(Some(Record::Refused(RefusalCode::SOURCE))));
        let long = Record::GoAway { grace_ms: 0, reason: "x".repeat(TX3_RECORD_LEN_MAX) };
        assert_eq!(encoded(Dialect::C, &long), None);
    }

    #[test]
    fn a_full_network_is_a_full_relay_to_earlier_releases() {
        let record = Record::Refused(RefusalCode::NETWORK_FULL);
        let mut bytes = encoded(Dialect::C, &record).expect("a record");
        assert_eq!(bytes[..], [REFUSAL, 0, 4, 0, 2, 0, 9]);
        assert_eq!(ControlDecoder::new(Dialect::C).decode(&mut bytes), Ok(Some(record)));
    }

    proptest! {
        #[test]
        fn records_are_read_as_written_however_they_arrive(
            dialect in prop::sample::select(&[Dialect::A, Dialect::B, Dialect::C]),
            (records, (bytes, cuts)) in vec(tx3_record(), 0..6).prop_flat_map(|records| {
                // The cuts are made where dialect C, the longest, has bytes; others end before some of them.
                let mut bytes = BytesMut::new();
                for record in &records {
                    assert!(Dialect::C.encode(record, &mut bytes));
                }
                (Just(records), with_cuts(Just(bytes.to_vec())))
            }),
        ) {
            let mut own = BytesMut::new();
            let written: Vec<_> = records.into_iter().filter(|record| dialect.encode(record, &mut own)).collect();
            let cuts: Vec<_> = cuts.into_iter().filter(|cut| *cut < own.len()).collect();
            prop_assert!(dialect != Dialect::C || own[..] == bytes[..]);
            let mut decoder = ControlDecoder::new(dialect);
            let (read, rest, error) = decode_pieces(&own, &cuts, |buf| decoder.decode(buf));
            prop_assert_eq!((rest.len(), error), (0, None));
            let expected: Vec<_> = written.into_iter().map(|record| match (dialect, record) {
                (Dialect::A, Record::Notice(notice)) => Record::Notice(Notice { origin: None, ..notice }),
                (_, record) => record,
            }).collect();
            prop_assert_eq!(read, expected);
        }
    }
}
