//! The request and response of `POST /v1/register`.

use std::net::SocketAddr;
use std::time::Duration;

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::id::{KeyLengthError, PeerKey, RegistrationId};

/// The path of the registration endpoint.
pub const PATH: &str = "/v1/register";
/// Longest body.
pub const REQUEST_LEN_MAX: usize = 4 * 1024;
/// Maximum number of IDs that a request may ask for.
pub const IDS_MAX: u32 = 256;
/// Maximum number of IDs for a request without a token.
pub const ANONYMOUS_IDS_MAX: u32 = 16;

/// A registration request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Registration {
    /// The key from which the peer's IDs are derived.
    pub key: PeerKey,
    /// Number of IDs that are valid initially. Later IDs become valid as earlier ones are used.
    pub ids: u32,
    /// Counter of the first ID. It is 1 unless the peer has already used IDs and is moving to a relay that does not know it.
    pub first: u32,
    /// The requested idle timeout, subject to the relay's limits.
    pub idle: Option<Duration>,
    /// The only registration that may send to this peer.
    pub peer: Option<RegistrationId>,
}

/// The body is not a valid registration. The error names the field but never shows its value, which may be the key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegistrationError {
    /// It is longer than [`REQUEST_LEN_MAX`].
    #[error("the request body exceeds {REQUEST_LEN_MAX} bytes")]
    TooLong,
    /// The body is not JSON, or a field is missing or has the wrong type.
    #[error("invalid request body at line {line}, column {column}")]
    Json {
        /// The line of the error, counted from 1.
        line: usize,
        /// The column of the error, counted from 1.
        column: usize,
    },
    /// `key` is not valid base64.
    #[error("`key` is not valid base64")]
    Encoding,
    /// `key` is too short or too long.
    #[error("`key`: {0}")]
    Key(#[from] KeyLengthError),
    /// `num` is out of range.
    #[error("`num` is {0}: expected 1 to {IDS_MAX}")]
    Ids(u64),
    /// `first` is out of range.
    #[error("`first` is 0: ids start at 1")]
    First,
    /// `peer` is not a valid registration ID.
    #[error("`peer` is not a registration id: expected 32 hex digits")]
    Peer,
}

#[derive(Serialize, Deserialize)]
struct Body {
    key: String,
    num: u64,
    #[serde(default = "one", skip_serializing_if = "is_one")]
    first: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer: Option<String>,
}

const fn one() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for it")]
const fn is_one(first: &u32) -> bool {
    *first == 1
}

impl Registration {
    /// Creates a request that does not restrict the sender.
    #[must_use]
    pub const fn new(key: PeerKey, ids: u32) -> Self {
        Self { key, ids, first: 1, idle: None, peer: None }
    }

    /// Reads a body.
    ///
    /// # Errors
    /// [`RegistrationError`].
    pub fn from_json(body: &[u8]) -> Result<Self, RegistrationError> {
        if body.len() > REQUEST_LEN_MAX {
            return Err(RegistrationError::TooLong);
        }
        let body: Body = serde_json::from_slice(body)
            .map_err(|error| RegistrationError::Json { line: error.line(), column: error.column() })?;
        let key = zeroize::Zeroizing::new(BASE64.decode(body.key.as_bytes()).map_err(|_| RegistrationError::Encoding)?);
        let ids = u32::try_from(body.num).ok().filter(|ids| (1..=IDS_MAX).contains(ids));
        Ok(Self {
            key: PeerKey::from_bytes(&key)?,
            ids: ids.ok_or(RegistrationError::Ids(body.num))?,
            first: Some(body.first).filter(|first| *first > 0).ok_or(RegistrationError::First)?,
            idle: body.ttl.map(|seconds| Duration::from_secs(seconds.into())),
            peer: body.peer.map(|peer| peer.parse().map_err(|_| RegistrationError::Peer)).transpose()?,
        })
    }

    /// Encodes the request exactly as the original Go quicpipe does, including the trailing newline.
    #[must_use]
    pub fn to_json(&self) -> String {
        let body = Body {
            key: BASE64.encode(self.key.expose_bytes()),
            num: self.ids.into(),
            first: self.first,
            ttl: self.idle.map(|idle| u32::try_from(idle.as_secs()).unwrap_or(u32::MAX)),
            peer: self.peer.map(|peer| peer.to_string()),
        };
        serde_json::to_string(&body).map_or_else(|_| String::new(), |text| text + "\n")
    }
}

/// The response to a peer that accepts JSON. Other peers receive `OK`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Registered {
    /// Always true.
    pub ok: bool,
    /// The idle timeout in seconds.
    pub ttl: u32,
    /// Number of valid IDs beyond the highest one used.
    pub window: u32,
    /// The peer's address, as the relay sees it.
    pub observed: Option<SocketAddr>,
    /// The host name of the node that holds the registration.
    pub node: String,
    /// The registration ID, by which operators and other peers refer to this peer.
    pub reg: String,
}

impl Registered {
    /// Parses the response.
    #[must_use]
    pub fn from_json(answer: &[u8]) -> Option<Self> {
        serde_json::from_slice(answer).ok()
    }

    /// Encodes the response.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> PeerKey {
        PeerKey::from_bytes(&[0; 16]).expect("a key")
    }

    #[test]
    fn a_stock_body_is_read_and_written_the_same() {
        let body = "{\"key\":\"AAAAAAAAAAAAAAAAAAAAAA==\",\"num\":10}\n";
        let registration = Registration::from_json(body.as_bytes()).expect("a registration");
        assert_eq!((&registration, registration.to_json().as_str()), (&Registration::new(key(), 10), body));

        let peer = PeerKey::generate().registration();
        let full = Registration { first: 500, idle: Some(Duration::from_secs(60)), peer: Some(peer), ..registration };
        assert_eq!(Registration::from_json(full.to_json().as_bytes()).expect("a registration"), full);
    }

    #[test]
    fn what_is_wrong_is_named_and_never_shown() {
        let of = |key: &str, rest: &str| format!("{{\"key\":\"{key}\",{rest}}}");
        let good = BASE64.encode(&[1; 16]);
        for (body, said) in [
            (of(&good, "\"num\":257"), "`num` is 257: expected 1 to 256"),
            (of(&good, "\"num\":0"), "`num` is 0"),
            (of(&good, "\"num\":\"many\""), "line 1, column"),
            (of(&good, "\"num\":10,\"first\":0"), "`first` is 0"),
            (of(&good, "\"num\":10,\"peer\":\"me\""), "`peer`"),
            (of(&BASE64.encode(&[1; 15]), "\"num\":10"), "15 bytes: expected 16 to 64"),
            (of(&BASE64.encode(&[1; 65]), "\"num\":10"), "key of 65 bytes"),
            (of("secret!", "\"num\":10"), "`key` is not valid base64"),
            ("{}".to_owned(), "invalid request body"),
            (" ".repeat(REQUEST_LEN_MAX + 1), "exceeds 4096 bytes"),
        ] {
            let error = Registration::from_json(body.as_bytes()).expect_err(&body).to_string();
            assert!(error.contains(said) && !error.contains("secret"), "{body}: {error}");
        }
    }
}
