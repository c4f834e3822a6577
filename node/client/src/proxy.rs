//! HTTP proxies: the bypass rules, and the `CONNECT` request (`clients.md` section 1).

use std::net::IpAddr;
use std::{fmt, io};

use data_encoding::BASE64;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tokio_util::either::Either as Stream;

use crate::endpoint::Endpoint;
use crate::error::{ConfigError, ConnectError};
use crate::http;
use crate::tls::Trust;
use crate::transport::{Socket, secure};

/// Variables that name the proxy for `https` servers; the first that is set and not empty counts.
const PROXY_VARIABLES: [&str; 2] = ["HTTPS_PROXY", "https_proxy"];

/// Variables that list the servers which bypass the proxy.
const BYPASS_VARIABLES: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// An HTTP or HTTPS proxy that supports `CONNECT`.
///
/// The proxy resolves the server's host name itself, so fixed IP addresses in a DERP map are ignored.
#[derive(Clone)]
pub struct Proxy {
    endpoint: Endpoint,
    over_tls: bool,
    /// The value of the `Proxy-Authorization` header, which is a secret.
    authorization: Option<String>,
    bypass: Vec<Bypass>,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.over_tls { "https" } else { "http" };
        write!(f, "Proxy({scheme}://{})", self.endpoint)
    }
}

impl Proxy {
    /// Parses `http://[USER:PASSWORD@]HOST[:PORT]` or its `https` form. The scheme defaults to `http`.
    ///
    /// The proxy is used for all servers; see [`Self::bypassed_for`].
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Proxy`] if the URL is malformed.
    pub fn new(url: &str) -> Result<Self, ConfigError> {
        Self::parse(url).ok_or(ConfigError::Proxy { origin: "proxy" })
    }

    /// Returns the proxy in `HTTPS_PROXY`, if that is set.
    ///
    /// Loopback servers and those in `NO_PROXY` bypass the proxy. The lowercase variable names are also read.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Proxy`] if the variable is not a valid proxy URL.
    pub fn from_environment() -> Result<Option<Self>, ConfigError> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    fn from_variables(read: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, ConfigError> {
        let first = |names: [&'static str; 2]| {
            names.into_iter().find_map(|name| Some((name, read(name).filter(|value| !value.is_empty())?)))
        };
        let Some((origin, url)) = first(PROXY_VARIABLES) else {
            return Ok(None);
        };
        let mut proxy = Self::parse(&url).ok_or(ConfigError::Proxy { origin })?;
        proxy.bypass.push(Bypass::Loopback);
        Ok(Some(match first(BYPASS_VARIABLES) {
            Some((_, list)) => proxy.bypassed_for(&list),
            None => proxy,
        }))
    }

    /// Bypasses the proxy for the servers in `list`, which has the comma-separated format of `NO_PROXY`.
    ///
    /// An entry is `*`, an IP address, a network (`10.0.0.0/8`), a domain with its subdomains (`example.com`), or
    /// subdomains only (`.example.com`). Addresses and domains may have a `:PORT` suffix.
    #[must_use]
    pub fn bypassed_for(mut self, list: &str) -> Self {
        self.bypass.extend(list.split(',').filter_map(|entry| Bypass::parse(&entry.trim().to_ascii_lowercase())));
        self
    }

    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        // Split off first, because people do not escape `/` or `#` in a password.
        let (user_info, address) = match rest.rsplit_once('@') {
            Some((user_info, address)) => (Some(user_info), address),
            None => (None, rest),
        };
        let url = url::Url::parse(&format!("{scheme}://{address}")).ok()?;
        if &url[url::Position::BeforePath..] != "/" {
            return None;
        }
        let endpoint = Endpoint::of_url(&url)?;
        let over_tls = url.scheme() == "https";
        Some(Self { endpoint, over_tls, authorization: user_info.map(basic), bypass: Vec::new() })
    }

    pub(crate) const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether connections to this server go through the proxy.
    pub(crate) fn is_for(&self, host: &str, port: u16) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        !self.bypass.iter().any(|bypass| bypass.holds(&host, port))
    }

    /// Asks the proxy at the other end of `stream` to connect to `target`.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        target: &Endpoint,
        trust: Option<&Trust>,
    ) -> Result<Socket, ConnectError> {
        let mut socket = if self.over_tls {
            Stream::Right(Box::new(secure(stream, &self.endpoint, trust).await?))
        } else {
            Stream::Left(stream)
        };
        let target_addr = target.host_and_port();
        if !target_addr.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(ConfigError::ServerName(target.host_name.clone()).into());
        }
        self.ask(&mut socket, &target_addr).await.map_err(|why| ConnectError::Proxy {
            proxy: self.endpoint.name.clone(),
            target: target_addr,
            why,
        })?;
        Ok(socket)
    }

    async fn ask(&self, socket: &mut Socket, target: &str) -> Result<(), String> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(authorization) = &self.authorization {
            request.push_str("Proxy-Authorization: ");
            request.push_str(authorization);
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        let (head, buffer) = http::exchange(socket, request.as_bytes()).await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => "the proxy closed the connection".to_owned(),
            _ => error.to_string(),
        })?;
        match (head.status, buffer.is_empty()) {
            (200, true) => Ok(()),
            // The server sends nothing before the client's first message.
            (200, false) => Err("unexpected data after the proxy's response".to_owned()),
            (status, _) => Err(format!("HTTP status {status}")),
        }
    }
}

/// `Basic` authorization of `USER[:PASSWORD]`, whose `%XX` are decoded.
fn basic(user_info: &str) -> String {
    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    let plain: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
    format!("Basic {}", BASE64.encode(&plain))
}

/// A rule for servers that are reached without the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Bypass {
    All,
    Loopback,
    Network {
        network: IpNet,
        port: Option<u16>,
    },
    /// The subdomains of a domain, and the domain itself unless the entry starts with a dot (`.example.com`).
    Domain {
        suffix: String,
        only_below: bool,
        port: Option<u16>,
    },
}

impl Bypass {
    /// Parses a lower-case entry. Returns `None` for an invalid one, which is ignored as in other programs.
    fn parse(entry: &str) -> Option<Self> {
        if entry == "*" {
            return Some(Self::All);
        }
        if let Some((ip, bits)) = entry.split_once('/') {
            let network = IpNet::new(ip.parse().ok()?, bits.parse().ok()?).ok()?;
            return Some(Self::Network { network, port: None });
        }
        if let Ok(ip) = entry.parse::<IpAddr>() {
            return Some(Self::Network { network: ip.into(), port: None });
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (entry, None),
        };
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Some(Self::Network { network: ip.into(), port });
        }
        let name = bare.strip_prefix('*').unwrap_or(bare);
        let (only_below, suffix) = if name.starts_with('.') { (true, name.to_owned()) } else { (false, format!(".{name}")) };
        (suffix.len() > 1).then_some(Self::Domain { suffix, only_below, port })
    }

    fn holds(&self, host: &str, server_port: u16) -> bool {
        let ip = host.parse::<IpAddr>().ok();
        match self {
            Self::All => true,
            Self::Loopback => host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()),
            Self::Network { network, port } => {
                port.is_none_or(|port| port == server_port) && ip.is_some_and(|ip| network.contains(&ip))
            }
            Self::Domain { suffix, only_below, port } => {
                port.is_none_or(|port| port == server_port)
                    && (host.ends_with(suffix.as_str()) || (!only_below && host == &suffix[1..]))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(variables: &[(&str, &str)]) -> Result<Option<Proxy>, ConfigError> {
        Proxy::from_variables(|name| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn addresses_are_parsed_and_secrets_neither_shown_nor_repeated() {
        let cases = [
            ("http://proxy.test", Some(("proxy.test", 80, false, None))),
            ("proxy.test:3128", Some(("proxy.test", 3128, false, None))),
            ("https://proxy.test/", Some(("proxy.test", 443, true, None))),
            ("https://[2001:db8::1]:8443", Some(("2001:db8::1", 8443, true, None))),
            (
                "http://Aladdin:open%20sesame@proxy.test:1",
                Some(("proxy.test", 1, false, Some("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="))),
            ),
            ("http://user@proxy.test", Some(("proxy.test", 80, false, Some("Basic dXNlcjo=")))),
            ("HTTP://a:#/?@proxy.test", Some(("proxy.test", 80, false, Some("Basic YTojLz8=")))),
            ("http://a%zz:b@proxy.test", Some(("proxy.test", 80, false, Some("Basic YSV6ejpi")))),
            ("socks5://proxy.test", None),
            ("http://proxy.test/path", None),
            ("http://proxy.test:x", None),
            ("http://", None),
        ];
        for (url, expected) in cases {
            let proxy = Proxy::new(url);
            let parts = proxy
                .as_ref()
                .ok()
                .map(|p| (p.endpoint.host_name.as_str(), p.endpoint.port, p.over_tls, p.authorization.as_deref()));
            assert_eq!(parts, expected, "{url}");
        }
        let shown = format!("{:?}", Proxy::new("http://user:secret@proxy.test").expect("good"));
        assert_eq!(shown, "Proxy(http://proxy.test:80)");
        let error = Proxy::new("http://user:secret@proxy.test/x").expect_err("a path").to_string();
        assert!(!error.contains("secret") && error.contains("HOST"), "{error}");
    }

    #[test]
    fn the_environment_names_the_proxy_and_what_is_not_behind_it() {
        assert!(from(&[("HTTP_PROXY", "http://a.test"), ("HTTPS_PROXY", "")]).expect("good").is_none());
        let proxy = from(&[("https_proxy", "b.test"), ("HTTPS_PROXY", "a.test")]).expect("good").expect("one");
        assert_eq!(proxy.endpoint.host_name, "a.test");
        assert!(proxy.is_for("relay.test", 443) && !proxy.is_for("localhost", 443) && !proxy.is_for("127.0.0.9", 1));
        let error = from(&[("https_proxy", "ftp://user:secret@a.test")]).expect_err("no proxy").to_string();
        assert!(error.contains("https_proxy") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn a_list_of_exceptions_is_read_as_other_programs_do() {
        let cases: [(&str, &[&str], &[&str]); 9] = [
            ("*", &["a.test"], &[]),
            ("example.com", &["example.com", "a.example.com", "EXAMPLE.com."], &["notexample.com", "com"]),
            (".example.com", &["a.example.com"], &["example.com"]),
            ("*.example.com", &["a.example.com"], &["example.com"]),
            ("10.0.0.0/8", &["10.1.2.3"], &["11.0.0.1", "10.test", "::a00:1"]),
            ("2001:db8::/32, 192.0.2.1", &["2001:db8::7", "192.0.2.1"], &["2001:db9::1", "192.0.2.2"]),
            ("example.com:443", &["a.example.com"], &[]),
            ("example.com:444", &[], &["a.example.com"]),
            (" ,0.0.0.0/33,:443,a:b:c,", &[], &["a.test", "1.2.3.4"]),
        ];
        for (list, bypassed, behind) in cases {
            let proxy = from(&[("HTTPS_PROXY", "p.test"), ("no_proxy", list)]).expect("good").expect("one");
            for host in bypassed {
                assert!(!proxy.is_for(host, 443), "{host} with {list}");
            }
            for host in behind {
                assert!(proxy.is_for(host, 443), "{host} with {list}");
            }
        }
    }
}
