//! tx3 addresses, which combine endpoints with a certificate digest, in the text forms of both dialects (`tx3.md` section 2).

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use super::dialect::Dialect;
use super::digest::{CertDigest, ParseDigestError};
use crate::derpmap::is_host_name;
use crate::limits::{TX3_ADDRESS_LEN_MAX, TX3_PLACES_MAX};

/// How an endpoint is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stack {
    /// TLS over TCP, directly: `st`.
    Direct,
    /// Through a relay, which splices: `rst`.
    Relay,
}

impl Stack {
    const fn name(self) -> &'static str {
        match self {
            Self::Direct => "st",
            Self::Relay => "rst",
        }
    }

    fn from_name(name: &str) -> Result<Self, AddressError> {
        match name {
            "st" => Ok(Self::Direct),
            "rst" => Ok(Self::Relay),
            _ => Err(AddressError::Stack),
        }
    }
}

/// An endpoint to connect to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Place {
    /// Directly, or through a relay.
    pub stack: Stack,
    host: String,
    port: u16,
}

impl Place {
    /// Creates an endpoint from a port and a host, which is a name or an address without brackets.
    ///
    /// # Errors
    /// [`AddressError::Host`].
    pub fn new(stack: Stack, host: &str, port: u16) -> Result<Self, AddressError> {
        if is_host_name(host) { Ok(Self { stack, host: host.to_owned(), port }) } else { Err(AddressError::Host) }
    }

    /// A name or an address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port. It is 0 only for a listener that binds to any free port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Parses `HOST:PORT`, an IPv6 address in brackets.
    ///
    /// # Errors
    /// [`AddressError::Host`], [`AddressError::Port`].
    pub fn parse(stack: Stack, text: &str) -> Result<Self, AddressError> {
        let (host, port) = text.rsplit_once(':').ok_or(AddressError::Port)?;
        // Parsing as `u16` alone would accept a sign.
        let port = port.parse().ok().filter(|_| port.bytes().all(|byte| byte.is_ascii_digit())).ok_or(AddressError::Port)?;
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').filter(|host| host.parse::<Ipv6Addr>().is_ok()).ok_or(AddressError::Host)?,
            None if host.contains(':') => return Err(AddressError::Host),
            None => host,
        };
        Self::new(stack, host, port)
    }
}

impl fmt::Display for Place {
    /// `HOST:PORT`, an IPv6 address in brackets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A tx3 address: the expected certificate, and the endpoints to try in order.
///
/// Text form: `tx3-rst://HOST:PORT/DIGEST` (dialect A), or `tx3:DIGEST/rst/HOST:PORT/st/HOST:PORT/` (dialect B, which is required
/// for multiple endpoints). Both are parsed, and an address is displayed in the dialect it was parsed from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Address {
    /// The certificate that the remote end must present: the target's when connecting through a relay, or the relay's when a
    /// target binds to it.
    pub digest: Option<CertDigest>,
    places: Vec<Place>,
    dialect: Dialect,
}

impl Address {
    /// Creates a dialect A address with one endpoint.
    #[must_use]
    pub fn new(digest: Option<CertDigest>, place: Place) -> Self {
        Self { digest, places: vec![place], dialect: Dialect::A }
    }

    /// Creates a dialect B address with endpoints to be tried in order.
    ///
    /// # Errors
    /// [`AddressError::NoPlace`], [`AddressError::TooLong`].
    pub fn from_places(digest: Option<CertDigest>, places: Vec<Place>) -> Result<Self, AddressError> {
        match places.len() {
            0 => Err(AddressError::NoPlace),
            1..=TX3_PLACES_MAX => Ok(Self { digest, places, dialect: Dialect::B }),
            _ => Err(AddressError::TooLong),
        }
    }

    /// Returns the endpoints. There is at least one.
    #[must_use]
    pub fn places(&self) -> &[Place] {
        &self.places
    }

    /// Returns the same endpoints with another certificate. This turns a relay's address into that of a target behind it.
    #[must_use]
    pub fn with_digest(&self, digest: CertDigest) -> Self {
        Self { digest: Some(digest), ..self.clone() }
    }

    /// The dialect it is written in, which is also that of the relays it names: [`Dialect::A`] or [`Dialect::B`].
    #[must_use]
    pub const fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Converts the address to `dialect`. An address with multiple endpoints stays in dialect B. Dialect C has no address format
    /// and uses that of A.
    #[must_use]
    pub fn in_dialect(&self, dialect: Dialect) -> Self {
        let dialect = if dialect == Dialect::B || self.places.len() > 1 { Dialect::B } else { Dialect::A };
        Self { dialect, ..self.clone() }
    }

    fn parse_dialect_a(text: &str) -> Result<Self, AddressError> {
        let (stack, rest) = text.split_once("://").ok_or(AddressError::Scheme)?;
        let stack = Stack::from_name(stack)?;
        // A query, a fragment and any path after the digest are ignored.
        let rest = rest.split(['?', '#']).next().unwrap_or_default();
        let (place, path) = rest.split_once('/').unwrap_or((rest, ""));
        let digest = path.split('/').next().filter(|digest| !digest.is_empty());
        Ok(Self::new(digest.map(str::parse).transpose()?, Place::parse(stack, place)?))
    }

    fn parse_dialect_b(text: &str) -> Result<Self, AddressError> {
        let mut parts = text.strip_suffix('/').unwrap_or(text).split('/');
        let digest = match parts.next() {
            None | Some("-" | "") => None,
            Some(digest) => Some(digest.parse()?),
        };
        let mut places = Vec::new();
        while let Some(stack) = parts.next() {
            let stack = Stack::from_name(stack)?;
            places.push(Place::parse(stack, parts.next().ok_or(AddressError::NoPlace)?)?);
        }
        Self::from_places(digest, places)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let ([place], Dialect::A) = (&self.places[..], self.dialect) {
            write!(f, "tx3-{}://{place}", place.stack.name())?;
            return self.digest.iter().try_for_each(|digest| write!(f, "/{digest}"));
        }
        match &self.digest {
            Some(digest) => write!(f, "tx3:{digest}/")?,
            None => f.write_str("tx3:-/")?,
        }
        self.places.iter().try_for_each(|place| write!(f, "{}/{place}/", place.stack.name()))
    }
}

/// The text is not a valid address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The prefix matches neither dialect.
    #[error("expected an address such as tx3-rst://relay.example.com:7000/DIGEST")]
    Scheme,
    /// The stack is neither `st` nor `rst`.
    #[error("expected `st` (direct) or `rst` (through a relay), as in tx3-rst://HOST:PORT/DIGEST")]
    Stack,
    /// Neither a name nor an address.
    #[error("invalid host: expected a DNS name, an IPv4 address, or an IPv6 address in brackets")]
    Host,
    /// The port is missing or not a number.
    #[error("the port is missing: expected HOST:PORT")]
    Port,
    /// The certificate digest is invalid.
    #[error(transparent)]
    Digest(#[from] ParseDigestError),
    /// The address has no endpoint.
    #[error("the address has no endpoint: expected tx3:DIGEST/rst/HOST:PORT/")]
    NoPlace,
    /// The address is too long or has too many endpoints.
    #[error("the address exceeds {TX3_ADDRESS_LEN_MAX} bytes or {TX3_PLACES_MAX} endpoints")]
    TooLong,
}

impl FromStr for Address {
    type Err = AddressError;

    /// Rejects any address whose digest or endpoint is unusable. The original tx3 tools ignore such parts or panic.
    fn from_str(text: &str) -> Result<Self, AddressError> {
        if text.len() > TX3_ADDRESS_LEN_MAX {
            return Err(AddressError::TooLong);
        }
        match text.strip_prefix("tx3-") {
            Some(rest) => Self::parse_dialect_a(rest),
            None => Self::parse_dialect_b(text.strip_prefix("tx3:").ok_or(AddressError::Scheme)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::tx3_address;

    const DIGEST: &str = "ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0";

    #[test]
    fn addresses_of_stock_programs_are_read() {
        let digest = Some(CertDigest::of(b"abc"));
        let relay = Place::new(Stack::Relay, "relay.example.com", 7000).expect("a place");
        let address = Address::new(digest, relay);
        for text in [
            format!("tx3-rst://relay.example.com:7000/{DIGEST}"),
            format!("tx3-rst://relay.example.com:7000/{DIGEST}/further?query#fragment"),
        ] {
            assert_eq!(text.parse(), Ok(address.clone()), "{text}");
        }
        assert_eq!(address.to_string(), format!("tx3-rst://relay.example.com:7000/{DIGEST}"));
        let later = address.in_dialect(Dialect::B);
        assert_eq!(later.to_string(), format!("tx3:{DIGEST}/rst/relay.example.com:7000/"));
        assert_eq!(later.to_string().parse(), Ok(later.clone()));
        assert_eq!(later.in_dialect(Dialect::C), address);

        let both = format!("tx3:{DIGEST}/st/[2001:db8::1]:443/rst/192.0.2.1:7000/");
        let address: Address = both.parse().expect("an address");
        assert_eq!(address.to_string(), both);
        assert_eq!((address.places()[0].host(), address.places()[0].stack), ("2001:db8::1", Stack::Direct));
        for text in ["tx3:-/rst/0.0.0.0:0/", "tx3-rst://0.0.0.0:0"] {
            assert_eq!(text.parse::<Address>().map(|address| address.to_string()), Ok(text.to_owned()));
        }
    }

    #[test]
    fn what_cannot_be_reached_or_recognised_is_an_error() {
        let many = format!("tx3:-/{}", "st/a:1/".repeat(TX3_PLACES_MAX + 1));
        for (text, error) in [
            ("https://a:1/", AddressError::Scheme),
            ("tx3-rst:/a:1", AddressError::Scheme),
            ("tx3-udp://a:1", AddressError::Stack),
            ("tx3-rst://a", AddressError::Port),
            ("tx3-rst://a:", AddressError::Port),
            ("tx3-rst://a:+1", AddressError::Port),
            ("tx3-rst://a:65536", AddressError::Port),
            ("tx3-rst://:1", AddressError::Host),
            ("tx3-rst://user@a:1", AddressError::Host),
            ("tx3-rst://::1:1", AddressError::Host),
            ("tx3-rst://[a]:1", AddressError::Host),
            ("tx3-rst://a:1/short", AddressError::Digest(ParseDigestError)),
            ("tx3:-", AddressError::NoPlace),
            ("tx3:-/rst", AddressError::NoPlace),
            ("tx3:-/rst/a:1/st", AddressError::NoPlace),
            (&many, AddressError::TooLong),
            (&"tx3-rst://a".repeat(1000), AddressError::TooLong),
        ] {
            assert_eq!(text.parse::<Address>(), Err(error), "{text}");
        }
    }

    proptest! {
        #[test]
        fn addresses_are_read_as_written(address in tx3_address()) {
            let other = address.in_dialect(Dialect::A);
            prop_assert_eq!(address.to_string().parse(), Ok(address));
            prop_assert_eq!(other.to_string().parse(), Ok(other));
        }

        #[test]
        fn no_text_breaks_the_parser(text in "(tx3(-rst://|-st://|:))?[-a-z0-9.:/\\[\\]é]{0,60}") {
            if let Ok(address) = text.parse::<Address>() {
                prop_assert_eq!(address.to_string().parse(), Ok(address));
            }
        }
    }
}
