//! The strings that people paste: invitations, service addresses and tokens. Each holds a secret, a digest and relays.

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::derpmap::DERP_PORT_DEFAULT;
use crate::pasted;
use crate::tx3::{Address, CertDigest, Place, Stack};

/// The length of a ticket's secret.
pub const SECRET_LEN: usize = 16;
/// The most relays in a ticket.
pub const RELAYS_MAX: usize = pasted::RELAYS_MAX;
/// The longest text that can be a ticket.
pub const TICKET_LEN_MAX: usize = pasted::LEN_MAX;

const DIGEST_LEN: usize = 32;
const CHECKSUM_LEN: usize = 3;

/// What a ticket is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Lets its holder register at a fleet's relays. The digest is that of the relays.
    Invitation,
    /// Lets its holder connect to an exposed service. The digest is that of `causeway expose`.
    Address,
    /// Lets its holder add a node to a fleet. The digest is that of the fleet's ID.
    Join,
    /// Lets `causeway link` read the DERP map, and upload one network's machine names. The digest is that of the fleet's ID.
    Link,
}

impl Kind {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Invitation => "cwi1:",
            Self::Address => "cw1:",
            Self::Join => "cwj1:",
            Self::Link => "cwl1:",
        }
    }

    const fn origin(self) -> &'static str {
        match self {
            Self::Invitation => "an invitation from `causeway tunnel invite`",
            Self::Address => "an address from `causeway expose`",
            Self::Join => "a join token from `causeway token join`",
            Self::Link => "a link token from `causeway token link`",
        }
    }
}

/// A text is not a ticket. The message never quotes it, because it may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// It has another format.
    #[error("expected {}, which starts with `{}`", .0.origin(), .0.prefix())]
    Format(Kind),
    /// The checksum does not match.
    #[error("the text is mistyped or truncated: copy all of {}", .0.origin())]
    Mistyped(Kind),
}

/// An invitation, a service address or a token. `Debug` is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    kind: Kind,
    secret: Zeroizing<[u8; SECRET_LEN]>,
    digest: CertDigest,
    address: Address,
}

impl Ticket {
    /// Creates a ticket for the first [`RELAYS_MAX`] of `relays`. Returns `None` if there are none.
    #[must_use]
    pub fn new(kind: Kind, secret: [u8; SECRET_LEN], digest: CertDigest, relays: &[Place]) -> Option<Self> {
        let address = Address::from_places(Some(digest), relays.iter().take(RELAYS_MAX).cloned().collect()).ok()?;
        Some(Self { kind, secret: Zeroizing::new(secret), digest, address })
    }

    /// Parses a ticket, ignoring quotes and whitespace.
    ///
    /// # Errors
    /// [`TicketError`].
    pub fn parse(kind: Kind, text: &str) -> Result<Self, TicketError> {
        let text = pasted::clean(text).ok_or(TicketError::Format(kind))?;
        let rest = text.strip_prefix(kind.prefix()).ok_or(TicketError::Format(kind))?;
        let parse = || {
            let (encoded, relays) = pasted::split(rest, parse_relay)?;
            let bytes = Zeroizing::new(BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?);
            let (secret, rest) = bytes.split_first_chunk()?;
            let (digest, checksum) = rest.split_first_chunk::<DIGEST_LEN>()?;
            let ticket = Self::new(kind, *secret, CertDigest::from_bytes(*digest), &relays)?;
            (ticket.checksum() == checksum).then_some(ticket)
        };
        parse().ok_or(TicketError::Mistyped(kind))
    }

    /// Returns the text, which contains the secret.
    #[must_use]
    pub fn expose_text(&self) -> String {
        let bytes = Zeroizing::new([&self.secret[..], self.digest.as_bytes(), &self.checksum()].concat());
        format!("{}{}@{}", self.kind.prefix(), BASE64URL_NOPAD.encode(&bytes), self.relay_list())
    }

    /// Returns the secret.
    #[must_use]
    pub fn secret(&self) -> &[u8; SECRET_LEN] {
        &self.secret
    }

    /// Whether the fleet with this ID issued the token.
    #[must_use]
    pub fn is_of_fleet(&self, fleet_id: &str) -> bool {
        self.digest == CertDigest::of(fleet_id.as_bytes())
    }

    /// Returns the digest and the relays as a tx3 address.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the relays, separated by commas.
    #[must_use]
    pub fn relay_list(&self) -> String {
        let default_port = format!(":{DERP_PORT_DEFAULT}");
        let relays = self.address.places().iter().map(ToString::to_string);
        relays.map(|relay| relay.strip_suffix(&default_port).unwrap_or(&relay).to_owned()).collect::<Vec<_>>().join(",")
    }

    fn checksum(&self) -> [u8; CHECKSUM_LEN] {
        let hash = Sha256::new_with_prefix(self.kind.prefix()).chain_update(&self.secret[..]);
        let hash = hash.chain_update(self.digest.as_bytes()).chain_update(self.relay_list()).finalize();
        [hash[0], hash[1], hash[2]]
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("kind", &self.kind).field("address", &self.address).finish_non_exhaustive()
    }
}

/// Parses `HOST` or `HOST:PORT`, the DERP port of a node.
#[must_use]
pub fn parse_relay(text: &str) -> Option<Place> {
    let with_default_port = || Place::parse(Stack::Relay, &format!("{text}:{DERP_PORT_DEFAULT}"));
    Place::parse(Stack::Relay, text).or_else(|_| with_default_port()).ok().filter(|place| place.port() != 0)
}

/// Returns what a fleet stores of the secret of an invitation or a token.
#[must_use]
pub fn secret_hash(secret: &[u8]) -> [u8; 32] {
    Sha256::new_with_prefix("causeway invitation").chain_update(secret).finalize().into()
}

/// Returns the public name of the token with this [`secret_hash`].
#[must_use]
pub fn token_id(secret_hash: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(secret_hash)[..6])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ticket(kind: Kind, secret: [u8; SECRET_LEN], relays: &str) -> Ticket {
        let relays: Vec<_> = relays.split(',').map(|relay| parse_relay(relay).expect("a relay")).collect();
        Ticket::new(kind, secret, CertDigest::of(b"certificate"), &relays).expect("a ticket")
    }

    #[test]
    fn every_changed_or_missing_character_is_detected() {
        let text = ticket(Kind::Address, *b"0123456789abcdef", "relay.example.com:443,[::1]:8443").expose_text();
        assert!(text.starts_with("cw1:") && text.ends_with("@relay.example.com,[::1]:8443"), "{text}");
        for at in 0..text.len() {
            for letter in ['a', 'Z', '4', '-'] {
                let other = format!("{}{letter}{}", &text[..at], &text[at + 1..]);
                assert_eq!(Ticket::parse(Kind::Address, &other).is_ok(), other == text, "{other}");
            }
            assert!(Ticket::parse(Kind::Address, &text[..at]).is_err());
        }
        assert_eq!(Ticket::parse(Kind::Invitation, &text), Err(TicketError::Format(Kind::Invitation)));
    }

    proptest! {
        #[test]
        fn a_ticket_survives_line_wrapping(secret: [u8; SECRET_LEN], port in 1..=u16::MAX, at in 0..70_usize) {
            let ticket = ticket(Kind::Invitation, secret, &format!("192.0.2.1:{port},[2001:db8::1]"));
            let text = ticket.expose_text();
            let pasted = format!("\u{feff} {}\r\n{}\n", &text[..at], &text[at..]);
            prop_assert_eq!(Ticket::parse(Kind::Invitation, &pasted), Ok(ticket));
        }
    }
}
