//! Records that nodes exchange about peers (`quicpipe.md` section 5): a 2-byte big-endian length, a 1-byte kind, and the body.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sha2::{Digest, Sha256};

use super::id::{PeerKey, REGISTRATION_ID_LEN, RegistrationId};

/// Length and kind.
const HEADER_LEN: usize = 3;
/// Length of the prefix of a batch of datagrams: hop count, datagram length and sender.
const SENDER_LEN: usize = 3 + 2 * REGISTRATION_ID_LEN;

/// Identifies a token's subject or tenant: the first half of the SHA-256 of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NameId([u8; REGISTRATION_ID_LEN]);

impl NameId {
    /// Hashes a name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let digest: [u8; 32] = Sha256::digest(name.as_bytes()).into();
        let mut id = [0; REGISTRATION_ID_LEN];
        id.copy_from_slice(&digest[..REGISTRATION_ID_LEN]);
        Self(id)
    }
}

/// The sender of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Party {
    /// The sender's registration.
    pub registration: RegistrationId,
    /// The sender's tenant.
    pub tenant: NameId,
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Datagrams for a peer at the other node.
    Datagrams {
        /// The peer's location is unknown. The node that has the peer responds with [`Record::Found`].
        is_sought: bool,
        /// Number of hops so far, starting at 1.
        hops: u8,
        /// The length of each datagram. The last may be shorter.
        each: u16,
        /// The sender.
        from: Party,
        /// The concatenated datagrams.
        bytes: Bytes,
    },
    /// The peer with this key is registered at the sending node, and has reached its `newest`th ID.
    Found {
        /// The key from which the peer's IDs are derived.
        key: PeerKey,
        /// The counter of the newest ID, starting at 1.
        newest: u32,
    },
    /// Requests the handover of a peer that has registered at the sending node as this subject.
    Take {
        /// The peer.
        registration: RegistrationId,
        /// The subject that the peer registered as.
        subject: NameId,
    },
    /// The handover is granted. Carries the peer's newest ID counter, or 0 if the peer was not registered here.
    Taken {
        /// The counter of the newest ID, starting at 1.
        newest: u32,
    },
    /// The handover is refused, because the registration belongs to another subject.
    Refused,
}

/// A node sent a malformed record. Its stream must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed record of type {0}")]
pub struct RecordError(pub u8);

/// Maximum datagram bytes in one record, for datagrams of `each` bytes. Returns 0 if they are longer than UDP allows.
const fn bytes_max(each: usize) -> usize {
    match (u16::MAX as usize - SENDER_LEN).checked_div(each) {
        Some(datagrams) => datagrams * each,
        None => 0,
    }
}

/// Writes datagrams of `each` bytes without copying them first, in as many records as they need.
pub fn encode_datagrams(is_sought: bool, hops: u8, from: &Party, each: usize, datagrams: &[u8], out: &mut BytesMut) {
    let most = bytes_max(each);
    for part in datagrams.chunks(most.max(1)).take_while(|_| most > 0) {
        out.reserve(HEADER_LEN + SENDER_LEN + part.len());
        out.put_u16((SENDER_LEN + part.len()) as u16);
        out.put_u8(if is_sought { 2 } else { 1 });
        out.put_u8(hops);
        out.put_u16(each as u16);
        out.put_slice(from.registration.as_bytes());
        out.put_slice(&from.tenant.0);
        out.put_slice(part);
    }
}

impl Record {
    /// Encodes the record.
    pub fn encode(&self, out: &mut BytesMut) {
        let mut put = |kind: u8, parts: [&[u8]; 2]| {
            out.put_u16(parts.iter().map(|part| part.len() as u16).sum());
            out.put_u8(kind);
            parts.iter().for_each(|part| out.put_slice(part));
        };
        match self {
            Self::Datagrams { is_sought, hops, each, from, bytes } => {
                encode_datagrams(*is_sought, *hops, from, (*each).into(), bytes, out);
            }
            Self::Found { key, newest } => put(3, [&newest.to_be_bytes(), key.expose_bytes()]),
            Self::Take { registration, subject } => put(4, [registration.as_bytes(), &subject.0]),
            Self::Taken { newest } => put(5, [&newest.to_be_bytes(), &[]]),
            Self::Refused => put(6, [&[], &[]]),
        }
    }

    /// Decodes the next record, or returns `None` if it is incomplete. Skips unknown kinds from later releases.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn decode(buf: &mut BytesMut) -> Result<Option<Self>, RecordError> {
        loop {
            let Some((head, rest)) = buf.split_first_chunk::<HEADER_LEN>() else { return Ok(None) };
            let (len, kind) = (usize::from(u16::from_be_bytes([head[0], head[1]])), head[2]);
            if rest.len() < len {
                return Ok(None);
            }
            buf.advance(HEADER_LEN);
            let body = buf.split_to(len).freeze();
            if let 1..=6 = kind {
                return Self::read(kind, body).map(Some).ok_or(RecordError(kind));
            }
        }
    }

    fn read(kind: u8, mut body: Bytes) -> Option<Self> {
        match kind {
            1 | 2 => {
                let (hops, each) = (body.try_get_u8().ok()?, body.try_get_u16().ok()?);
                let (registration, tenant) = (RegistrationId::from_bytes(take(&mut body)?), NameId(take(&mut body)?));
                let from = Party { registration, tenant };
                let fits = (1..=bytes_max(each.into())).contains(&body.len());
                fits.then_some(Self::Datagrams { is_sought: kind == 2, hops, each, from, bytes: body })
            }
            3 => {
                let newest = body.try_get_u32().ok()?;
                Some(Self::Found { newest, key: PeerKey::from_bytes(&body).ok()? })
            }
            4 => {
                let (registration, subject) = (RegistrationId::from_bytes(take(&mut body)?), NameId(take(&mut body)?));
                Some(Self::Take { registration, subject })
            }
            5 => Some(Self::Taken { newest: body.try_get_u32().ok()? }),
            _ => Some(Self::Refused),
        }
    }
}

fn take(body: &mut Bytes) -> Option<[u8; REGISTRATION_ID_LEN]> {
    let mut bytes = [0; REGISTRATION_ID_LEN];
    body.try_copy_to_slice(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_as_written_and_unknown_ones_passed_over() {
        let (key, name) = (PeerKey::generate(), NameId::of("a"));
        let from = Party { registration: key.registration(), tenant: name };
        let records = [
            Record::Datagrams { is_sought: false, hops: 1, each: 6, from, bytes: Bytes::from_static(b"packetpack") },
            Record::Datagrams { is_sought: true, hops: 2, each: 1200, from, bytes: Bytes::from_static(b"p") },
            Record::Found { key: key.clone(), newest: 7 },
            Record::Take { registration: key.registration(), subject: name },
            Record::Taken { newest: 0 },
            Record::Refused,
        ];
        let mut written = BytesMut::from(&[0, 2, 99, 1, 2][..]);
        records.iter().for_each(|record| record.encode(&mut written));
        for record in records {
            assert_eq!(Record::decode(&mut written), Ok(Some(record)));
        }
        assert_eq!(Record::decode(&mut written), Ok(None));
        assert_eq!(Record::decode(&mut BytesMut::from(&[0, 3, 3, 1, 2, 3][..])), Err(RecordError(3)));
    }

    #[test]
    fn what_one_record_cannot_hold_takes_two_and_no_datagram_is_parted() {
        let from = Party { registration: PeerKey::generate().registration(), tenant: NameId::of("") };
        let mut written = BytesMut::new();
        encode_datagrams(false, 1, &from, 1400, &vec![7; 64 * 1400], &mut written);
        let mut lens = Vec::new();
        while let Some(Record::Datagrams { bytes, .. }) = Record::decode(&mut written).expect("records") {
            lens.push(bytes.len());
        }
        assert_eq!(lens, [46 * 1400, 18 * 1400]);
    }
}
