//! What the operator asks of a new node, and the ports and certificate that follow from it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_secret_file::input;

use super::check::overridden_keys;
use super::ports::Ports;
use super::ports::Transport::{Tcp, Udp};
use super::regions;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::values::OwnPort;
use crate::install::config::{Config, key};

pub(super) const STUN_PORT: u16 = 3478;
pub(super) const ALTERNATIVE_DERP_PORT: u16 = 8443;
const MESH_PORT: u16 = 7443;
/// The plain HTTP port for a reverse proxy. Headscale uses 8080.
const PLAIN_PORT: u16 = 3340;
/// The metrics port. The node's default, 9090, is also used by Headscale and Prometheus, which may be installed later.
const METRICS_PORT: u16 = 19090;
/// The proxy addresses that a node in a container trusts. A container's network can get a different subnet each time it is
/// created.
const CONTAINER_NETWORKS: [&str; 5] = ["127.0.0.1/32", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];
pub(super) const ANY: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
pub(super) const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

#[derive(Clone)]
pub(crate) struct Options {
    /// The name or address that clients dial. If empty, the address at which the fleet sees this server is used.
    pub(crate) host: String,
    /// The addresses of `host` change, so they are not published.
    pub(crate) has_dynamic_dns: bool,
    pub(crate) port: Option<u16>,
    /// The port on which a node behind a proxy also accepts clients directly. `None` keeps the current setting.
    pub(crate) own_port: Option<OwnPort>,
    pub(crate) region: Option<String>,
    pub(crate) region_name: Option<String>,
    pub(crate) region_id: Option<u64>,
    pub(crate) name: Option<String>,
    pub(crate) certificate: Certificate,
    /// `KEY=VALUE` each. These override everything else.
    pub(crate) set: Vec<String>,
    /// An existing node may be changed or replaced without a question.
    pub(crate) is_confirmed: bool,
    /// The node runs in a container with its own network, so a proxy cannot reach its loopback address.
    pub(crate) is_bridged: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Certificate {
    /// From Let's Encrypt if possible, otherwise self-signed.
    Automatic,
    /// From Let's Encrypt.
    Acme,
    SelfSigned,
    Files {
        cert_file: PathBuf,
        key_file: PathBuf,
    },
    /// A reverse proxy terminates TLS with its own certificate.
    Proxy,
}

impl Options {
    pub(super) fn region_code(&self) -> Option<String> {
        self.region.clone().or_else(|| regions::guess(&self.host))
    }

    pub(super) fn name_region(&self, config: &mut Config) {
        if let Some(name) = &self.region_name {
            config.set(key::REGION_NAME, name);
        }
    }

    pub(super) fn is_proxied(&self) -> bool {
        self.certificate == Certificate::Proxy
    }

    /// The name of a fleet's first node, in the region `code`.
    pub(super) fn first_name(&self, code: &str) -> String {
        self.name.clone().unwrap_or_else(|| format!("{}-1", code.replace('_', "-")))
    }

    /// A new configuration with the listeners and the certificate. `--own-port` is not applied yet.
    pub(super) fn new_config(&self) -> Result<Config, Failure> {
        let mut config = Config::default();
        // These get their values later, but come first in the file.
        config.set(key::NAME, "");
        config.set(key::REGION_ID, 0_u64);
        config.set(key::ADVERTISE_HOST_NAME, "");
        let mut ports = Ports::of_this_machine();
        if self.certificate == Certificate::Proxy {
            self.listen_behind_proxy(&mut config, &mut ports)?;
        } else {
            config.set(key::DERP_LISTEN, (ANY, self.claim_derp_port(&mut ports)?));
        }
        if let Some(OwnPort::At(port)) = self.own_port {
            // Reserve the port so that the other listeners avoid it.
            ports.claim(Tcp, port);
        }
        for (key, what, address, transport, default) in [
            (key::STUN_LISTEN, "STUN", ANY, Udp, STUN_PORT),
            (key::MESH_LISTEN, "the mesh", ANY, Tcp, MESH_PORT),
            (key::METRICS_LISTEN, "the metrics listener", LOOPBACK, Tcp, METRICS_PORT),
        ] {
            if overridden_keys(&self.set).any(|given| given == key.name) {
                continue;
            }
            let port = ports.claim_from(transport, default)?;
            if port != default {
                note(&format!("port {default} is taken, so {what} uses {port}"));
            }
            config.set(key, (address, port));
        }
        self.choose_certificate(&mut config, &mut ports)?;
        Ok(config)
    }

    fn claim_derp_port(&self, ports: &mut Ports) -> Result<u16, Failure> {
        if let Some(port) = self.port {
            return claim_port(ports, "--port", port);
        }
        if ports.claim(Tcp, DERP_PORT_DEFAULT) {
            return Ok(DERP_PORT_DEFAULT);
        }
        let port = ports.claim_from(Tcp, ALTERNATIVE_DERP_PORT)?;
        let is_mapped = overridden_keys(&self.set).any(|given| given == key::ADVERTISE_DERP_PORT.name);
        let effect = if is_mapped { "the node listens on" } else { "clients dial" };
        note(&format!("port {DERP_PORT_DEFAULT} is not available, so {effect} {port}"));
        Ok(port)
    }

    pub(super) fn listen_behind_proxy(&self, config: &mut Config, ports: &mut Ports) -> Result<(), Failure> {
        if self.host.is_empty() {
            return Err(Failure::Usage("--proxy needs the HOST that its certificate is for".to_owned()));
        }
        config.explain(key::ADVERTISE_DERP_PORT, self.port.unwrap_or(DERP_PORT_DEFAULT), "the proxy's port");
        config.explain(key::DERP_LISTEN, (LOOPBACK, 0), "unused");
        let (address, proxies) = if self.is_bridged { (ANY, &CONTAINER_NETWORKS[..]) } else { (LOOPBACK, &["127.0.0.1/32"][..]) };
        config.explain(key::DERP_PLAIN_HTTP_LISTEN, (address, ports.claim_from(Tcp, PLAIN_PORT)?), "for the proxy");
        config.set(key::HTTP_TRUSTED_PROXIES, proxies.iter().map(|network| (*network).to_owned()).collect::<Vec<_>>());
        Ok(())
    }

    pub(super) fn choose_certificate(&self, config: &mut Config, ports: &mut Ports) -> Result<(), Failure> {
        let is_name = !self.host.is_empty() && self.host.parse::<IpAddr>().is_err();
        match &self.certificate {
            Certificate::Files { cert_file, key_file } => {
                for (flag, file) in [("--cert-file", cert_file), ("--key-file", key_file)] {
                    input::open(file, input::SMALL)
                        .map_err(|error| Failure::Usage(format!("{flag} {}: {error}", file.display())))?;
                }
                config.set_certificate(cert_file, key_file);
            }
            Certificate::Proxy => config.explain(key::TLS_SELF_SIGNED, true, "unused: clients see the proxy's certificate"),
            Certificate::Automatic | Certificate::Acme if is_name && use_acme(config, ports) => {}
            Certificate::Acme if is_name => return Err(no_acme_port()),
            Certificate::Acme
                if self.host.parse().is_ok_and(causeway_client::is_private) && !self.has_own_acme_server(config) =>
            {
                return Err(Failure::Usage(
                    "--acme: Let's Encrypt issues no certificate for a private address: use --self-signed or --cert-file"
                        .to_owned(),
                ));
            }
            Certificate::Acme if use_port_80(config, ports) => {
                config.explain(key::TLS_ACME_PROFILE, "shortlived", "Let's Encrypt requires it for an IP address");
            }
            Certificate::Acme => return Err(Failure::Usage("--acme needs a free port 80 for an IP address".to_owned())),
            Certificate::Automatic | Certificate::SelfSigned => {
                if is_name && self.certificate == Certificate::Automatic {
                    note("Let's Encrypt needs port 80 or 443, so the certificate is self-signed; to share port 443, use --proxy");
                }
                note(PIN_EXCLUDES);
                config.explain(key::TLS_SELF_SIGNED, true, "the DERP map pins it");
            }
        }
        Ok(())
    }

    fn has_own_acme_server(&self, config: &Config) -> bool {
        let name = key::TLS_ACME_DIRECTORY.name;
        config.contains(name) || overridden_keys(&self.set).any(|given| given == name)
    }
}

const PIN_EXCLUDES: &str = "the DERP map will pin a self-signed certificate, which Tailscale before 1.84 and clients in a \
    browser cannot use; they need one from a CA (--acme, --cert-file)";

/// Claims the port that the operator has chosen with `flag`.
pub(super) fn claim_port(ports: &mut Ports, flag: &str, port: u16) -> Result<u16, Failure> {
    if ports.is_reserved(Tcp, port) {
        note(&format!("warning: Headscale is configured to use port {port} too, and only one program can have it"));
    }
    if !ports.insist(Tcp, port) {
        return Err(Failure::Usage(format!("{flag} {port} is taken, or needs root")));
    }
    Ok(port)
}

/// Configures an ACME challenge, or returns false if no port is available for one.
pub(super) fn use_acme(config: &mut Config, ports: &mut Ports) -> bool {
    if PublicPorts::of(config).derp == DERP_PORT_DEFAULT {
        config.explain(key::TLS_ACME_CHALLENGE, "tls-alpn-01", "Let's Encrypt validates on port 443");
        return true;
    }
    use_port_80(config, ports)
}

fn use_port_80(config: &mut Config, ports: &mut Ports) -> bool {
    let has_port_80 = ports.claim(Tcp, 80);
    if has_port_80 {
        note("Let's Encrypt validates on port 80, also for renewals: open 80/tcp in any firewall");
        config.set(key::DERP_PLAIN_HTTP_LISTEN, (ANY, 80));
        config.explain(key::TLS_ACME_CHALLENGE, "http-01", "Let's Encrypt validates on port 80");
    }
    has_port_80
}

pub(super) fn no_acme_port() -> Failure {
    Failure::Usage(
        "Let's Encrypt needs --port 443 or a free port 80: otherwise use --self-signed, --cert-file or --proxy".to_owned(),
    )
}

pub(super) fn set_host(config: &mut Config, host: &str) {
    config.explain(key::ADVERTISE_HOST_NAME, host, "what clients and other nodes dial");
    if let Ok(address) = host.parse::<IpAddr>() {
        config.advertise_address(address);
        let other_family = if address.is_ipv4() { key::ADVERTISE_IPV6 } else { key::ADVERTISE_IPV4 };
        config.set(other_family, "none");
    }
}

pub(super) fn require_policy(config: &mut Config) {
    config.explain(key::ADMISSION_REQUIRE_POLICY, true, "`causeway policy get` shows who is admitted");
}

/// The ports that a firewall must open.
pub(crate) struct PublicPorts {
    pub(crate) derp: u16,
    pub(crate) stun: u16,
    pub(crate) mesh: u16,
}

impl PublicPorts {
    pub(crate) fn of(config: &Config) -> Self {
        let derp = match config.get(key::ADVERTISE_DERP_PORT) {
            None | Some(0) => config.get(key::DERP_LISTEN).map_or(DERP_PORT_DEFAULT, |address| address.port()),
            Some(port) => port,
        };
        let stun = config.get(key::STUN_LISTEN).map_or(STUN_PORT, |address| address.port());
        let mesh = config.get(key::MESH_LISTEN).map_or(MESH_PORT, |address| address.port());
        Self { derp, stun, mesh }
    }

    /// Like [`Self::of`], but returns the external port wherever a port is mapped.
    pub(crate) fn dialled(config: &Config) -> Self {
        let Self { derp, stun, mesh } = Self::of(config);
        let mapped_mesh = config.get(key::ADVERTISE_MESH).and_then(|address| address.rsplit_once(':')?.1.parse().ok());
        Self {
            derp,
            stun: config.get(key::ADVERTISE_STUN_PORT).filter(|port| *port != 0).unwrap_or(stun),
            mesh: mapped_mesh.unwrap_or(mesh),
        }
    }
}
