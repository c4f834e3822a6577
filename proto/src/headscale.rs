//! The addresses that a Headscale server listens on, according to its configuration.

use std::net::{Ipv4Addr, SocketAddr};

use crate::yaml::{self, Scalar, Yaml};

/// Where Headscale looks for its configuration, in its own order.
pub const CONFIG_FILES: [&str; 3] = ["/etc/headscale/config.json", "/etc/headscale/config.yaml", "/etc/headscale/config.yml"];

/// The addresses that Headscale listens on. It exits if it cannot bind one of them.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listeners {
    /// For clients, metrics, gRPC and ACME.
    pub tcp: Vec<SocketAddr>,
    /// For STUN, if the embedded relay is enabled.
    pub udp: Vec<SocketAddr>,
}

impl Listeners {
    /// `None` unless `text` is a mapping in YAML or JSON.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let document = yaml::read(text.trim_start_matches('\u{feff}')).ok()?.document;
        let config = document.filter(|config| matches!(config, Yaml::Map(_)))?;
        let get = |path| setting(&config, path);
        let mut listeners = Self::default();
        listeners
            .tcp
            .extend(["listen_addr", "metrics_listen_addr", "grpc_listen_addr"].into_iter().filter_map(get).filter_map(address));
        if get("tls_letsencrypt_hostname").is_some() && get("tls_letsencrypt_challenge_type") != Some("TLS-ALPN-01") {
            listeners.tcp.extend(address(get("tls_letsencrypt_listen").unwrap_or(":http")));
        }
        if get("derp.server.enabled").is_some_and(|enabled| enabled.eq_ignore_ascii_case("true")) {
            listeners.udp.extend(get("derp.server.stun_listen_addr").and_then(address));
        }
        Some(listeners)
    }
}

/// The scalar at a dotted path, unless it is empty.
fn setting<'a>(config: &'a Yaml, path: &str) -> Option<&'a str> {
    let value = path.split('.').try_fold(config, |section, wanted| {
        let Yaml::Map(pairs) = section else { return None };
        let pair = pairs.iter().find(|(name, _)| matches!(name, Yaml::Scalar(_, name) if name.eq_ignore_ascii_case(wanted)));
        pair.map(|(_, value)| value)
    })?;
    match value {
        Yaml::Scalar(kind, text) if *kind != Scalar::Null && !text.is_empty() => Some(text),
        _ => None,
    }
}

/// Parses a listen address in Go's notation. An empty host or a host name is treated as the wildcard address.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let port = match port {
        "http" => 80,
        "https" => 443,
        number => number.parse().ok()?,
    };
    Some(SocketAddr::new(host.trim_matches(['[', ']']).parse().unwrap_or_else(|_| Ipv4Addr::UNSPECIFIED.into()), port))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn only_enabled_listeners_count() {
        for (text, expected) in [
            ("listen_addr: :https\nmetrics_listen_addr: localhost:9090 # private", "[0.0.0.0:443, 0.0.0.0:9090] []"),
            ("# listen_addr: :443\nmetrics_listen_addr:", "[] []"),
            ("tls_letsencrypt_hostname: ''\ntls_letsencrypt_listen: ':http'", "[] []"),
            ("tls_letsencrypt_hostname: hs.example", "[0.0.0.0:80] []"),
            ("derp: {server: {enabled: false, stun_listen_addr: ':3478'}}", "[] []"),
            (r#"{"derp": {"server": {"enabled": true, "stun_listen_addr": "[::]:3478"}}}"#, "[] [[::]:3478]"),
        ] {
            let Listeners { tcp, udp } = Listeners::parse(text).expect(text);
            assert_eq!(format!("{tcp:?} {udp:?}"), expected, "{text}");
        }
        assert!(["", "text", "a: ["].iter().all(|text| Listeners::parse(text).is_none()));
    }

    proptest::proptest! {
        #[test]
        fn any_address_is_read_back(ip: IpAddr, port: u16) {
            let address = SocketAddr::new(ip, port);
            assert_eq!(Listeners::parse(&format!("listen_addr: '{address}'")).expect("valid").tcp, [address]);
        }
    }
}
