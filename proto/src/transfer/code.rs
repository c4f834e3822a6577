//! Transfer codes. Only the holder of a code can receive the file. `SECRET@RELAY` contains everything that the two ends need to
//! find and authenticate each other.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use rand::RngCore;
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::derpmap::{DERP_PORT_DEFAULT, is_host_name};
use crate::key::NodePrivate;
use crate::pasted;

/// Maximum number of relays in a code.
pub const RELAYS_MAX: usize = pasted::RELAYS_MAX;
/// The default UDP port of a quicpipe relay.
pub const RELAY_PORT_DEFAULT: u16 = 7443;
/// Longest text that may be a code.
pub const CODE_LEN_MAX: usize = pasted::LEN_MAX;

const SECRET_LEN: usize = 16;
/// Length of the checksum after the secret, which detects a mistyped code.
const CHECK_LEN: usize = 2;

/// A node that both ends of a transfer use, for quicpipe and for DERP. Text form: `HOST[:PORT][+DERP PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relay {
    /// Name or address.
    pub host: String,
    /// UDP port of quicpipe.
    pub port: u16,
    /// TCP port of DERP.
    pub derp_port: u16,
}

/// The text is not a valid relay.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid relay {0:?}: expected HOST, HOST:PORT or HOST:PORT+PORT (the quicpipe port, then the DERP port)")]
pub struct RelayError(String);

impl FromStr for Relay {
    type Err = RelayError;

    fn from_str(text: &str) -> Result<Self, RelayError> {
        parse_relay(text).ok_or_else(|| RelayError(text.to_owned()))
    }
}

fn parse_relay(text: &str) -> Option<Relay> {
    let port = |text: &str| text.parse().ok().filter(|port| *port != 0);
    let (place, derp_port) = match text.rsplit_once('+') {
        Some((place, derp)) => (place, port(derp)?),
        None => (text, DERP_PORT_DEFAULT),
    };
    let (host, port) = match place.rsplit_once(':') {
        Some((host, number)) if !place.ends_with(']') => (host, port(number)?),
        _ => (place, RELAY_PORT_DEFAULT),
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(ip) => ip.parse::<IpAddr>().ok().filter(IpAddr::is_ipv6)?.to_string(),
        None => Some(host).filter(|host| !host.contains(':') && is_host_name(host))?.to_ascii_lowercase(),
    };
    Some(Relay { host, port, derp_port })
}

impl Relay {
    /// `HOST:PORT` of one of its ports.
    #[must_use]
    pub fn at(&self, port: u16) -> String {
        if self.host.contains(':') { format!("[{}]:{port}", self.host) } else { format!("{}:{port}", self.host) }
    }
}

impl fmt::Display for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.at(self.port);
        let usual = format!(":{RELAY_PORT_DEFAULT}");
        f.write_str(place.strip_suffix(&usual).unwrap_or(&place))?;
        if self.derp_port == DERP_PORT_DEFAULT { Ok(()) } else { write!(f, "+{}", self.derp_port) }
    }
}

/// The text is not a valid code. The error never echoes the text, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CodeError {
    /// The text does not have the format of a code.
    #[error("invalid code: expected SECRET@RELAY, as printed by `causeway send`")]
    Form,
    /// The code is mistyped or incomplete.
    #[error("the code is mistyped or truncated: copy all of it, as printed by `causeway send`")]
    Mistyped,
}

/// A single-use code that connects a sender and a receiver. Zeroed on drop; `Debug` is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Code {
    secret: Secret,
    relays: Vec<Relay>,
}

#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
struct Secret([u8; SECRET_LEN]);

impl Code {
    /// Generates a code for the first [`RELAYS_MAX`] of these relays. Returns `None` if there are none.
    #[must_use]
    pub fn new(mut relays: Vec<Relay>) -> Option<Self> {
        let mut secret = Secret([0; SECRET_LEN]);
        rand::rng().fill_bytes(&mut secret.0);
        relays.truncate(RELAYS_MAX);
        (!relays.is_empty()).then_some(Self { secret, relays })
    }

    /// Returns a code with the same keys for other relays, as in [`Self::new`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_relays(&self, relays: Vec<Relay>) -> Option<Self> {
        Some(Self { secret: self.secret.clone(), ..Self::new(relays)? })
    }

    /// Parses a code, ignoring case, quotes and whitespace.
    ///
    /// # Errors
    /// [`CodeError`].
    pub fn parse(text: &str) -> Result<Self, CodeError> {
        let text = pasted::clean(text).filter(|text| text.contains('@')).ok_or(CodeError::Form)?;
        let (secret, relays) = pasted::split(&text, parse_relay).ok_or(CodeError::Mistyped)?;
        let secret = Zeroizing::new(secret.to_ascii_uppercase());
        let bytes = BASE32_NOPAD.decode(secret.as_bytes()).map(Zeroizing::new).map_err(|_| CodeError::Mistyped)?;
        let (secret, check) = bytes.split_first_chunk().ok_or(CodeError::Mistyped)?;
        let code = Self { secret: Secret(*secret), relays };
        if code.check() == check { Ok(code) } else { Err(CodeError::Mistyped) }
    }

    /// Returns the secret text form, to be shared only with the other end.
    #[must_use]
    pub fn expose_text(&self) -> String {
        let secret = Zeroizing::new([&self.secret.0[..], &self.check()].concat());
        format!("{}@{}", BASE32_NOPAD.encode(&secret).to_ascii_lowercase(), self.relay_list())
    }

    /// Returns the relays in fallback order.
    #[must_use]
    pub fn relays(&self) -> &[Relay] {
        &self.relays
    }

    /// Returns the DERP private key under which the sender waits for the receiver.
    #[must_use]
    pub fn called(&self) -> NodePrivate {
        NodePrivate::from_bytes(*self.derive("called"))
    }

    /// Returns the seed of the key with which both ends authenticate each other.
    #[must_use]
    pub fn proof(&self) -> Zeroizing<[u8; 32]> {
        self.derive("proof")
    }

    /// Returns a non-secret identifier for this code: 8 hex digits.
    #[must_use]
    pub fn tag(&self) -> String {
        HEXLOWER.encode(&self.derive("tag")[..4])
    }

    fn relay_list(&self) -> String {
        self.relays.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    fn check(&self) -> [u8; CHECK_LEN] {
        let digest = self.derive(&format!("check {}", self.relay_list()));
        [digest[0], digest[1]]
    }

    fn derive(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        let hash = Sha256::new_with_prefix("causeway code").chain_update(self.secret.0).chain_update(purpose);
        Zeroizing::new(hash.finalize().into())
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Code").field("relays", &self.relays).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn relays_are_hosts_with_usual_ports_or_others() {
        for (text, host, port, derp_port, written) in [
            ("relay.example.com", "relay.example.com", 7443, 443, "relay.example.com"),
            ("Relay.Example.com:7443+443", "relay.example.com", 7443, 443, "relay.example.com"),
            ("127.0.0.1:4000+4001", "127.0.0.1", 4000, 4001, "127.0.0.1:4000+4001"),
            ("relay+8443", "relay", 7443, 8443, "relay+8443"),
            ("[::1]", "::1", 7443, 443, "[::1]"),
            ("[2001:DB8::1]:74430+1", "", 0, 0, ""),
            ("[2001:DB8::1]:7444+1", "2001:db8::1", 7444, 1, "[2001:db8::1]:7444+1"),
        ] {
            let relay = text.parse::<Relay>();
            if written.is_empty() {
                assert!(relay.is_err(), "{text}");
                continue;
            }
            assert_eq!(relay, Ok(Relay { host: host.to_owned(), port, derp_port }), "{text}");
            assert_eq!(relay.map(|relay| relay.to_string()).as_deref(), Ok(written));
        }
        for wrong in ["", ":7443", "a:0", "a:b", "a+", "::1", "[relay]", "a b", "https://a", "a/b", "a@b"] {
            assert!(wrong.parse::<Relay>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_code_tells_both_ends_the_same_and_shows_nothing() {
        let relays = || vec!["a.example.com".parse().expect("a relay"), "[::1]:5+6".parse().expect("a relay")];
        let code = Code::new(relays()).expect("a code");
        let text = code.expose_text();
        assert!(text.ends_with("@a.example.com,[::1]:5+6") && text.find('@') == Some(29), "{text}");
        let read = Code::parse(&format!(" '{}\r\n{}'\n", &text[..20], text[20..].to_uppercase())).expect("the code");
        assert_eq!((read.relays(), read.called().public(), read.tag()), (code.relays(), code.called().public(), code.tag()));
        assert_eq!(read.proof(), code.proof());
        assert_ne!(Code::new(relays()).expect("another").tag(), code.tag());
        assert!(!format!("{code:?}").contains(&text[..8]));
        assert_eq!(Code::new(Vec::new()), None);
    }

    #[test]
    fn a_code_with_another_letter_is_noticed() {
        // A fixed secret, because one wrong code in 65,536 passes the check.
        let code = Code { secret: Secret(*b"0123456789abcdef"), relays: vec!["relay.example.com".parse().expect("a relay")] };
        let text = code.expose_text();
        for at in 0..40 {
            for letter in ('a'..='z').chain('2'..='7').chain(['.']) {
                let other = format!("{}{letter}{}", &text[..at], &text[at + 1..]);
                assert_eq!(Code::parse(&other).is_ok(), other == text, "{other}");
            }
            assert!(Code::parse(&text[..at]).is_err());
        }
    }

    proptest! {
        #[test]
        fn any_text_is_a_code_or_an_error(text: String) {
            prop_assert!(Code::parse(&text).is_err());
        }
    }
}
