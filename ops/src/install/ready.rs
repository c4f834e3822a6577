//! Ready files, in which running processes publish their addresses. `causewayd` writes one for its node, and `causeway dev`
//! writes one for its fleet.

use std::path::{Path, PathBuf};

use causeway_rpc::v1;
use causeway_secret_file::input;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The version of both formats. Within a version, fields are only added, and [`parse`] ignores unknown ones.
pub const VERSION: u32 = 1;

/// The name of the tx3 relay among the listeners.
const TX3: &str = "tx3";

/// Parses the text of the file `path`, which a program of any release may have written.
///
/// # Errors
/// If the content is invalid or has an incompatible version. The error names the file.
pub fn parse<T: DeserializeOwned>(path: &Path, text: &str) -> anyhow::Result<T> {
    let not_understood = |error| anyhow::anyhow!("{}: invalid content: {error}", path.display());
    let mut value: Value = serde_json::from_str(text).map_err(not_understood)?;
    let version = value.get_mut("version").ok_or_else(|| anyhow::anyhow!("{}: missing version field", path.display()))?;
    if major(version) != Some(VERSION.into()) {
        anyhow::bail!(
            "{}: unsupported format {version}, expected {VERSION}: causeway and causewayd are from incompatible releases",
            path.display()
        );
    }
    *version = VERSION.into();
    serde_json::from_value(value).map_err(not_understood)
}

/// The major version, which decides whether a format can be read. It is 1 for `1`, `1.2` and `"1.2"`.
fn major(version: &Value) -> Option<u64> {
    let text = version.as_str().map_or_else(|| version.to_string(), str::to_owned);
    text.split('.').next()?.parse().ok()
}

/// One node that serves, as `causewayd --ready-file` writes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReady {
    /// [`VERSION`].
    pub version: u32,
    /// The node's name.
    pub name: String,
    /// The node's ID, as 16 hex digits.
    pub node_id: String,
    /// The node's process ID.
    pub pid: u32,
    /// How often it has started on its data directory.
    pub epoch: u64,
    /// Where it listens.
    #[serde(flatten)]
    pub listeners: v1::Listeners,
    /// The node's DERP public key, as 64 hex digits.
    pub derp_public_key: String,
}

impl NodeReady {
    /// Whether every listener has its client-facing address. The tx3 address depends on the fleet, so it appears shortly after
    /// the node serves.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.listeners.by_name.get(TX3).is_none_or(|address| address.is_empty() || address.starts_with("tx3"))
    }

    /// Reads a node's ready file; `None` while there is none.
    ///
    /// # Errors
    /// If the file exists but has another format.
    pub fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let text = match input::read_string(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?,
        };
        let ready: Self = parse(path, &text)?;
        Ok(Some(Self { listeners: ready.listeners.with_names(), ..ready }))
    }
}

/// The whole fleet, once it is healthy: the ready file of `causeway dev`, documented in `docs/operations/dev.md`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetReady {
    /// [`VERSION`].
    pub version: u32,
    /// URL of the DERP map; its certificate is signed by `ca_file`.
    pub derpmap_url: String,
    /// CA of the nodes' TLS certificates.
    pub ca_file: PathBuf,
    /// Whether clients must skip certificate checks. Always false.
    pub insecure: bool,
    /// The secret the nodes share.
    pub mesh_key_file: PathBuf,
    /// The mesh key for upstream derpers. Empty unless one was requested.
    pub derp_mesh_key_file: PathBuf,
    /// Operator socket of the first node.
    pub operator_socket: PathBuf,
    /// All nodes, by region and ordinal.
    pub nodes: Vec<FleetNode>,
}

/// One node of [`FleetReady`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetNode {
    /// Its name, such as `a-1`.
    pub name: String,
    /// Code of its region, such as `a`.
    pub region: String,
    /// Number of its region in the DERP map.
    pub region_id: u64,
    /// The node's process ID.
    pub pid: u32,
    /// Where it listens.
    #[serde(flatten)]
    pub listeners: v1::Listeners,
    /// The address of its tx3 relay, `tx3-rst://HOST:PORT/DIGEST`. Omitted if tx3 is disabled.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tx3: String,
    /// Its Turbo Tunnel port, `HOST:PORT`. Omitted if Turbo Tunnel is disabled.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub turbotunnel: String,
    /// The UDP `HOST:PORT` of its quicpipe relay. Omitted if quicpipe is disabled.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub quicpipe: String,
    /// The node's DERP public key, as 64 hex digits. It changes at each start.
    pub derp_public_key: String,
    /// The node's ID, as 16 hex digits.
    pub node_id: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its standard output and error.
    pub log: PathBuf,
}

impl FleetNode {
    /// Combines a node's ready file with the paths of its directory.
    #[must_use]
    pub fn new(ready: NodeReady, dir: &crate::base::layout::NodeDir, region: &str, region_id: u64) -> Self {
        let listener = |name: &str| ready.listeners.by_name.get(name).cloned().unwrap_or_default();
        let tx3 = ready.listeners.by_name.get(TX3).filter(|_| ready.is_complete()).cloned().unwrap_or_default();
        Self {
            name: ready.name,
            region: region.to_owned(),
            region_id,
            pid: ready.pid,
            tx3,
            turbotunnel: listener("turbotunnel"),
            quicpipe: listener("quicpipe"),
            listeners: ready.listeners,
            derp_public_key: ready.derp_public_key,
            node_id: ready.node_id,
            data_dir: dir.data(),
            log: dir.log(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A ready file of the first release, which had no `listeners`, plus an unknown field.
    const NODE: &str = r#"{"version":1,"name":"a-1","node_id":"0123456789abcdef","pid":7,"epoch":1,"derp":"127.0.0.1:1","plain_http":"",
        "stun":"127.0.0.1:2","mesh":"127.0.0.1:3","operator":"","operator_socket":"/f/a-1/operator.sock",
        "metrics":"http://127.0.0.1:4/metrics","derp_public_key":"ab","later":"ignored"}"#;

    fn fleet_node(ready: &str) -> FleetNode {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("ready.json");
        std::fs::write(&path, ready).expect("written");
        let fleet = crate::base::layout::FleetDir::new(Path::new("/f")).expect("fleet");
        let ready = NodeReady::read(&path).expect("read").expect("there");
        FleetNode::new(ready, &fleet.node("a-1").expect("name"), "a", 901)
    }

    #[test]
    fn the_fleets_ready_file_has_exactly_the_documented_fields() {
        let fleet = crate::base::layout::FleetDir::new(Path::new("/f")).expect("fleet");
        let ready = FleetReady {
            version: VERSION,
            derpmap_url: "https://127.0.0.1:1/derpmap".to_owned(),
            ca_file: fleet.ca(),
            insecure: false,
            mesh_key_file: fleet.mesh_key(),
            derp_mesh_key_file: PathBuf::new(),
            operator_socket: "/f/a-1/operator.sock".into(),
            nodes: vec![fleet_node(NODE)],
        };
        assert_eq!(
            serde_json::to_string(&ready).expect("json"),
            concat!(
                r#"{"version":1,"derpmap_url":"https://127.0.0.1:1/derpmap","ca_file":"/f/ca.pem","insecure":false,"#,
                r#""mesh_key_file":"/f/mesh.key","derp_mesh_key_file":"","operator_socket":"/f/a-1/operator.sock","nodes":["#,
                r#"{"name":"a-1","region":"a","region_id":901,"pid":7,"derp":"127.0.0.1:1","plain_http":"","stun":"127.0.0.1:2","#,
                r#""mesh":"127.0.0.1:3","operator":"","operator_socket":"/f/a-1/operator.sock","metrics":"http://127.0.0.1:4/metrics","#,
                r#""listeners":{"derp":"127.0.0.1:1","mesh":"127.0.0.1:3","metrics":"http://127.0.0.1:4/metrics","operator":"","#,
                r#""operator_socket":"/f/a-1/operator.sock","plain_http":"","stun":"127.0.0.1:2"},"#,
                r#""derp_public_key":"ab","node_id":"0123456789abcdef","data_dir":"/f/a-1/data","log":"/f/a-1/log"}]}"#
            )
        );
    }

    #[test]
    fn a_listener_that_nothing_here_knows_is_passed_on() {
        let later =
            NODE.replace("\"later\"", "\"listeners\":{\"derp\":\"127.0.0.1:1\",\"tx3\":\"tx3-rst://127.0.0.1:5/x\"},\"later\"");
        let told = serde_json::to_value(fleet_node(&later)).expect("json");
        let relay = "tx3-rst://127.0.0.1:5/x";
        assert_eq!((&told["listeners"]["tx3"], &told["listeners"]["mesh"]), (&relay.into(), &told["mesh"]));
        assert_eq!(told["tx3"], relay, "as `nodes[].tx3`, too");
    }

    #[test]
    fn a_nodes_ready_file_of_another_release_is_named() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("ready.json");
        assert_eq!(NodeReady::read(&path).expect("absent"), None);
        std::fs::write(&path, NODE).expect("written");
        assert_eq!(NodeReady::read(&path).expect("read").expect("there").listeners.mesh, "127.0.0.1:3");
        for minor in ["1.7", "\"1.7\""] {
            std::fs::write(&path, NODE.replace("\"version\":1", &format!("\"version\":{minor}"))).expect("written");
            assert_eq!(NodeReady::read(&path).expect("a later minor version").expect("there").version, VERSION);
        }
        // The error names the version, whatever else has changed in the format.
        for incompatible in [NODE.replace("\"version\":1", "\"version\":2"), "{\"version\":\"2.0\",\"derp\":[]}".to_owned()] {
            std::fs::write(&path, incompatible).expect("written");
            let refused = NodeReady::read(&path).expect_err("another version").to_string();
            assert!(
                refused.contains("ready.json: unsupported format ") && refused.contains("incompatible releases"),
                "{refused}"
            );
        }
    }
}
