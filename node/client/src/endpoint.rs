//! The endpoint of a server, taken from a DERP map or parsed from an address.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use causeway_proto::derpmap::{DERP_PORT_DEFAULT, Node, NodeAddress};

use crate::error::ConfigError;

/// The address of a server and the identity expected of its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The name used in errors and logs: the node's name in the DERP map, or the address as given.
    pub name: String,
    /// The host name for DNS and TLS (SNI).
    pub host_name: String,
    /// How to obtain the IPv4 address.
    pub ipv4: NodeAddress<std::net::Ipv4Addr>,
    /// How to obtain the IPv6 address.
    pub ipv6: NodeAddress<std::net::Ipv6Addr>,
    /// The server's port.
    pub port: u16,
    /// The expected certificate name or a `sha256-raw:` pin. If empty, the host name is expected.
    pub cert_name: String,
    /// Whether to skip certificate verification.
    pub insecure_for_tests: bool,
    /// Whether to connect without TLS, which is allowed only on loopback.
    pub plain: bool,
}

impl Endpoint {
    /// The server of an `http` or `https` URL without credentials.
    pub(crate) fn of_url(url: &url::Url) -> Option<Self> {
        if !matches!(url.scheme(), "http" | "https") || !url.username().is_empty() || url.password().is_some() {
            return None;
        }
        Self::new(&format!("{}:{}", url.host_str()?, url.port_or_known_default()?)).ok()
    }

    /// Parses `HOST:PORT` into a TLS endpoint whose certificate must be valid for `HOST`.
    ///
    /// `HOST` is a DNS name, an IPv4 address, or an IPv6 address in brackets.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Address`] if the address is malformed.
    pub fn new(address: &str) -> Result<Self, ConfigError> {
        let malformed = || ConfigError::Address(address.to_owned());
        let (host, port) = address.rsplit_once(':').ok_or_else(malformed)?;
        let port = port.parse().map_err(|_| malformed())?;
        let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let bare = in_brackets.unwrap_or(host);
        if bare.is_empty() || (in_brackets.is_none() && bare.contains(':')) {
            return Err(malformed());
        }
        let (mut ipv4, mut ipv6) = (NodeAddress::Dns, NodeAddress::Dns);
        if let Ok(ip) = IpAddr::from_str(bare) {
            (ipv4, ipv6) = fixed(ip);
        }
        Ok(Self {
            name: address.to_owned(),
            host_name: bare.to_owned(),
            ipv4,
            ipv6,
            port,
            cert_name: String::new(),
            insecure_for_tests: false,
            plain: false,
        })
    }

    /// Creates a TLS endpoint at `addr` whose certificate must be valid for `host_name`.
    #[must_use]
    pub fn at(addr: SocketAddr, host_name: &str) -> Self {
        let (ipv4, ipv6) = fixed(addr.ip());
        Self {
            name: host_name.to_owned(),
            host_name: host_name.to_owned(),
            ipv4,
            ipv6,
            port: addr.port(),
            cert_name: String::new(),
            insecure_for_tests: false,
            plain: false,
        }
    }

    /// Creates the endpoint of a DERP map node. Returns `None` if the node is STUN-only or its port is invalid.
    #[must_use]
    pub fn of_node(node: &Node) -> Option<Self> {
        if node.stun_only {
            return None;
        }
        let address = [&node.ipv4, &node.ipv6].into_iter().find(|address| address.parse::<IpAddr>().is_ok());
        Some(Self {
            name: node.name.clone(),
            host_name: address.filter(|_| node.host_name.is_empty()).unwrap_or(&node.host_name).clone(),
            ipv4: node.ipv4(),
            ipv6: node.ipv6(),
            port: node.derp_port()?,
            cert_name: node.cert_name.clone(),
            insecure_for_tests: node.insecure_for_tests,
            plain: false,
        })
    }

    /// Disables TLS. Only loopback addresses can then be connected to.
    #[must_use]
    pub const fn plain(mut self) -> Self {
        self.plain = true;
        self
    }

    /// Verifies the certificate against `cert_name` instead of the host name.
    ///
    /// To pin a certificate, pass `sha256-raw:` followed by its SHA-256 in hex.
    #[must_use]
    pub fn cert_name(mut self, cert_name: &str) -> Self {
        cert_name.clone_into(&mut self.cert_name);
        self
    }

    /// The value of the `Host` header, without the port if that is the default of HTTPS.
    pub(crate) fn host_header(&self) -> String {
        if self.port == DERP_PORT_DEFAULT && !self.plain { self.host() } else { self.host_and_port() }
    }

    /// `HOST:PORT`.
    pub(crate) fn host_and_port(&self) -> String {
        format!("{}:{}", self.host(), self.port)
    }

    fn host(&self) -> String {
        let host = &self.host_name;
        if host.contains(':') { format!("[{host}]") } else { host.clone() }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

const fn fixed(ip: IpAddr) -> (NodeAddress<std::net::Ipv4Addr>, NodeAddress<std::net::Ipv6Addr>) {
    match ip {
        IpAddr::V4(ip) => (NodeAddress::Fixed(ip), NodeAddress::Disabled),
        IpAddr::V6(ip) => (NodeAddress::Disabled, NodeAddress::Fixed(ip)),
    }
}
