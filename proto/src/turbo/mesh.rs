//! Messages with which nodes forward and migrate Turbo Tunnel sessions (`turbo.md` section 6).

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use sha2::{Digest, Sha256};

use super::carrier::SessionId;
use super::dialect::{CLIENT_KEY_LEN, ClientId};
use super::smux::StreamId;
use crate::codec::{ADDRESS_LEN, Reader, address_bytes};

/// Length of a [`SessionName`].
pub const SESSION_NAME_LEN: usize = 32;
/// Length of a [`Hello`].
pub const HELLO_LEN: usize = SESSION_NAME_LEN + 1 + CLIENT_KEY_LEN + ADDRESS_LEN;
/// Length of an [`Offer`].
pub const OFFER_LEN: usize = HELLO_LEN + 8 + 4;
/// Length of a [`Left`].
pub const LEFT_LEN: usize = SESSION_NAME_LEN + 4;

/// What the text form begins with.
const PREFIX: &str = "session:";

/// The name by which nodes and operators refer to a session. It is a hash that reveals neither the session ID nor the client, and
/// grants no access. Two clients that pick the same ID have different sessions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionName([u8; SESSION_NAME_LEN]);

impl SessionName {
    /// Derives a session's name. Sessions of plain kcp-go and smux clients have no client ID.
    #[must_use]
    pub fn new(session: &SessionId, client: Option<&ClientId>) -> Self {
        let client = client.map_or(&[][..], |client| client.as_bytes());
        Self(
            Sha256::new()
                .chain_update(b"turbo session")
                .chain_update(session.expose_bytes())
                .chain_update(client)
                .finalize()
                .into(),
        )
    }

    /// From its bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; SESSION_NAME_LEN]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; SESSION_NAME_LEN] {
        &self.0
    }
}

impl fmt::Display for SessionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for SessionName {
    /// The short form for logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", HEXLOWER.encode(&self.0[..4]))
    }
}

/// The text is not a valid session name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid session name: expected `{PREFIX}` and 64 hex digits")]
pub struct ParseNameError;

impl FromStr for SessionName {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, ParseNameError> {
        let digits = text.strip_prefix(PREFIX).ok_or(ParseNameError)?;
        let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).map_err(|_| ParseNameError)?;
        bytes.try_into().map(Self).map_err(|_| ParseNameError)
    }
}

/// The identity of a carrier, as established by the node that terminated it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The session that it carries.
    pub session: SessionName,
    /// The client's ID. `None` for a plain kcp-go and smux client, which has no key.
    pub client: Option<ClientId>,
    /// The client's address.
    pub remote: SocketAddr,
}

impl Hello {
    /// Encodes the message.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; HELLO_LEN] {
        let client = self.client.map_or([0; CLIENT_KEY_LEN], |client| *client.as_bytes());
        let mut bytes = [0; HELLO_LEN];
        let parts = [&self.session.0[..], &[u8::from(self.client.is_some())], &client, &address_bytes(Some(self.remote))];
        bytes.iter_mut().zip(parts.into_iter().flatten()).for_each(|(to, from)| *to = *from);
        bytes
    }

    /// Decodes the message. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; HELLO_LEN]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let session = SessionName(reader.array().ok()?);
        let (has_client, client) = (reader.u8().ok()?, ClientId::from_bytes(reader.array().ok()?));
        Some(Self { session, client: (has_client != 0).then_some(client), remote: reader.address().ok()?? })
    }
}

/// An offer to migrate a session to another node. The session's state follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The hello of the carrier that opened the session.
    pub hello: Hello,
    /// The clock value of the current claim, which the next claim must exceed.
    pub claimed_us: u64,
    /// Length of its state.
    pub len: u32,
}

impl Offer {
    /// Encodes the message.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; OFFER_LEN] {
        let mut bytes = [0; OFFER_LEN];
        bytes[..HELLO_LEN].copy_from_slice(&self.hello.to_bytes());
        bytes[HELLO_LEN..HELLO_LEN + 8].copy_from_slice(&self.claimed_us.to_be_bytes());
        bytes[HELLO_LEN + 8..].copy_from_slice(&self.len.to_be_bytes());
        bytes
    }

    /// Decodes the message. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; OFFER_LEN]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let hello = Hello::from_bytes(&reader.array().ok()?)?;
        Some(Self { hello, claimed_us: reader.u64().ok()?, len: reader.u32().ok()? })
    }
}

/// Identifies a stream of a migrated session whose connection to its service remains on the session's previous node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// The session that has moved.
    pub session: SessionName,
    /// Its stream.
    pub stream: StreamId,
}

impl Left {
    /// Encodes the message.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; LEFT_LEN] {
        let mut bytes = [0; LEFT_LEN];
        bytes[..SESSION_NAME_LEN].copy_from_slice(&self.session.0);
        bytes[SESSION_NAME_LEN..].copy_from_slice(&self.stream.0.to_be_bytes());
        bytes
    }

    /// Decodes the message.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; LEFT_LEN]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(Self { session: SessionName(reader.array().ok()?), stream: StreamId(reader.u32().ok()?) })
    }
}

/// The one-byte response to each message. A node that offers a session echoes it once it has given up the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Answer {
    /// The request is accepted.
    Taken = 0,
    /// The session or stream is not at this node, or cannot be accepted.
    Refused = 1,
}

impl Answer {
    /// From the byte on the wire.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Taken),
            1 => Some(Self::Refused),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::turbo::dialect::ClientKey;

    #[test]
    fn a_name_is_a_sessions_own_and_tells_no_identifier() {
        let (id, client) = (SessionId::from_bytes([7; 8]), ClientKey::generate().id());
        let names = [None, Some(client), Some(ClientKey::generate().id())].map(|client| SessionName::new(&id, client.as_ref()));
        assert!(names[0] != names[1] && names[1] != names[2]);
        assert_eq!(SessionName::new(&id, Some(&client)), names[1]);
        let text = names[0].to_string();
        assert_eq!((text.parse(), text.len()), (Ok(names[0]), 72));
        assert!(!text.contains(&id.expose_text()) && text.starts_with(&format!("{:?}", names[0])));
        for wrong in [&text[8..], &text[..71], "session:", "nodekey:00"] {
            assert_eq!(wrong.parse::<SessionName>(), Err(ParseNameError), "{wrong}");
        }
    }

    #[test]
    fn what_nodes_say_is_read_as_written() {
        let session = SessionName::from_bytes([3; 32]);
        for (client, remote) in [(None, "192.0.2.1:7"), (Some(ClientKey::generate().id()), "[2001:db8::1]:65535")] {
            let hello = Hello { session, client, remote: remote.parse().expect("an address") };
            assert_eq!(Hello::from_bytes(&hello.to_bytes()), Some(hello));
            let offer = Offer { hello, claimed_us: 1 << 50, len: 7 };
            assert_eq!(Offer::from_bytes(&offer.to_bytes()), Some(offer));
        }
        let left = Left { session, stream: StreamId(3) };
        assert_eq!(Left::from_bytes(&left.to_bytes()), Some(left));
        assert_eq!(Hello::from_bytes(&[0; HELLO_LEN]), None);
        for answer in [Answer::Taken, Answer::Refused] {
            assert_eq!(Answer::from_byte(answer as u8), Some(answer));
        }
        assert_eq!(Answer::from_byte(2), None);
    }
}
