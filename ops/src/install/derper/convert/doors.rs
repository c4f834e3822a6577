//! Converts derper's flags for listeners, plain HTTP and the certificate.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use causeway_secret_file::input;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::{CertificateDer, ServerName};

use super::{ConvertError, Work, text_of};
use crate::base::text;
use crate::install::config::key;

/// The default certificate directory, relative to the home directory.
const CERT_DIR: &str = ".cache/tailscale/derper-certs";
/// Without an address, Go listens on all IPv4 and IPv6 addresses.
const ANY: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

impl Work<'_> {
    pub(super) fn listeners(&mut self) -> Result<(), ConvertError> {
        let (host, port) = split_listen(self.flags.text("a"))?;
        let mappings = &self.flags.mappings;
        let published = |port: u16, is_udp: bool| match mappings.published(port, is_udp) {
            Some((address, port)) => SocketAddr::new(address.unwrap_or(ANY), port),
            None => SocketAddr::new(host, port),
        };
        let at = |port: u16| published(port, false);
        if port == 443 || self.flags.text("certmode") == "manual" {
            self.config.set(key::DERP_LISTEN, at(port));
            self.kept("a", "derp.listen");
            self.plain_http(&at)?;
            self.certificate()?;
        } else {
            // A proxy terminates TLS. The node still needs a TLS listener, so bind an unused one to loopback.
            self.config.set(key::DERP_LISTEN, (Ipv4Addr::LOCALHOST, 0));
            self.config.set(key::DERP_PLAIN_HTTP_LISTEN, at(port));
            self.config.set(key::DERP_PLAIN_HTTP_SERVES_DERP, true);
            self.config.set(key::TLS_SELF_SIGNED, true);
            self.config.set(key::ADVERTISE_DERP_PORT, 443_u16);
            self.kept("a", "derp.plain_http_listen, derp.plain_http_serves_derp: no TLS, like derper on this port");
            self.differs(
                "-a",
                "advertise.derp_port = 443 assumes that a proxy terminates TLS on port 443: otherwise set the actual port",
            );
            for name in ["http-port", "certmode", "certdir", "acme-email", "acme-eab-kid", "acme-eab-key"] {
                self.kept(name, "ignored without TLS, as in derper");
            }
        }
        if self.flags.is_on("stun") {
            self.config.set(key::STUN_LISTEN, published(self.port("stun-port")?, true));
        } else {
            self.config.disable(key::STUN_LISTEN);
        }
        self.kept("stun", "stun.listen");
        self.kept("stun-port", "stun.listen");
        Ok(())
    }

    fn plain_http(&mut self, at: &dyn Fn(u16) -> SocketAddr) -> Result<(), String> {
        if self.flags.text("http-port").starts_with('-') {
            self.kept("http-port", "derp.plain_http_listen stays empty");
            return Ok(());
        }
        let port = self.port("http-port")?;
        self.config.set(key::DERP_PLAIN_HTTP_LISTEN, at(port));
        self.config.set(key::ADVERTISE_CAN_PORT80, self.host_port(port) == 80);
        self.kept("http-port", "derp.plain_http_listen, advertise.can_port80");
        Ok(())
    }

    fn certificate(&mut self) -> Result<(), ConvertError> {
        let (mode, host) = (self.flags.text("certmode").to_owned(), self.flags.text("hostname").to_owned());
        let is_address = host.parse::<IpAddr>().is_ok();
        let ip_certs = self.flags.is_on("acme-ip-certs");
        let dir = self.cert_dir()?;
        match mode.as_str() {
            _ if ip_certs && mode != "letsencrypt" => Err("-acme-ip-certs: needs -certmode letsencrypt".into()),
            "manual" => {
                for name in ["acme-email", "acme-eab-kid", "acme-eab-key"] {
                    self.kept(name, "ignored with -certmode manual, as in derper");
                }
                self.manual_certificate(&dir, &host, is_address)
            }
            "gcp" if is_address => Err("-certmode gcp: -hostname must be a DNS name".into()),
            "letsencrypt" if is_address && !ip_certs => {
                Err("-certmode letsencrypt: -hostname is an IP address, which needs -certmode manual or -acme-ip-certs".into())
            }
            "letsencrypt" | "gcp" => Ok(self.acme(&mode, &host, ip_certs)?),
            other => Err(format!("-certmode: invalid value {other:?}: expected letsencrypt, gcp or manual").into()),
        }
    }

    fn cert_dir(&self) -> Result<PathBuf, String> {
        match self.flags.given("certdir") {
            Some("") => Err("-certdir: is empty".into()),
            Some(dir) => Ok(self.host_path(dir)),
            None => Ok(PathBuf::from((self.environment)("HOME").unwrap_or_default()).join(CERT_DIR)),
        }
    }

    fn manual_certificate(&mut self, dir: &Path, host: &str, is_address: bool) -> Result<(), ConvertError> {
        let base: String = host.chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-')).collect();
        let (cert, key) = (dir.join(format!("{base}.crt")), dir.join(format!("{base}.key")));
        // The images that take DERP_HOST generate a certificate if there is none, and do not check its name.
        let is_lenient = self.flags.is_from_image && self.flags.variable("DERP_HOST").is_some();
        let unreadable = [&cert, &key].into_iter().find_map(|file| Some((file, input::open(file, input::SMALL).err()?)));
        match unreadable {
            None => {
                if !is_lenient {
                    check_name(&cert, host)?;
                }
                self.config.set_certificate(&cert, &key);
                self.kept("certmode", "tls.cert_file, tls.key_file");
                self.kept("certdir", "tls.cert_file, tls.key_file");
            }
            Some((file, error)) if error.kind() != ErrorKind::NotFound => {
                return Err(ConvertError::of_file("-certdir", &anyhow::Error::new(error).context(text_of(file))));
            }
            Some(_) if is_address || is_lenient => {
                self.config.set(key::TLS_SELF_SIGNED, true);
                self.kept("certmode", "tls.self_signed: a self-signed certificate for the address, as in derper");
                self.kept("certdir", "contains no certificate for this address; the node stores its own in data_dir");
                if self.flags.is_in_container {
                    self.keep_pin(dir, host).map_err(|error| ConvertError::of_file("-certdir", &error))?;
                }
            }
            Some(_) => {
                return Err(format!("-certdir: {} and {} must both exist", cert.display(), key.display()).into());
            }
        }
        Ok(())
    }

    fn acme(&mut self, mode: &str, host: &str, ip_certs: bool) -> Result<(), String> {
        let value = |name| self.flags.given(name).filter(|value| !value.is_empty());
        let (kid, key, email) = (value("acme-eab-kid"), value("acme-eab-key"), value("acme-email"));
        if mode == "gcp" && (kid.is_none() || key.is_none() || email.is_none()) {
            return Err("-certmode gcp: needs -acme-email, -acme-eab-kid and -acme-eab-key".into());
        }
        let (kid, key, email) = (kid.map(str::to_owned), key.map(str::to_owned), email.map(str::to_owned));
        // Let's Encrypt does not use external account bindings.
        let account = kid.zip(key).filter(|_| mode == "gcp");
        let directory = match mode {
            "gcp" => "https://dv.acme-v02.api.pki.goog/directory",
            _ => "https://acme-v02.api.letsencrypt.org/directory",
        };
        self.config.set(key::TLS_ACME_DIRECTORY, directory);
        self.config.set(key::TLS_ACME_DOMAINS, vec![host.to_owned()]);
        if let Some(email) = email {
            self.config.set(key::TLS_ACME_CONTACT, email);
        }
        let has_account = account.is_some();
        if let Some((kid, key)) = account {
            self.config.set(key::TLS_ACME_EAB_KID, kid);
            self.secret(key::TLS_ACME_EAB_KEY_FILE, "acme-eab.key", format!("{key}\n"));
        }
        self.kept("certmode", "tls.acme");
        self.kept("acme-email", "tls.acme");
        for name in ["acme-eab-kid", "acme-eab-key"] {
            self.kept(name, if has_account { "tls.acme" } else { "ignored with -certmode letsencrypt, as in derper" });
        }
        self.kept("certdir", "the cache format differs: the node requests a new certificate when it first starts");
        if self.flags.is_in_container {
            self.keep_acme_cache(&self.cert_dir()?);
        }
        let is_address = host.parse::<IpAddr>().is_ok();
        if ip_certs && is_address {
            self.config.set(key::TLS_ACME_PROFILE, "shortlived");
            self.kept("acme-ip-certs", "tls.acme.domains, tls.acme.profile");
        } else if ip_certs {
            self.differs(
                "-acme-ip-certs",
                "a certificate is requested only for -hostname: add the addresses to tls.acme.domains",
            );
        }
        // TLS-ALPN-01 needs port 443, and does not work for IP addresses.
        let (_, port) = split_listen(self.flags.text("a"))?;
        if is_address || self.host_port(port) != 443 {
            self.config.set(key::TLS_ACME_CHALLENGE, "http-01");
            if self.flags.text("http-port") != "80" {
                self.differs("-certmode", "tls.acme.challenge is http-01: port 80 must reach derp.plain_http_listen");
            }
        }
        Ok(())
    }

    /// The TCP port of this machine that reaches derper's `port`.
    fn host_port(&self, port: u16) -> u16 {
        self.flags.mappings.published(port, false).map_or(port, |(_, port)| port)
    }
}

/// Rejects a certificate that is not valid for `host`, as derper does. A file that cannot be parsed here is left to
/// `causewayd --check`.
fn check_name(file: &Path, host: &str) -> Result<(), String> {
    let chain = text::read_pem::<CertificateDer<'_>>(file, "a certificate").unwrap_or_default();
    let parsed: Vec<_> = chain.iter().filter_map(|certificate| ParsedCertificate::try_from(certificate).ok()).collect();
    let Ok(name) = ServerName::try_from(host.trim_end_matches('.')) else { return Ok(()) };
    // Any certificate may match, because a node accepts the chain in any order.
    if parsed.is_empty()
        || parsed.len() < chain.len()
        || parsed.iter().any(|certificate| verify_server_name(certificate, &name).is_ok())
    {
        return Ok(());
    }
    Err(format!("-certdir: {} is not valid for {host}: expected that name among its subject alternative names", file.display()))
}

/// Parses `:443`, `IP:443` or `[IP6]:443`. Like Go, it also accepts service names for the port.
fn split_listen(text: &str) -> Result<(IpAddr, u16), String> {
    let wrong = || format!("-a: {text:?} is not :PORT, IP:PORT or [IP6]:PORT");
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port = match port {
        "https" => 443,
        "http" => 80,
        port => port.parse().map_err(|_| wrong())?,
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host) {
        // Go binds `localhost` to the IPv4 loopback address.
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        "" => ANY,
        host => host.parse().map_err(|_| {
            format!("-a: {host:?} is not an IP address: pass the address to listen on, or omit it to listen on all")
        })?,
    };
    Ok((host, port))
}
