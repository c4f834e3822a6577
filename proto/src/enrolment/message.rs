//! What is said on such a connection: a length of two bytes, a kind of one, then fields of fixed length.

use zeroize::Zeroizing;

use super::{Incarnation, Proof};
use crate::codec::{Reader, UnexpectedEnd};
use crate::key::{KEY_LEN, MeshKey};

/// Longest message behind its length.
pub const LEN_MAX: usize = 256;

/// A message of either side.
#[derive(Debug, Clone)]
pub enum Message {
    /// An operator dialled: I know the nonce, and the mesh key.
    Offer {
        /// [`Prover::operator`](super::Prover::operator), for a machine that waits.
        nonce: Proof,
        /// [`Prover::holder`](super::Prover::holder), for one that has the key already.
        key: Proof,
    },
    /// The machine: so do I, give me the key.
    Waiting(Proof),
    /// The machine: I have the key.
    Enrolled {
        /// By which nonce it came; zero if by none.
        incarnation: Incarnation,
        /// [`Prover::enrolled`](super::Prover::enrolled).
        proof: Proof,
    },
    /// The mesh key, and the next one while it is being changed.
    Keys(MeshKey, Option<MeshKey>),
    /// The machine: they are on my disk.
    Kept,
    /// The machine: no.
    Refused(Refusal),
}

/// Why somebody gets no further.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A proof is wrong.
    #[error("authentication failed: the two sides do not have the same nonce or mesh key")]
    Unproven,
    /// It can be tried again.
    #[error("the machine cannot be enrolled now: it has just received a key, or cannot store one")]
    NotNow,
    /// Of a later release.
    #[error("refused with reason code {0}, which this release does not recognise")]
    Other(u8),
}

impl Refusal {
    const KNOWN: [Self; 2] = [Self::Unproven, Self::NotNow];

    const fn number(self) -> u8 {
        match self {
            Self::Unproven => 1,
            Self::NotNow => 2,
            Self::Other(number) => number,
        }
    }

    fn of(number: u8) -> Self {
        Self::KNOWN.into_iter().find(|known| known.number() == number).unwrap_or(Self::Other(number))
    }
}

/// Bytes that are no message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// It ends early, or is followed by more.
    #[error("invalid message length")]
    Length,
    /// Nothing that this release knows.
    #[error("unknown message type {0}")]
    Kind(u8),
}

impl From<UnexpectedEnd> for MessageError {
    fn from(_: UnexpectedEnd) -> Self {
        Self::Length
    }
}

impl Message {
    /// The bytes to send, length included.
    #[must_use]
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        // Long enough for any message, so that no copy of a key is left behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(2 + LEN_MAX));
        bytes.extend([0, 0]);
        match self {
            Self::Offer { nonce, key } => [&[1][..], &nonce.0, &key.0].iter().for_each(|part| bytes.extend(*part)),
            Self::Waiting(proof) => [&[2][..], &proof.0].iter().for_each(|part| bytes.extend(*part)),
            Self::Enrolled { incarnation, proof } => {
                [&[3][..], &incarnation.0, &proof.0].iter().for_each(|part| bytes.extend(*part));
            }
            Self::Keys(key, next) => {
                bytes.push(4);
                bytes.extend(key.expose_bytes());
                next.iter().for_each(|next| bytes.extend(next.expose_bytes()));
            }
            Self::Kept => bytes.push(5),
            Self::Refused(refusal) => bytes.extend([6, refusal.number()]),
        }
        let len = u16::try_from(bytes.len() - 2).unwrap_or(u16::MAX).to_be_bytes();
        bytes[..2].copy_from_slice(&len);
        bytes
    }

    /// Reads what came behind a length.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let mut reader = Reader::new(bytes);
        let message = match reader.u8()? {
            1 => Self::Offer { nonce: Proof(reader.array()?), key: Proof(reader.array()?) },
            2 => Self::Waiting(Proof(reader.array()?)),
            3 => Self::Enrolled { incarnation: Incarnation(reader.array()?), proof: Proof(reader.array()?) },
            4 => {
                let key = mesh_key(&mut reader)?;
                let next = if reader.is_empty() { None } else { Some(mesh_key(&mut reader)?) };
                Self::Keys(key, next)
            }
            5 => Self::Kept,
            6 => Self::Refused(Refusal::of(reader.u8()?)),
            kind => return Err(MessageError::Kind(kind)),
        };
        if reader.is_empty() { Ok(message) } else { Err(MessageError::Length) }
    }
}

fn mesh_key(reader: &mut Reader<'_>) -> Result<MeshKey, UnexpectedEnd> {
    reader.array::<KEY_LEN>().map(MeshKey::from_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_is_read_as_it_was_sent_and_no_other_length_is() {
        let (proof, key) = (Proof([7; 32]), MeshKey::generate());
        let incarnation = Incarnation([1; 8]);
        for message in [
            Message::Offer { nonce: proof, key: proof },
            Message::Waiting(proof),
            Message::Enrolled { incarnation, proof },
            Message::Keys(key.clone(), None),
            Message::Keys(key.clone(), Some(MeshKey::generate())),
            Message::Kept,
            Message::Refused(Refusal::Unproven),
            Message::Refused(Refusal::Other(77)),
        ] {
            let bytes = message.encode();
            assert_eq!(usize::from(u16::from_be_bytes([bytes[0], bytes[1]])), bytes.len() - 2);
            assert_eq!(Message::decode(&bytes[2..]).expect("a message").encode(), bytes, "{message:?}");
            let longer = [&bytes[2..], &[0; 100]].concat();
            assert!(Message::decode(&longer).is_err(), "{message:?}");
            assert!(!format!("{message:?}").contains(&key.expose_hex()[..8]));
        }
        assert_eq!(Message::decode(&[]).err(), Some(MessageError::Length));
        assert_eq!(Message::decode(&[99]).err(), Some(MessageError::Kind(99)));
    }
}
