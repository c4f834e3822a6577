//! The options of `causeway tx3 expose` and `causeway tx3 connect`.

use std::net::SocketAddr;
use std::path::PathBuf;

use causeway_client::tx3::{Address, CertDigest};
use clap::Args;

use crate::base::values::parse_socket_address;

pub(crate) const REPLACE_HELP: &str = "Take the address over from another process that has the same identity";

/// Longest name of a service.
const SERVICE_LEN_MAX: usize = 63;

/// The identity of a tx3 peer.
#[derive(Debug, Clone, Args)]
pub(crate) struct IdentityArgs {
    /// Your certificate and private key; created with mode 0600 if missing [default: ~/.config/causeway/tx3.pem].
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
}

/// Options of `causeway tx3 expose`.
#[derive(Debug, Args)]
pub(crate) struct ExposeArgs {
    /// Services to expose, such as 127.0.0.1:22 or ssh=127.0.0.1:22; the first is the default.
    #[arg(required = true, value_name = "[NAME=]HOST:PORT")]
    pub(crate) services: Vec<Service>,
    /// Relay address from `causeway tx3 relay-address`, or `HOST:PORT` of a node's DERP port [env: CAUSEWAY_TX3_RELAY]
    /// [default: the node at --socket or --endpoint].
    #[arg(long, value_name = "ADDRESS", value_parser = parse_relay_address)]
    pub(crate) relay: Option<Address>,
    /// Allow only the peer with this digest, from `causeway tx3 digest`; repeatable. Required without --anyone.
    #[arg(long, value_name = "DIGEST", allow_hyphen_values = true)]
    pub(crate) allow: Vec<CertDigest>,
    /// Allow every peer. The address is no secret, so the services must authenticate their users.
    #[arg(long, conflicts_with = "allow")]
    pub(crate) anyone: bool,
    /// The peer's identity.
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
    #[arg(long, help = REPLACE_HELP)]
    pub(crate) replace: bool,
}

/// Options of `causeway tx3 connect`.
#[derive(Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Address printed by `causeway tx3 expose`.
    pub(crate) address: Address,
    /// Name of the service [default: the first one].
    #[arg(value_parser = parse_service_name)]
    pub(crate) service: Option<String>,
    /// Accept and forward local TCP connections instead of using standard input and output.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_socket_address)]
    pub(crate) listen: Option<SocketAddr>,
    /// The peer's identity.
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
}

/// A TCP service to expose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Service {
    /// The service's name, or empty if it has none.
    pub name: String,
    /// `HOST:PORT`.
    pub place: String,
}

impl std::str::FromStr for Service {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, place) = match text.split_once('=') {
            Some((name, place)) => (parse_service_name(name)?, place),
            None => (String::new(), text),
        };
        let is_place = place
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
        if is_place {
            Ok(Self { name, place: place.to_owned() })
        } else {
            Err("expected HOST:PORT or NAME=HOST:PORT, such as 127.0.0.1:22".to_owned())
        }
    }
}

/// A host name stands for that node's DERP port, which announces the relay's digest.
pub(crate) fn parse_relay_address(text: &str) -> Result<Address, String> {
    text.parse::<Address>().or_else(|error| match causeway_proto::tunnel::ticket::parse_relay(text) {
        Some(place) => Ok(Address::new(None, place)),
        None => Err(error.to_string()),
    })
}

pub(crate) fn parse_service_name(text: &str) -> Result<String, String> {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b'/');
    if (1..=SERVICE_LEN_MAX).contains(&text.len()) && text.bytes().all(legal) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected a service name of 1 to {SERVICE_LEN_MAX} letters, digits, `.`, `-`, `_` or `/`, such as ssh"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_places_with_or_without_a_name() {
        let service = |name: &str, place: &str| Ok(Service { name: name.to_owned(), place: place.to_owned() });
        assert_eq!("127.0.0.1:22".parse(), service("", "127.0.0.1:22"));
        assert_eq!("web=[::1]:80".parse(), service("web", "[::1]:80"));
        assert_eq!("http/1.1=printer.local:80".parse(), service("http/1.1", "printer.local:80"));
        for wrong in ["", "22", "host", "host:0", ":22", "=host:22", "a b=host:22", "web=22"] {
            assert!(wrong.parse::<Service>().is_err(), "{wrong}");
        }
    }
}
