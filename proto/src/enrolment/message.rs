//! Enrolment messages: a two-byte length, a one-byte kind, then fixed-length fields.

use zeroize::Zeroizing;

use super::{Incarnation, Proof};
use crate::codec::{Reader, UnexpectedEnd};
use crate::key::{KEY_LEN, MeshKey};

/// Maximum length of a message, excluding its length prefix.
pub const LEN_MAX: usize = 256;

/// A message of either side.
#[derive(Debug, Clone)]
pub enum Message {
    /// From the operator: proofs that it knows the nonce and the mesh key.
    Offer {
        /// The proof from [`Prover::operator`](super::Prover::operator), for a machine that is waiting to be enrolled.
        nonce: Proof,
        /// The proof from [`Prover::holder`](super::Prover::holder), for a machine that already has the mesh key.
        key: Proof,
    },
    /// From the machine: proof that it knows the nonce, and a request for the mesh key.
    Waiting(Proof),
    /// From the machine: it already has the mesh key.
    Enrolled {
        /// The incarnation of the nonce with which it enrolled; zero if it used none.
        incarnation: Incarnation,
        /// [`Prover::enrolled`](super::Prover::enrolled).
        proof: Proof,
    },
    /// The mesh key, and the next one while it is being changed.
    Keys(MeshKey, Option<MeshKey>),
    /// From the machine: the keys are stored on disk.
    Kept,
    /// From the machine: the enrolment is refused.
    Refused(Refusal),
}

/// The reason for a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A proof is wrong.
    #[error("authentication failed: the two sides do not have the same nonce or mesh key")]
    Unproven,
    /// A temporary failure; the enrolment can be retried.
    #[error("the machine cannot be enrolled now: it has just received a key, or cannot store one")]
    NotNow,
    /// A reason added by a later release.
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

/// The bytes are not a valid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message is truncated or has trailing bytes.
    #[error("invalid message length")]
    Length,
    /// The message is unknown to this release.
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
        // Allocate enough for any message, so that no reallocation leaves a copy of a key in memory.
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

    /// Decodes a message without its length prefix.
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
