//! Chooses the metrics port. Headscale and Prometheus have the same default port as the node, and exit if the node binds it
//! first.

use std::net::SocketAddr;
use std::path::Path;

use causeway_proto::headscale;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use super::settings::{Config, Source, listeners_conflict};
use crate::base::telemetry::config::METRICS_LISTEN;
use crate::server::listener::tcp::{BindError, Listener};

const FALLBACK_PORT: u16 = 19090;
/// The file in the data directory that records a fallback port.
const FILE: &str = "metrics-port.json";
const VERSION: u32 = 1;
/// Paths that show that Headscale is installed. The service's sandbox hides other processes, but not these paths.
const HEADSCALE_PATHS: [&str; 4] = ["/etc/headscale", "/var/lib/headscale", "/usr/bin/headscale", "/usr/local/bin/headscale"];

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    port: u16,
}

/// Binds `wanted`. Only the default address falls back to another port.
pub(super) fn bind(wanted: SocketAddr, data_dir: &Path, source: &Source) -> Result<Listener, BindError> {
    let at = |port| SocketAddr::new(wanted.ip(), port);
    let bind = |port| Listener::bind("metrics.listen", at(port));
    if wanted != METRICS_LISTEN {
        return Listener::bind("metrics.listen", wanted);
    }
    let headscale = headscale::CONFIG_FILES.iter().find_map(|file| headscale::Listeners::parse(&input::read_string(file).ok()?));
    let is_headscales =
        |port| headscale.iter().flat_map(|listeners| &listeners.tcp).any(|other| listeners_conflict(at(port), *other));
    let (is_explicit, previous) = (source.explicit_listeners().contains("metrics"), stored_port(data_dir));
    let reason = if is_headscales(wanted.port()) {
        "Headscale is configured to use it"
    } else if !is_explicit && headscale.is_none() && HEADSCALE_PATHS.iter().any(|path| Path::new(path).exists()) {
        "Headscale is installed, and its configuration is not readable"
    } else if !is_explicit && previous.is_some() {
        "another program needed it at an earlier start"
    } else {
        match bind(wanted.port()) {
            Err(error) if error.is_taken() => "it is in use",
            bound => return bound,
        }
    };
    let mut ports = previous.into_iter().chain([FALLBACK_PORT]).filter(|port| !is_headscales(*port));
    let listener = ports.find_map(|port| bind(port).ok()).map_or_else(|| bind(0), Ok)?;
    tracing::warn!(%wanted, instead = %listener.local_addr(), reason, "the default metrics port is in use, so another port was chosen; set metrics.listen to select one");
    Ok(listener)
}

/// Stores a fallback port for later starts. A failure is not fatal, because a node must start on a full disk.
pub(super) fn remember(config: &Config, bound: SocketAddr) {
    let (data_dir, port) = (&config.node.data_dir, bound.port());
    if config.metrics.listen != Some(METRICS_LISTEN) || bound == METRICS_LISTEN || stored_port(data_dir) == Some(port) {
        return;
    }
    let text = serde_json::json!(Stored { version: VERSION, port }).to_string();
    if let Err(error) = atomic_file::replace(&data_dir.join(FILE), text.as_bytes(), Mode::Masked(0o600)) {
        tracing::warn!(%error, "failed to store the metrics port, so the next start may take the default; set metrics.listen");
    }
}

fn stored_port(data_dir: &Path) -> Option<u16> {
    let stored: Stored = serde_json::from_str(&input::read_string(data_dir.join(FILE)).ok()?).ok()?;
    (stored.version == VERSION).then_some(stored.port)
}
