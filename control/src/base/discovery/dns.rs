//! Discovers seeds from A, AAAA and SRV records. Names are resolved again when their TTL expires. While a name cannot be
//! resolved, its last good answer is used.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use causeway_dial::dns::{RData, Record, RecordType, Resolver};
use futures::StreamExt;
use rand::Rng;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::metrics::DiscoveryMetrics;
use super::{Discovery, SEEDS_MAX};
use crate::base::task::spawn;

/// The default mesh port, for names without one.
pub const MESH_PORT: u16 = 7443;
/// Maximum number of names to resolve.
pub const DNS_NAMES_MAX: usize = 16;
/// Maximum number of targets to resolve for one SRV name.
const TARGETS_MAX: usize = 64;
/// Maximum number of concurrent lookups per name.
const LOOKUPS_AT_A_TIME: usize = 8;
const NAME_LEN_MAX: usize = 253;

/// The intervals at which names are resolved again.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// The minimum interval, whatever the TTL.
    pub floor: Duration,
    /// The maximum interval, whatever the TTL.
    pub ceiling: Duration,
    /// The delay after a first failure. It doubles with each further failure.
    pub retry_first: Duration,
    /// The maximum delay after a failure.
    pub retry_max: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            floor: Duration::from_secs(5),
            ceiling: Duration::from_secs(300),
            retry_first: Duration::from_secs(1),
            retry_max: Duration::from_secs(60),
        }
    }
}

impl Pace {
    /// The delay until the next round. `failures` counts the consecutive rounds in which a name could not be resolved.
    fn wait(&self, ttl: Duration, failures: u32) -> Duration {
        let ttl = ttl.clamp(self.floor, self.ceiling);
        let Some(doublings) = failures.checked_sub(1) else { return ttl };
        let retry = self.retry_first.saturating_mul(1u32.checked_shl(doublings).unwrap_or(u32::MAX));
        ttl.min(retry.min(self.retry_max))
    }
}

/// A name to look up: `NAME`, `NAME:PORT` (A and AAAA records), or `_SERVICE._PROTOCOL.NAME` (SRV records).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsName {
    name: String,
    /// `None` if the port comes from SRV records.
    port: Option<u16>,
}

impl FromStr for DnsName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WANTED: &str = "expected NAME, NAME:PORT, or _SERVICE._PROTOCOL.NAME, such as mesh.relay.example";
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) => (name, Some(port.parse().ok().filter(|port| *port > 0).ok_or(WANTED)?)),
            None => (text, None),
        };
        let bare = name.strip_suffix('.').unwrap_or(name);
        let good = |label: &str| {
            (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        };
        if bare.len() > NAME_LEN_MAX || !bare.split('.').all(good) {
            return Err(WANTED);
        }
        if bare.parse::<IpAddr>().is_ok() {
            return Err("an address needs no DNS: put ADDRESS:PORT into discovery.static");
        }
        let service = name.starts_with('_');
        if service && port.is_some() {
            return Err("the SRV records provide the port: leave it out");
        }
        Ok(Self { name: name.to_owned(), port: if service { None } else { Some(port.unwrap_or(MESH_PORT)) } })
    }
}

/// The seeds from the latest DNS answers.
#[derive(Debug)]
pub struct DnsSeeds {
    seeds: watch::Receiver<Option<Arc<[String]>>>,
}

impl DnsSeeds {
    /// Resolves `names` periodically on a task of `tracker`, until cancelled. Queries `servers`, or the system's resolvers if
    /// that is empty.
    #[must_use]
    pub fn start(
        names: Vec<DnsName>,
        servers: Vec<SocketAddr>,
        pace: Pace,
        metrics: DiscoveryMetrics,
        tracker: &tokio_util::task::TaskTracker,
        cancel: CancellationToken,
    ) -> Self {
        let (publish, seeds) = watch::channel(None);
        let names = names.into_iter().take(DNS_NAMES_MAX).map(|name| Watched { name, last: BTreeSet::new(), failing: false });
        let watch = Watch { names: names.collect(), servers, pace, metrics, failures: 0 };
        spawn(tracker, async move {
            cancel.run_until_cancelled(watch.run(publish)).await;
        });
        Self { seeds }
    }

    /// Waits until every name has been queried once, successfully or not.
    pub(crate) async fn asked_once(&mut self) {
        // An error means that the task was cancelled, so the answer is no longer needed.
        drop(self.seeds.wait_for(Option::is_some).await);
    }

    /// Waits until the seeds change.
    pub async fn changed(&mut self) {
        drop(self.seeds.changed().await);
    }
}

impl Discovery for DnsSeeds {
    fn seeds(&mut self) -> Vec<String> {
        self.seeds.borrow_and_update().as_deref().unwrap_or_default().to_vec()
    }
}

/// A name and its last good answer.
struct Watched {
    name: DnsName,
    last: BTreeSet<SocketAddr>,
    failing: bool,
}

struct Watch {
    names: Vec<Watched>,
    servers: Vec<SocketAddr>,
    pace: Pace,
    metrics: DiscoveryMetrics,
    /// Rounds in a row in which a name could not be resolved.
    failures: u32,
}

impl Watch {
    async fn run(mut self, publish: watch::Sender<Option<Arc<[String]>>>) {
        loop {
            let ttl = self.round().await;
            let addresses: BTreeSet<SocketAddr> = self.names.iter().flat_map(|watched| &watched.last).copied().collect();
            self.metrics.dns_addresses(addresses.len());
            let seeds: Arc<[String]> = addresses.iter().take(SEEDS_MAX).map(ToString::to_string).collect();
            publish.send_if_modified(|current| {
                let changed = current.as_ref() != Some(&seeds);
                if changed {
                    tracing::info!(seeds = seeds.len(), "the seeds from DNS have changed");
                    *current = Some(seeds);
                }
                changed
            });
            // Add jitter, so that nodes that started together do not keep querying at the same time.
            let spread = rand::rng().random_range(0.9..1.1);
            tokio::time::sleep(self.pace.wait(ttl, self.failures).mul_f64(spread)).await;
        }
    }

    /// Resolves every name once. Returns the shortest TTL among the answers.
    async fn round(&mut self) -> Duration {
        // Recreated each round, to pick up changes of the system configuration.
        let resolver = if self.servers.is_empty() { Resolver::system() } else { Resolver::of_servers(&self.servers) };
        let answers = self.names.iter().map(|watched| look_up(&resolver, &watched.name));
        let answers = futures::future::join_all(answers).await;
        let (mut ttl, mut failed) = (self.pace.ceiling, false);
        for (watched, answer) in self.names.iter_mut().zip(answers) {
            match answer {
                Ok(answer) => {
                    self.metrics.dns_lookup("ok");
                    ttl = ttl.min(answer.ttl);
                    watched.answered(answer.addresses);
                }
                Err(failure) => {
                    self.metrics.dns_lookup(failure.label());
                    failed = true;
                    watched.failed(&failure);
                }
            }
        }
        self.failures = if failed { self.failures.saturating_add(1) } else { 0 };
        ttl
    }
}

impl Watched {
    fn answered(&mut self, addresses: BTreeSet<SocketAddr>) {
        if std::mem::take(&mut self.failing) {
            tracing::info!(name = self.name.name, "a DNS name resolves again");
        }
        self.last = addresses;
    }

    fn failed(&mut self, failure: &Failure) {
        if !std::mem::replace(&mut self.failing, true) {
            tracing::warn!(
                name = self.name.name, %failure, kept = self.last.len(), "failed to resolve a DNS name; keeping its last answer"
            );
        }
    }
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("there are no such records")]
    Empty,
    #[error("{0}")]
    Failed(String),
}

impl Failure {
    const fn label(&self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Failed(_) => "failed",
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::NotFound { Self::Empty } else { Self::Failed(error.to_string()) }
    }
}

struct Answer<T> {
    addresses: BTreeSet<T>,
    ttl: Duration,
}

async fn look_up(resolver: &Resolver, name: &DnsName) -> Result<Answer<SocketAddr>, Failure> {
    match name.port {
        Some(port) => {
            let Answer { addresses, ttl } = addresses_of(resolver, &name.name).await?;
            Ok(Answer { addresses: addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect(), ttl })
        }
        None => service(resolver, &name.name).await,
    }
}

/// The resolvable targets of an SRV name. Priority and weight are ignored, because a node contacts all seeds.
async fn service(resolver: &Resolver, name: &str) -> Result<Answer<SocketAddr>, Failure> {
    let records = resolver.records(name, RecordType::SRV).await?;
    let targets: BTreeSet<(String, u16)> = records
        .iter()
        .filter_map(|record| match &record.data {
            // A service that is "decidedly not available" has the root as its target (RFC 2782).
            RData::SRV(srv) if !srv.target.is_root() && srv.port > 0 => Some((srv.target.to_utf8(), srv.port)),
            _ => None,
        })
        .take(TARGETS_MAX)
        .collect();
    let resolved = futures::stream::iter(targets)
        .map(async |(target, port)| (port, addresses_of(resolver, &target).await))
        .buffer_unordered(LOOKUPS_AT_A_TIME)
        .collect::<Vec<_>>()
        .await;
    let mut all = Answer { addresses: BTreeSet::new(), ttl: ttl_of(&records) };
    let mut failure = Failure::Empty;
    for (port, answer) in resolved {
        match answer {
            Ok(answer) => {
                all.addresses.extend(answer.addresses.into_iter().map(|ip| SocketAddr::new(ip, port)));
                all.ttl = all.ttl.min(answer.ttl);
            }
            Err(reason) => failure = reason,
        }
    }
    if all.addresses.is_empty() { Err(failure) } else { Ok(all) }
}

/// Resolves the IPv4 and IPv6 addresses of a host. Succeeds if either lookup returns an address.
async fn addresses_of(resolver: &Resolver, host: &str) -> Result<Answer<IpAddr>, Failure> {
    let records = resolver.address_records(host).await?;
    Ok(Answer { addresses: records.iter().filter_map(|record| record.data.ip_addr()).collect(), ttl: ttl_of(&records) })
}

/// The shortest TTL on the way to the answer, aliases included.
fn ttl_of(records: &[Record]) -> Duration {
    records.iter().map(|record| Duration::from_secs(record.ttl.into())).min().unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests;
