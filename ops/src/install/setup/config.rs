//! Chooses a new node's ports and certificate, and writes its configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_rpc::wire::v1::Region;
use causeway_secret_file::input;
use toml_edit::{DocumentMut, Item, Table, Value};

use super::daemon;
use super::ports::Ports;
use super::ports::Transport::{Tcp, Udp};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::cli::args::{NodeArgs, Proxy};

const STUN_PORT: u16 = 3478;
const MESH_PORT: u16 = 7443;
/// For a reverse proxy. Headscale has 8080.
const PLAIN_PORT: u16 = 3340;
/// Headscale and Prometheus have the node's default, 9090, and may be installed later.
const METRICS_PORT: u16 = 19090;
/// The paths that a reverse proxy must pass. Headscale can keep the others of the same name.
const PATHS: &str = "^/(derp|derpmap|generate_204|readyz|tx3|turbo)(/|$)";

/// A node's configuration file, with its comments.
#[derive(Clone, Default)]
pub(crate) struct Config(pub(crate) DocumentMut);

impl Config {
    /// The listeners and the certificate for `host`. An empty one stands for an address that is set later.
    pub(crate) fn new(host: &str, args: &NodeArgs) -> Result<Self, Failure> {
        let mut config = Self::default();
        for key in ["name", "region.id", "advertise.host_name"] {
            config.set(key, "");
        }
        let is_name = !host.is_empty() && host.parse::<IpAddr>().is_err();
        let ports = &mut Ports::of_this_machine();
        let port = match args.proxy {
            Some(_) if host.is_empty() => {
                return Err(Failure::Usage("--proxy needs the HOST that its certificate is for".to_owned()));
            }
            Some(_) => config.listen_behind_proxy(ports, args.port.unwrap_or(DERP_PORT_DEFAULT))?,
            None => config.listen(ports, args.port)?,
        };
        for (key, what, address, transport, default) in [
            ("stun.listen", "STUN", "[::]", Udp, STUN_PORT),
            ("mesh.listen", "the mesh", "[::]", Tcp, MESH_PORT),
            ("metrics.listen", "the metrics listener", "127.0.0.1", Tcp, METRICS_PORT),
        ] {
            if keys(&args.set).any(|given| given == key) {
                continue;
            }
            let port = ports.claim_from(transport, default)?;
            if port != default {
                note(&format!("port {default} is taken, so {what} uses {port}"));
            }
            config.set(key, format!("{address}:{port}"));
        }
        match args.cert_file.as_ref().zip(args.key_file.as_ref()) {
            Some((cert, key)) => {
                for (flag, file) in [("--cert-file", cert), ("--key-file", key)] {
                    input::open(file, input::SMALL)
                        .map_err(|error| Failure::Usage(format!("{flag} {}: {error}", file.display())))?;
                }
                config.set_path("tls.cert_file", cert);
                config.set_path("tls.key_file", key);
            }
            None if args.proxy.is_some() => {
                config.explain("tls.self_signed", true, "unused: clients see the proxy's certificate")
            }
            None if is_name && !args.self_signed && port == DERP_PORT_DEFAULT => {
                config.explain("tls.acme.challenge", "tls-alpn-01", "Let's Encrypt validates on port 443");
            }
            None if is_name && !args.self_signed && ports.claim(Tcp, 80) => {
                config.set("derp.plain_http_listen", "[::]:80");
                config.explain("tls.acme.challenge", "http-01", "Let's Encrypt validates on port 80");
            }
            None => {
                if is_name && !args.self_signed {
                    note("Let's Encrypt needs port 80 or 443, so the certificate is self-signed; to share port 443, use --proxy");
                }
                config.explain("tls.self_signed", true, "the DERP map pins it");
            }
        }
        Ok(config)
    }

    fn listen(&mut self, ports: &mut Ports, wanted: Option<u16>) -> Result<u16, Failure> {
        let port = if let Some(port) = wanted {
            if ports.is_reserved(Tcp, port) {
                note(&format!("warning: Headscale is configured to use port {port} too, and only one program can have it"));
            }
            if !ports.insist(Tcp, port) {
                return Err(Failure::Usage(format!("--port {port} is taken, or needs root")));
            }
            port
        } else if ports.claim(Tcp, DERP_PORT_DEFAULT) {
            DERP_PORT_DEFAULT
        } else {
            let port = ports.claim_from(Tcp, 8443)?;
            note(&format!("port {DERP_PORT_DEFAULT} is not available, so clients dial {port}"));
            port
        };
        self.set("derp.listen", format!("[::]:{port}"));
        Ok(port)
    }

    fn listen_behind_proxy(&mut self, ports: &mut Ports, port: u16) -> Result<u16, Failure> {
        self.explain("advertise.derp_port", i64::from(port), "the proxy's port");
        self.explain("derp.listen", "127.0.0.1:0", "unused");
        self.explain("derp.plain_http_listen", format!("127.0.0.1:{}", ports.claim_from(Tcp, PLAIN_PORT)?), "for the proxy");
        self.set("http.trusted_proxies", Value::from_iter(["127.0.0.1/32"]));
        Ok(port)
    }

    pub(crate) fn set_host(&mut self, host: &str) {
        self.explain("advertise.host_name", host, "what clients and other nodes dial");
        if let Ok(address) = host.parse::<IpAddr>() {
            let [own, other] = if address.is_ipv4() { ["ipv4", "ipv6"] } else { ["ipv6", "ipv4"] };
            self.set(&format!("advertise.{own}"), host);
            self.set(&format!("advertise.{other}"), "none");
        }
    }

    pub(crate) fn set_region(&mut self, region: &Region) {
        self.0.get_mut("region").and_then(Item::as_table_like_mut).into_iter().for_each(|table| table.clear());
        self.set("region.id", i64::try_from(region.id).unwrap_or_default());
        self.set("region.code", &region.code);
        self.set("region.name", &region.name);
        if let Some((latitude, longitude)) = region.latitude.zip(region.longitude) {
            self.set("region.latitude", latitude);
            self.set("region.longitude", longitude);
        }
    }

    pub(crate) fn require_policy(&mut self, is_required: bool) {
        self.explain("admission.require_policy", is_required, "`causeway policy get` shows who is admitted");
    }

    /// Applies `--set` as `causewayd` does.
    pub(crate) async fn set_all(&mut self, fields: &[String]) -> Result<(), Failure> {
        if fields.is_empty() {
            return Ok(());
        }
        let overrides = Self(daemon::parse_overrides(fields).await.map_err(|error| Failure::Usage(format!("{error:#}")))?);
        for key in keys(fields) {
            // A later override may have replaced its whole section.
            if let Some(Ok(mut value)) = overrides.get(key).cloned().map(Item::into_value) {
                value.decor_mut().clear();
                self.set(key, value);
            }
        }
        Ok(())
    }

    pub(crate) fn set_path(&mut self, key: &str, path: &Path) {
        self.set(key, std::path::absolute(path).as_deref().unwrap_or(path).display().to_string());
    }

    pub(crate) fn explain(&mut self, key: &str, value: impl Into<Value>, comment: &str) {
        self.set(key, value);
        // A comment would end an inline table.
        if key.rsplit_once('.').is_none_or(|(section, _)| self.entry(section).is_table())
            && let Some(value) = self.entry(key).as_value_mut()
        {
            value.decor_mut().set_suffix(format!("    # {comment}"));
        }
    }

    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>) {
        *self.entry(key) = Item::Value(value.into());
    }

    fn entry(&mut self, key: &str) -> &mut Item {
        key.split('.').fold(self.0.as_item_mut(), |section, name| {
            if !section.is_table_like() {
                let mut table = Table::new();
                table.set_implicit(true);
                *section = Item::Table(table);
            }
            &mut section[name]
        })
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Item> {
        key.split('.').try_fold(self.0.as_item(), |section, name| section.get(name))
    }

    /// Empty if it is not set.
    pub(crate) fn text(&self, key: &str) -> &str {
        self.get(key).and_then(Item::as_str).unwrap_or_default()
    }

    pub(crate) fn number<T: TryFrom<i64>>(&self, key: &str) -> Option<T> {
        self.get(key)?.as_integer().filter(|number| *number != 0)?.try_into().ok()
    }

    fn port(&self, key: &str, default: u16) -> u16 {
        self.text(key).parse().map_or(default, |address: SocketAddr| address.port())
    }

    /// The TCP port that clients dial, the UDP port for STUN, and the TCP port for other nodes.
    pub(crate) fn ports(&self) -> [u16; 3] {
        let derp = self.number("advertise.derp_port").unwrap_or_else(|| self.port("derp.listen", DERP_PORT_DEFAULT));
        [derp, self.port("stun.listen", STUN_PORT), self.port("mesh.listen", MESH_PORT)]
    }

    /// Prints what to add to the configuration of `proxy`.
    pub(crate) fn print_proxy_block(&self, proxy: Option<Proxy>, host: &str) {
        let upstream = self.text("derp.plain_http_listen");
        match proxy {
            None => {}
            Some(Proxy::Caddy) => note(&format!(
                "add this to the site block for {host}, and reload Caddy:

    @causeway path_regexp {PATHS}
    reverse_proxy @causeway {upstream}
"
            )),
            Some(Proxy::Nginx) => note(&format!(
                "add this to the HTTPS server block for {host}, and reload nginx:

    location ~ {PATHS} {{
        proxy_pass http://{upstream};
        proxy_http_version 1.1;
        proxy_set_header Host $host;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $http_connection;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    }}
"
            )),
        }
    }
}

/// The keys that `--set` names.
fn keys(fields: &[String]) -> impl Iterator<Item = &str> {
    fields.iter().filter_map(|field| field.split_once('=')).map(|(key, _)| key.trim())
}
