//! The configuration of an embedded node, as a value.

use std::fmt::{self, Display};
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use causeway_proto::key::NodePrivate;
use tempfile::TempDir;

use crate::app::host::DerpListener;
use crate::app::settings::{self as validated, FileConfig, Source};
use crate::base::config::{load, parse};
use crate::server::certificates::config::TlsSection;

/// What [`Config::standalone`] changes from the defaults of `causewayd`.
const STANDALONE: &str = r#"
name = "embedded"
standalone = true
region = { id = 900, code = "embedded" }
stun.listen = ""
metrics.listen = ""
prober.enabled = false
"#;

/// The configuration for [`Node::start_with`](super::Node::start_with), which validates it.
///
/// It has the keys of `causewayd`'s configuration file. Unless it is [read from one](Self::from_file), two are optional:
///
/// - Without `data_dir`, a standalone node keeps its state in a temporary directory, which it removes when it stops.
/// - Without `[tls]`, the node generates a self-signed certificate.
#[derive(Clone)]
pub struct Config {
    base: Base,
    overrides: Vec<String>,
    derp_listener: DerpListener,
    server_key: Option<NodePrivate>,
}

#[derive(Clone)]
enum Base {
    File(PathBuf),
    Toml(String),
}

/// Omits the values, which may include credentials.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("derp_listener", &self.derp_listener).finish_non_exhaustive()
    }
}

/// A valid configuration.
pub(super) struct Loaded {
    pub(super) config: validated::Config,
    pub(super) source: Source,
    /// Must outlive the node.
    pub(super) temporary_dir: Option<TempDir>,
}

impl Config {
    /// A single node that clients reach at `host_name`, a DNS name or IP address.
    ///
    /// It is named `embedded`, and is in region 900. STUN, the metrics listener and the prober are off. It starts only once you
    /// [set](Self::set) who may use it: the sources of `[admission]`, or `admission.open` to admit everybody.
    #[must_use]
    pub fn standalone(host_name: &str) -> Self {
        Self::from_toml(STANDALONE).set("advertise.host_name", host_name)
    }

    /// Takes the contents of a configuration file.
    #[must_use]
    pub fn from_toml(text: impl Into<String>) -> Self {
        Self::new(Base::Toml(text.into()))
    }

    /// Reads a configuration file when the node starts, and again on `causeway node reload`.
    #[must_use]
    pub fn from_file(path: impl Into<PathBuf>) -> Self {
        Self::new(Base::File(path.into()))
    }

    const fn new(base: Base) -> Self {
        Self { base, overrides: Vec::new(), derp_listener: DerpListener::Node, server_key: None }
    }

    /// Sets a key such as `limits.connections`, as `causewayd --set` does. The last value of a key applies.
    #[must_use]
    pub fn set(self, key: &str, value: impl Display) -> Self {
        self.with_override(format!("{key}={value}"))
    }

    pub(super) fn with_override(mut self, assignment: String) -> Self {
        self.overrides.push(assignment);
        self
    }

    /// Replaces the node's DERP listener with the program's own HTTP server, which listens on `address` and passes requests to a
    /// [`DerpHandler`](super::DerpHandler).
    ///
    /// The node reports and advertises `address` as its `derp.listen`, but does not bind it. The program terminates TLS, so the
    /// node neither needs `[tls]` nor publishes a certificate pin. The other endpoints of the DERP port, such as `/derpmap` and
    /// the tunnel protocols, are not served.
    #[must_use]
    pub fn external_listener(mut self, address: SocketAddr) -> Self {
        self.derp_listener = DerpListener::Host;
        self.set("derp.listen", address)
    }

    /// Sets the DERP server key, instead of `derp.server_key_file`. By default each start generates a new key, which is safer
    /// because a captured login cannot be replayed after a restart.
    #[must_use]
    pub fn server_key(mut self, key: NodePrivate) -> Self {
        self.server_key = Some(key);
        self
    }

    pub(super) const fn derp_listener(&self) -> DerpListener {
        self.derp_listener
    }

    pub(super) fn load(self) -> anyhow::Result<Loaded> {
        let (path, mut file): (_, FileConfig) = match &self.base {
            Base::File(path) => (path.clone(), load(path, &self.overrides)?),
            Base::Toml(text) => (PathBuf::new(), parse(Path::new(""), text, &self.overrides)?),
        };
        let is_value = matches!(self.base, Base::Toml(_));
        let mut sets = self.overrides;
        if (is_value || self.derp_listener == DerpListener::Host) && file.tls == TlsSection::default() {
            file.tls.self_signed = true;
            sets.push("tls.self_signed=true".to_owned());
        }
        // Only a standalone node gets a temporary directory. A member of a larger fleet must keep its identity and Raft log
        // across restarts.
        let temporary_dir = (is_value && file.standalone && file.data_dir.is_empty()).then(temporary_dir).transpose()?;
        if let Some(dir) = &temporary_dir {
            dir.path()
                .to_str()
                .context("the temporary directory's path is not UTF-8: set data_dir")?
                .clone_into(&mut file.data_dir);
        }
        let mut config = validated::Config::validate(&path, &file)?;
        if file.standalone {
            config.check_choices(&path, &file)?;
        }
        config.derp.server_key = self.server_key.or(config.derp.server_key);
        Ok(Loaded { config, source: Source { path, sets, file }, temporary_dir })
    }
}

fn temporary_dir() -> anyhow::Result<TempDir> {
    let dir = tempfile::Builder::new().prefix("causeway-").permissions(Permissions::from_mode(0o700)).tempdir();
    dir.context("failed to create a temporary data directory: set data_dir")
}
