//! Peer discovery: the seed addresses through which a node finds the fleet, and the set of known nodes that the rest of the
//! control plane subscribes to.

mod dns;
mod file;
mod metrics;
mod node_set;
mod static_list;

pub use dns::{DNS_NAMES_MAX, DnsName, DnsSeeds, MESH_PORT, Pace};
pub use file::SeedFile;
pub use metrics::DiscoveryMetrics;
pub use node_set::{NodeEntry, NodeSet};
pub use static_list::StaticList;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Maximum number of seeds taken from one source.
pub const SEEDS_MAX: usize = 1024;

/// The configured sources of seeds: mesh addresses at which a node looks for peers until it has the fleet's node records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seeds {
    /// Fixed mesh addresses, as HOST:PORT.
    pub static_list: Vec<String>,
    /// A file with a JSON list of HOST:PORT, read again when it changes.
    pub file: Option<PathBuf>,
    /// DNS names that resolve to mesh addresses.
    pub dns: Vec<DnsName>,
    /// The DNS servers to query for the names in `dns`. If empty, the system's resolvers are used.
    pub dns_servers: Vec<SocketAddr>,
}

/// Where mesh addresses of possible peers come from.
pub trait Discovery: Send {
    /// The HOST:PORT of possible peers, as of now; at most [`SEEDS_MAX`].
    fn seeds(&mut self) -> Vec<String>;
}

/// How long a starting node waits for the first DNS answers before it continues without them.
const FIRST_ANSWER: Duration = Duration::from_secs(2);

/// Creates the configured seed sources. Waits up to `FIRST_ANSWER` for the first DNS answers.
pub async fn sources(
    seeds: &Seeds,
    metrics: &DiscoveryMetrics,
    tracker: &TaskTracker,
    cancel: &CancellationToken,
) -> Vec<Box<dyn Discovery>> {
    let mut sources: Vec<Box<dyn Discovery>> = vec![Box::new(StaticList::new(seeds.static_list.clone()))];
    if let Some(path) = &seeds.file {
        sources.push(Box::new(SeedFile::new(path.clone())));
    }
    if !seeds.dns.is_empty() {
        let (names, servers) = (seeds.dns.clone(), seeds.dns_servers.clone());
        let mut dns = DnsSeeds::start(names, servers, Pace::default(), metrics.clone(), tracker, cancel.clone());
        // A timeout is harmless: later discovery rounds use the answers that arrive after it.
        drop(tokio::time::timeout(FIRST_ANSWER, dns.asked_once()).await);
        sources.push(Box::new(dns));
    }
    sources
}

/// Whether `text` has the form HOST:PORT, with a port other than 0.
fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    !host.is_empty() && host.len() <= 255 && port.parse::<u16>().is_ok_and(|port| port > 0)
}
