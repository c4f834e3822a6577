//! Parsers for the values of flags and arguments.

use std::ffi::OsStr;
use std::fmt::Display;
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};
use std::num::{IntErrorKind, ParseIntError};
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use causeway_client::tx3::CertDigest;
use causeway_proto::key::{NodePublic, TypedKeyError};
use causeway_proto::network::{NAME_LEN_MAX, key_prefix, resembles_key};
use causeway_proto::presence::KeySpace;
use causeway_proto::turbo::mesh::SessionName;
use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command, ValueEnum};

/// A client key as typed: `nodekey:HEX` or 64 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyArg(pub NodePublic);

impl FromStr for KeyArg {
    type Err = TypedKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        NodePublic::from_typed(text).map(Self)
    }
}

/// A key of any key space as typed: a [`KeyArg`], a tx3 target's digest, or a session name. The last two also imply the space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AnyKeyArg {
    /// Its bytes.
    pub key: KeyArg,
    /// The key space, if the text implies one.
    pub space: Option<KeySpace>,
}

impl FromStr for AnyKeyArg {
    type Err = TypedKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let of = |bytes, space| Self { key: KeyArg(NodePublic::from_bytes(bytes)), space: Some(space) };
        match (text.parse::<CertDigest>(), text.parse::<SessionName>()) {
            (Ok(digest), _) => Ok(of(*digest.as_bytes(), KeySpace::Certificate)),
            (_, Ok(session)) => Ok(of(*session.as_bytes(), KeySpace::Session)),
            _ => text.parse().map(|key| Self { key, space: None }),
        }
    }
}

/// A client as typed: by key, or as `NAME` or `NETWORK/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientArg {
    Key(AnyKeyArg),
    /// A machine name, or else the start of a node key.
    Name(String),
}

impl FromStr for ClientArg {
    type Err = TypedKeyError;

    /// A mistyped key is an error rather than a name, because it may be a secret that must not be sent or shown.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_name = |name: &str| {
            !name.is_empty()
                && name.len() <= NAME_LEN_MAX
                && !name.starts_with('-')
                && (!resembles_key(name) || key_prefix(name).is_some())
        };
        text.parse().map(Self::Key).or_else(|error| is_name(text.trim()).then(|| Self::Name(text.trim().to_owned())).ok_or(error))
    }
}

/// Parses a key. An invalid value is not echoed, because it may be a private key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyParser<Key>(PhantomData<Key>);

impl<Key> TypedValueParser for KeyParser<Key>
where
    Key: FromStr<Err = TypedKeyError> + Clone + Send + Sync + 'static,
{
    type Value = Key;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<Key, clap::Error> {
        value.to_string_lossy().parse().map_err(|error| {
            let argument = argument.map(ToString::to_string).unwrap_or_default();
            clap::Error::raw(ErrorKind::ValueValidation, format!("invalid value for '{argument}': {error}\n")).with_cmd(command)
        })
    }
}

impl clap::builder::ValueParserFactory for KeyArg {
    type Parser = KeyParser<Self>;

    fn value_parser() -> Self::Parser {
        KeyParser(PhantomData)
    }
}

impl clap::builder::ValueParserFactory for AnyKeyArg {
    type Parser = KeyParser<Self>;

    fn value_parser() -> Self::Parser {
        KeyParser(PhantomData)
    }
}

impl clap::builder::ValueParserFactory for ClientArg {
    type Parser = KeyParser<Self>;

    fn value_parser() -> Self::Parser {
        KeyParser(PhantomData)
    }
}

/// Parses a duration such as `500ms`, `30s`, `1h30m` or `7d`.
///
/// # Errors
/// A message that says what was expected.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    // humantime overflows on millisecond counts that fit a `u64`.
    let milliseconds = || text.strip_suffix("ms")?.parse().ok().map(Duration::from_millis);
    let duration = humantime::parse_duration(text).ok().or_else(milliseconds);
    // humantime reads `5M` as five months, which is never what a timeout means. The upper bound keeps deadlines from overflowing.
    let is_valid = |duration: &Duration| !text.contains('M') && u64::try_from(duration.as_millis()).is_ok();
    duration.filter(is_valid).ok_or_else(|| "expected a duration with units, such as 500ms, 30s, 1h30m or 7d".to_owned())
}

/// Returns a parser for whole numbers in `range`.
pub(crate) fn number<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr + PartialOrd + Display + Clone,
{
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("expected a whole number from {} to {}", range.start(), range.end()))
    }
}

/// The value of `--own-port`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnPort {
    None,
    At(u16),
}

pub(crate) fn parse_own_port(text: &str) -> Result<OwnPort, &'static str> {
    match text.parse() {
        Ok(port @ 1..) => Ok(OwnPort::At(port)),
        _ if text == "none" => Ok(OwnPort::None),
        _ => Err("expected a port from 1 to 65535, such as 8443, or `none`"),
    }
}

pub(crate) fn any_number<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, &'static str> {
    text.parse().map_err(|error: ParseIntError| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "expected a number with fewer digits",
        _ => "expected a whole number, such as 100",
    })
}

pub(crate) fn parse_ip_address(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().map_err(|_| "expected an IP address, such as 127.0.0.1 or ::1")
}

pub(crate) fn parse_socket_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "expected an IP address and a port, such as 127.0.0.1:2222 or [::1]:2222")
}

pub(crate) fn parse_wait_healthy(text: &str) -> Result<Duration, String> {
    let time = text.strip_prefix("healthy=").ok_or("expected healthy=TIME, such as healthy=120s")?;
    parse_duration(time)
}

pub(crate) fn parse_set(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((key, _)) if !key.trim().is_empty() => Ok(text.to_owned()),
        _ => Err("expected KEY=VALUE with a TOML path as KEY, such as limits.connections=100".to_owned()),
    }
}

/// What an operator may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// Read and write access.
    Operator,
}

impl Role {
    /// The value of the Organization field in an operator certificate with this role.
    #[must_use]
    pub(crate) const fn organization(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
        }
    }
}

pub(crate) fn parse_lifetime(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| !time.is_zero())
        .ok_or_else(|| "expected more than 0; omit it for no expiry".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_a_name_unless_it_resembles_a_key() {
        let hex = "5c".repeat(32);
        assert!(matches!(format!("nodekey:{hex}").parse(), Ok(ClientArg::Key(_))));
        for name in ["laptop", "acme/laptop", "Ann's café", "deadbeef"] {
            assert_eq!(name.parse(), Ok(ClientArg::Name(name.to_owned())));
        }
        for mistyped in ["", "nodekey:abc", "--consistant", &format!("privkey:{hex}"), &hex[1..], &"x".repeat(256)] {
            assert!(mistyped.parse::<ClientArg>().is_err(), "{mistyped}");
        }
    }

    #[test]
    fn an_own_port_is_a_port_or_none() {
        assert_eq!(["8443", "none"].map(parse_own_port), [Ok(OwnPort::At(8443)), Ok(OwnPort::None)]);
        assert!(["0", "65536", "", "off"].iter().all(|wrong| parse_own_port(wrong).is_err()));
    }

    #[test]
    fn durations() {
        for (text, ms) in [("500ms", 500), ("30s", 30_000), ("2m", 120_000), ("1h", 3_600_000)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)));
        }
        for (text, seconds) in [("0s", 0), ("007s", 7), ("1h30m", 5400), ("1h 30m", 5400), ("1.5h", 5400), ("7d", 604_800)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)));
        }
        assert_eq!(parse_duration("18446744073709551615ms"), Ok(Duration::from_millis(u64::MAX)));
        for wrong in
            ["", "s", "5", "5x", "5M", "1h30", "18446744073709551615s", "-1s", "99999999999999999999s", "18446744073709551615h"]
        {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
        assert_eq!(parse_wait_healthy("healthy=2m"), Ok(Duration::from_secs(120)));
    }
}
