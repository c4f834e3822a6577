//! The specification of a local node, as `causeway local start --config` takes it, and the configuration generated from it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use causeway_rpc::v1::Region;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::base::layout::{FleetDir, NodeDir, check_node_name};
use crate::install::config::{Config, key};

/// A region as a node's configuration names it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RegionSpec {
    /// Number in the DERP map.
    pub id: u64,
    /// Short name, such as `fra`.
    pub code: String,
    /// The display name. Defaults to the code.
    #[serde(default)]
    pub name: String,
    /// Degrees north.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latitude: Option<f64>,
    /// Degrees east.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longitude: Option<f64>,
}

impl RegionSpec {
    /// Takes the fields of `other` that a running node can change.
    pub(crate) fn describe_as(&mut self, other: &Self) {
        (self.name, self.latitude, self.longitude) = (other.name.clone(), other.latitude, other.longitude);
    }

    pub(super) fn to_region(&self) -> Region {
        let Self { id, code, name, latitude, longitude } = self.clone();
        Region { id, code, name, latitude, longitude }
    }
}

/// The ports of a node. With 0, the kernel chooses a port at the first start, and later starts reuse it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ports {
    /// DERP over TLS.
    #[serde(alias = "https")]
    pub derp: u16,
    /// Plain HTTP.
    #[serde(alias = "http")]
    pub plain_http: u16,
    /// STUN.
    pub stun: u16,
    /// The mesh port, for connections between nodes.
    #[serde(alias = "internal")]
    pub mesh: u16,
    /// The Prometheus metrics port.
    pub metrics: u16,
    /// The operator port, with mutual TLS. Without it, the node has only its local socket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operator: Option<u16>,
}

impl Ports {
    /// The port of each listener, by the listener's name.
    pub(super) fn by_listener(&mut self) -> impl Iterator<Item = (&'static str, &mut u16)> {
        let always = [
            ("derp", &mut self.derp),
            ("plain_http", &mut self.plain_http),
            ("stun", &mut self.stun),
            ("mesh", &mut self.mesh),
            ("metrics", &mut self.metrics),
        ];
        always.into_iter().chain(self.operator.as_mut().map(|port| ("operator", port)))
    }
}

/// The full specification of a local node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeSpec {
    /// Unique in the fleet; a DNS label.
    pub name: String,
    /// Its region.
    pub region: RegionSpec,
    /// The address it binds and is reached at.
    pub bind: IpAddr,
    /// Its DNS name in the DERP map and in its certificate; `NAME.causeway.test` if left out.
    #[serde(default)]
    pub host_name: String,
    /// Its ports.
    #[serde(default)]
    pub ports: Ports,
    /// `lan` or `wan`.
    #[serde(default = "default_profile")]
    pub raft_profile: String,
    /// Whether it may vote.
    #[serde(default = "default_true")]
    pub voter_eligible: bool,
    /// The mesh key of the upstream derpers that may mesh on the DERP port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub derp_mesh_key_file: Option<PathBuf>,
    /// Further configuration fields as `KEY=VALUE`, where `KEY` is a TOML path. They override all fields above.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set: Vec<String>,
    /// The addresses of the other protocols' listeners, by name. The next start reuses these ports unless `set` fixes them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub doors: BTreeMap<String, SocketAddr>,
}

fn default_profile() -> String {
    "lan".to_owned()
}

const fn default_true() -> bool {
    true
}

/// DNS suffix of nodes on this machine: a name that never exists outside tests (RFC 6761).
pub(crate) const TEST_DOMAIN: &str = "causeway.test";

/// The configuration key of a listener's address.
fn field_of(listener: &str) -> String {
    match listener {
        "plain_http" => "derp.plain_http_listen".to_owned(),
        "turbotunnel" => "turbo.listen".to_owned(),
        name => format!("{name}.listen"),
    }
}

/// The `HOST:PORT` of a listener, which a ready file may give as a URL.
fn host_and_port(listener: &str) -> String {
    if let Ok(url) = Url::parse(listener)
        && let Some(host) = url.host_str()
        && let Some(port) = url.port_or_known_default()
    {
        return format!("{host}:{port}");
    }
    listener.to_owned()
}

impl NodeSpec {
    /// Parses and checks what `--config` holds.
    ///
    /// # Errors
    /// If the specification is invalid. The error names the field and the expected value.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut unknown = None;
        let mut json = serde_json::Deserializer::from_str(text);
        let spec = serde_ignored::deserialize(&mut json, |path| {
            unknown.get_or_insert(path.to_string());
        });
        // Report this first, because a misspelled field also shows up as a missing one.
        if let Some(field) = unknown {
            bail!("--config: unknown field `{field}`; docs/operations/cli.md has the fields of a node");
        }
        let mut spec: Self = spec.context("--config: invalid node specification")?;
        json.end().context("--config: invalid node specification")?;
        spec.complete()?;
        Ok(spec)
    }

    /// Parses a stored specification. It may come from a newer release, so unknown fields are ignored.
    ///
    /// # Errors
    /// If the specification is invalid. The error names the field and the expected value.
    pub(crate) fn parse_kept(text: &str) -> anyhow::Result<Self> {
        let mut spec: Self = serde_json::from_str(text).context("invalid JSON")?;
        spec.complete()?;
        Ok(spec)
    }

    /// Fills in the defaults, and validates the specification.
    ///
    /// # Errors
    /// If the specification is invalid. The error names the field and the expected value.
    pub(crate) fn complete(&mut self) -> anyhow::Result<()> {
        check_node_name(&self.name).context("name")?;
        if self.region.code.is_empty() {
            bail!("region.code: is empty; use a short name such as fra");
        }
        if self.region.id == 0 {
            bail!("region.id: is 0; use the region's id in the DERP map, such as 901");
        }
        if self.bind.is_unspecified() {
            bail!("bind: other nodes cannot connect to {}; use the node's own address", self.bind);
        }
        if !matches!(self.raft_profile.as_str(), "lan" | "wan") {
            bail!("raft_profile: invalid value {:?}; use lan or wan", self.raft_profile);
        }
        if self.region.name.is_empty() {
            self.region.name.clone_from(&self.region.code);
        }
        if self.host_name.is_empty() {
            self.host_name = format!("{}.{TEST_DOMAIN}", self.name);
        }
        Ok(())
    }

    /// The node's configuration, TOML.
    ///
    /// # Errors
    /// If it cannot be rendered.
    pub(crate) fn to_config(&self, fleet: &FleetDir, node: &NodeDir) -> anyhow::Result<String> {
        ensure!(node.path().to_str().is_some(), "failed to encode the configuration: path contains invalid UTF-8 characters");
        let mut config = Config::default();
        config.set(key::NAME, &self.name);
        config.set(key::DATA_DIR, node.data());
        config.set(key::MESH_KEY_FILE, fleet.mesh_key());
        config.set_region(&self.region.to_region());
        config.set(key::ADVERTISE_HOST_NAME, &self.host_name);
        config.advertise_address(self.bind);
        config.set(key::DERP_LISTEN, (self.bind, self.ports.derp));
        config.set(key::DERP_PLAIN_HTTP_LISTEN, (self.bind, self.ports.plain_http));
        if self.listens_on_loopback() {
            config.set(key::ADMISSION_OPEN, true);
        }
        config.set_certificate(&node.cert(), &node.key());
        config.set(key::STUN_LISTEN, (self.bind, self.ports.stun));
        config.set(key::MESH_LISTEN, (self.bind, self.ports.mesh));
        if let Some(file) = &self.derp_mesh_key_file {
            config.set(key::DERP_MESH_KEY_FILE, file);
            config.set(key::DERP_MESH_ALLOW, self.stock_peers());
        }
        config.set(key::DISCOVERY_FILE, fleet.seeds());
        config.set(key::RAFT_PROFILE, &self.raft_profile);
        config.set(key::RAFT_VOTER_ELIGIBLE, self.voter_eligible);
        config.set(key::OPERATOR_SOCKET, node.socket());
        if let Some(port) = self.ports.operator {
            config.set(key::OPERATOR_LISTEN, (self.bind, port));
        }
        config.set(key::METRICS_LISTEN, (self.bind, self.ports.metrics));
        Ok(config.to_string())
    }

    /// Whether clients can reach the node only from this machine, also after `set` has moved a listener.
    pub(crate) fn listens_on_loopback(&self) -> bool {
        let is_public = |set: &String| {
            let (key, value) = set.split_once('=').unwrap_or_default();
            let (section, address) = (key.split('.').next().unwrap_or_default().trim(), value.trim_matches([' ', '"', '\'']));
            ["derp", "tx3", "turbo"].contains(&section)
                && set.contains("listen")
                && !address.is_empty()
                && !address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
        };
        self.bind.is_loopback() && !self.set.iter().any(is_public)
    }

    /// The configuration overrides, of which later ones win: the known ports, then `set`, then the ports that the kernel chose at
    /// an earlier start where `set` left them open.
    #[must_use]
    pub(crate) fn overrides(&self) -> Vec<String> {
        let mut ports = self.ports;
        let known = ports.by_listener().filter(|(_, port)| **port != 0);
        let known = known.map(|(name, port)| (field_of(name), SocketAddr::new(self.bind, *port)));
        let chosen = self.doors.iter().map(|(name, address)| (field_of(name), *address));
        let chosen = chosen.filter(|(field, address)| self.leaves_open(field, address.ip()));
        let set = |(field, address)| format!("{field}=\"{address}\"");
        known.map(set).chain(self.set.iter().cloned()).chain(chosen.map(set)).collect()
    }

    /// Whether the last `set` entry for a listener's address lets the kernel choose the port.
    fn leaves_open(&self, field: &str, ip: IpAddr) -> bool {
        let told = self.set.iter().rev().filter_map(|set| set.split_once('=')).find(|(key, _)| key.trim() == field);
        told.is_some_and(|(_, address)| address.trim_matches([' ', '"', '\'']).parse() == Ok(SocketAddr::new(ip, 0)))
    }

    /// The networks from which upstream derpers may mesh, which cover only this machine.
    fn stock_peers(&self) -> Vec<String> {
        let own = if self.bind.is_ipv4() { format!("{}/32", self.bind) } else { format!("{}/128", self.bind) };
        let mut allow = vec!["127.0.0.0/8".to_owned(), "::1/128".to_owned()];
        if !self.bind.is_loopback() {
            allow.push(own);
        }
        allow
    }

    /// Keeps the ports a running node was given, so that its next start has the same.
    ///
    /// # Errors
    /// If the node names an address without a port.
    pub(crate) fn pin_ports(&mut self, ready: &crate::install::ready::NodeReady) -> anyhow::Result<()> {
        let mut told: BTreeMap<_, _> =
            ready.listeners.by_name.iter().map(|(name, address)| (name.as_str(), host_and_port(address))).collect();
        for (name, port) in self.ports.by_listener() {
            let address = told.remove(name).unwrap_or_default();
            if !address.is_empty() {
                let number = address.rsplit_once(':').and_then(|(_, number)| number.parse().ok());
                *port = number.with_context(|| format!("ready file: {name}: {address:?} is not HOST:PORT"))?;
            }
        }
        self.doors = told.into_iter().filter_map(|(name, address)| Some((name.to_owned(), address.parse().ok()?))).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use causeway_rpc::v1;

    use super::*;

    const MINIMAL: &str = r#"{"name":"fra-1","region":{"id":901,"code":"fra"},"bind":"127.90.1.11"}"#;

    #[test]
    fn a_minimal_node_is_completed_and_becomes_this_configuration() {
        let spec = NodeSpec::parse(MINIMAL).expect("valid");
        let fleet = FleetDir::new(Path::new("/f")).expect("fleet");
        let config = spec.to_config(&fleet, &fleet.node("fra-1").expect("name")).expect("rendered");
        assert_eq!(
            config,
            r#"name = "fra-1"
data_dir = "/f/fra-1/data"
mesh_key_file = "/f/mesh.key"

[region]
id = 901
code = "fra"
name = "fra"

[advertise]
host_name = "fra-1.causeway.test"
ipv4 = "127.90.1.11"

[derp]
listen = "127.90.1.11:0"
plain_http_listen = "127.90.1.11:0"

[admission]
open = true

[tls]
cert_file = "/f/fra-1/cert.pem"
key_file = "/f/fra-1/key.pem"

[stun]
listen = "127.90.1.11:0"

[mesh]
listen = "127.90.1.11:0"

[discovery]
file = "/f/seeds.json"

[raft]
profile = "lan"
voter_eligible = true

[operator]
socket = "/f/fra-1/operator.sock"

[metrics]
listen = "127.90.1.11:0"
"#
        );
    }

    #[test]
    fn a_node_is_open_only_while_it_listens_on_loopback() {
        let fleet = FleetDir::new(Path::new("/f")).expect("fleet");
        for (bind, set, is_open) in [
            ("::1", "tx3.listen = '127.0.0.1:0'", true),
            ("127.0.0.1", "derp.plain_http_listen=", true),
            ("127.0.0.1", "metrics.listen=0.0.0.0:9090", true),
            ("127.0.0.1", "derp.listen=0.0.0.0:443", false),
            ("127.0.0.1", "derp={ listen = '[::]:443' }", false),
            ("192.0.2.1", "log.format=json", false),
        ] {
            let spec =
                NodeSpec { set: vec![set.to_owned()], ..NodeSpec::parse(&MINIMAL.replace("127.90.1.11", bind)).expect("valid") };
            let config = spec.to_config(&fleet, &fleet.node("fra-1").expect("name")).expect("rendered");
            assert_eq!(config.contains("open = true"), is_open, "{bind} {set}");
        }
    }

    #[test]
    fn the_names_of_the_fleet_contract_are_taken_for_ports() {
        let spec = NodeSpec::parse(
            r#"{"name":"fra-1","region":{"id":901,"code":"fra"},"bind":"::1",
                "ports":{"https":10443,"http":10080,"stun":13478,"internal":17443,"metrics":19090,"operator":17444}}"#,
        )
        .expect("valid");
        assert_eq!(
            spec.ports,
            Ports { derp: 10443, plain_http: 10080, stun: 13478, mesh: 17443, metrics: 19090, operator: Some(17444) }
        );
        let again: NodeSpec = serde_json::from_str(&serde_json::to_string(&spec).expect("json")).expect("valid");
        assert_eq!(again, spec);
    }

    #[test]
    fn wrong_fields_are_named() {
        for (change, to, named) in [
            ("\"fra-1\"", "\"FRA\"", "such as a-1"),
            ("901", "0", "region.id"),
            ("\"code\":\"fra\"", "\"code\":\"\"", "region.code"),
            ("127.90.1.11", "0.0.0.0", "bind"),
            ("\"bind\"", "\"raft_profile\":\"moon\",\"bind\"", "raft_profile"),
            ("\"bind\"", "\"colour\":1,\"bind\"", "`colour`"),
            ("\"bind\"", "\"ports\":{\"htps\":1},\"bind\"", "`ports.htps`"),
        ] {
            let refused = format!("{:#}", NodeSpec::parse(&MINIMAL.replace(change, to)).expect_err(named));
            assert!(refused.contains(named), "{refused}");
        }
    }

    #[test]
    fn a_kept_node_of_a_later_release_is_read_without_what_is_new() {
        let later =
            MINIMAL.replace("{\"id\"", "{\"colour\":1,\"id\"").replace("\"bind\"", "\"ports\":{\"quic\":7},\"size\":2,\"bind\"");
        assert_eq!(NodeSpec::parse_kept(&later).expect("read"), NodeSpec::parse(MINIMAL).expect("valid"));
    }

    #[test]
    fn bound_ports_are_kept() {
        let mut spec = NodeSpec::parse(MINIMAL).expect("valid");
        let ready = crate::install::ready::NodeReady {
            version: 1,
            name: "fra-1".to_owned(),
            node_id: String::new(),
            pid: 1,
            epoch: 1,
            listeners: v1::Listeners::new(
                [
                    ("derp", "127.90.1.11:1001"),
                    ("stun", "127.90.1.11:1003"),
                    ("mesh", "[::1]:1004"),
                    ("metrics", "http://127.90.1.11:1005/metrics"),
                    ("tx3", "tx3-rst://127.90.1.11:1006/digest"),
                ]
                .map(|(name, address)| (name.to_owned(), address.to_owned()))
                .into(),
            ),
            derp_public_key: String::new(),
        };
        spec.pin_ports(&ready).expect("pinned");
        assert_eq!(spec.ports, Ports { derp: 1001, plain_http: 0, stun: 1003, mesh: 1004, metrics: 1005, operator: None });
        let listeners =
            ["derp.listen=\"127.90.1.11:1001\"", "stun.listen=\"127.90.1.11:1003\"", "mesh.listen=\"127.90.1.11:1004\""];
        assert_eq!(spec.overrides()[..3], listeners);
        assert_eq!(spec.overrides().len(), 4);
        for (set, kept) in
            [("tx3.listen=127.90.1.11:0", true), ("tx3.listen = '127.90.1.11:0'", true), ("tx3.listen=127.90.1.11:7", false)]
        {
            spec.set = vec![set.to_owned()];
            assert_eq!(
                spec.overrides().last().map(String::as_str),
                Some(if kept { "tx3.listen=\"127.90.1.11:1006\"" } else { set })
            );
        }
    }
}
