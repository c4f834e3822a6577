//! Bootstrap DNS: resolves a few names in advance, and serves their addresses to clients whose DNS does not work (`http.md`
//! section 3).

pub(crate) mod config;

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use causeway_dial::dns::{RData, RecordType, Resolver};
use causeway_proto::checks::Code;
use causeway_secret_file::input;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::routes::is_loopback;
use crate::base::lifecycle::file_stamp::FileStamp;
use crate::base::lifecycle::job::Job;
use crate::server::listener::metrics::BootstrapDnsMetrics;

/// The interval between refreshes.
const REFRESH_PERIOD: Duration = Duration::from_secs(600);

/// The time limit for a refresh. Names that are unresolved by then keep their previous addresses.
const REFRESH_DEADLINE: Duration = Duration::from_secs(60);

/// The most queried names that are tracked for the metric before the set is cleared, and the longest such name.
const QUERIED_MAX: usize = 500;
const QUERIED_LEN_MAX: usize = 255;

/// The most addresses kept for one name.
const ADDRESSES_MAX: usize = 64;

/// A DNS resolver.
pub(crate) trait Resolve: Send + Sync {
    /// All addresses of a name, of both families.
    fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<IpAddr>, String>>;

    /// The TXT records of a name.
    fn texts<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<String>, String>>;

    /// Waits until the set of DNS servers changes.
    fn changed(&self) -> BoxFuture<'_, ()>;
}

/// The system's resolver configuration.
const SYSTEM_CONFIGURATION: &str = "/etc/resolv.conf";

/// How often that file is checked for changes.
const POLL_PERIOD: Duration = Duration::from_secs(5);

/// Queries the configured DNS servers, or the system's.
#[derive(Debug)]
pub(crate) struct SystemResolver {
    servers: Vec<SocketAddr>,
    system: PathBuf,
}

impl SystemResolver {
    /// A resolver that queries `servers` or, if that is empty, the system's current servers.
    #[must_use]
    pub(crate) fn new(servers: &[SocketAddr]) -> Self {
        Self { servers: servers.to_vec(), system: SYSTEM_CONFIGURATION.into() }
    }

    /// Builds a resolver for each lookup, so that changes to the system configuration apply.
    fn resolver(&self) -> Result<Resolver, String> {
        if !self.servers.is_empty() {
            return Ok(Resolver::of_servers(&self.servers));
        }
        let parsed = input::read(&self.system, input::SMALL).and_then(|text| Resolver::parse(&text));
        parsed.map_err(|error| format!("{}: {error}", self.system.display()))
    }
}

impl Resolve for SystemResolver {
    fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<IpAddr>, String>> {
        Box::pin(async move { self.resolver()?.addresses(name).await.map_err(|error| error.to_string()) })
    }

    fn texts<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<String>, String>> {
        Box::pin(async move {
            let found = self.resolver()?.records(name, RecordType::TXT).await.map_err(|error| error.to_string())?;
            let text = |data: &RData| match data {
                RData::TXT(txt) => Some(String::from_utf8_lossy(&txt.txt_data.concat()).into_owned()),
                _ => None,
            };
            Ok(found.iter().filter_map(|record| text(&record.data)).collect())
        })
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        if !self.servers.is_empty() {
            return Box::pin(std::future::pending());
        }
        let known = FileStamp::of(&self.system);
        Box::pin(async move {
            while FileStamp::of(&self.system) == known {
                tokio::time::sleep(POLL_PERIOD).await;
            }
        })
    }
}

/// A name and its addresses.
type Addresses = BTreeMap<String, Vec<IpAddr>>;

/// A name that is returned only to clients that request it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Unpublished {
    addresses: Vec<IpAddr>,
    percent: u8,
}

/// The results of the last refresh.
#[derive(Debug)]
struct Answers {
    published: Addresses,
    /// The published names, encoded as the response body.
    document: Bytes,
    unpublished: BTreeMap<String, Unpublished>,
}

/// The state behind `/bootstrap-dns`.
#[derive(Debug)]
pub(crate) struct BootstrapDns {
    answers: ArcSwap<Answers>,
    queried: Mutex<HashSet<String>>,
    metrics: BootstrapDnsMetrics,
    pub(crate) refreshing: Job,
}

impl BootstrapDns {
    /// Creates an instance with no names resolved yet.
    #[must_use]
    pub(crate) fn new(metrics: BootstrapDnsMetrics) -> Arc<Self> {
        let answers = Answers { published: Addresses::new(), document: Bytes::new(), unpublished: BTreeMap::new() };
        let refreshing =
            Job::remote(Code::JobFailing, "resolve the names in [bootstrap_dns], and keeps their previous addresses");
        Arc::new(Self { answers: ArcSwap::from_pointee(answers), queried: Mutex::default(), metrics, refreshing })
    }

    /// The JSON response to `query`: only that name if it is unpublished and rolled out to this client, and otherwise all
    /// published names. Empty if there are none.
    #[must_use]
    pub(crate) fn answer(&self, query: Option<&str>, client: IpAddr) -> Bytes {
        self.metrics.requests.inc();
        let answers = self.answers.load();
        if let Some(query) = query {
            self.note(query);
            if let Some(only) = self.unpublished(&answers, query, client) {
                return only;
            }
            // A name that is in neither list counts as a miss among the unpublished names.
            match answers.published.get(query) {
                Some(addresses) if addresses.is_empty() => self.metrics.published_misses.inc(),
                Some(_) => self.metrics.published_hits.inc(),
                None => self.metrics.unpublished_misses.inc(),
            };
        }
        answers.document.clone()
    }

    fn unpublished(&self, answers: &Answers, query: &str, client: IpAddr) -> Option<Bytes> {
        let found = answers.unpublished.get(query).filter(|found| !found.addresses.is_empty())?;
        self.metrics.unpublished_hits.inc();
        if !is_rolled_out(client, found.percent) {
            self.metrics.unpublished_percent_misses.inc();
            return None;
        }
        Some(document(&BTreeMap::from([(query, &found.addresses)])))
    }

    fn note(&self, query: &str) {
        if query.len() > QUERIED_LEN_MAX {
            return;
        }
        let mut queried = self.queried.lock();
        queried.insert(query.to_owned());
        if queried.len() > QUERIED_MAX {
            queried.clear();
        }
        self.metrics.queried_domains.set(i64::try_from(queried.len()).unwrap_or(i64::MAX));
    }

    /// Refreshes the addresses at once, every ten minutes and whenever the DNS servers change, until cancelled.
    pub(crate) async fn keep_fresh(
        self: Arc<Self>,
        names: config::BootstrapDns,
        resolver: impl Resolve,
        cancel: CancellationToken,
    ) {
        let work = async {
            loop {
                // Subscribe first, so that a change during the refresh is noticed.
                let changed = resolver.changed();
                self.refresh(&names, &resolver).await;
                drop(timeout(REFRESH_PERIOD, changed).await);
            }
        };
        cancel.run_until_cancelled(work).await;
    }

    /// Resolves all names once. Unlike in derper, a name that fails keeps its previous addresses.
    async fn refresh(&self, names: &config::BootstrapDns, resolver: &impl Resolve) {
        let last = self.answers.load_full();
        let (mut published, mut unpublished) = (last.published.clone(), last.unpublished.clone());
        let failures = self.metrics.failures.get();
        let round = async {
            for name in &names.names {
                if let Some(addresses) = self.resolve(name, resolver).await {
                    published.insert(name.clone(), addresses);
                }
            }
            for entry in &names.unpublished {
                let Some(addresses) = self.resolve(&entry.name, resolver).await else { continue };
                let percent = match &entry.percent_name {
                    None => 100,
                    Some(name) => percent(&self.counted(name, resolver.texts(name).await).unwrap_or_default()),
                };
                unpublished.insert(entry.name.clone(), Unpublished { addresses, percent });
            }
        };
        if timeout(REFRESH_DEADLINE, round).await.is_err() {
            self.metrics.failures.inc();
            tracing::warn!("bootstrap DNS refresh timed out; unresolved names keep their previous addresses");
        }
        // The health finding does not list the failed names, because some of them may be unpublished.
        self.refreshing.record(&if self.metrics.failures.get() == failures { Ok(()) } else { Err("see the node's log") });
        let document = if published.is_empty() { Bytes::new() } else { document(&published) };
        self.answers.store(Arc::new(Answers { published, document, unpublished }));
    }

    async fn resolve(&self, name: &str, resolver: &impl Resolve) -> Option<Vec<IpAddr>> {
        let mut addresses = self.counted(name, resolver.addresses(name).await)?;
        addresses.truncate(ADDRESSES_MAX);
        // Clients try the addresses in order, so shuffle them to vary the first address and its family.
        addresses.shuffle(&mut rand::rng());
        Some(addresses)
    }

    fn counted<T>(&self, name: &str, answer: Result<T, String>) -> Option<T> {
        answer
            .inspect_err(|error| {
                self.metrics.failures.inc();
                tracing::warn!(name, error, "failed to resolve a bootstrap DNS name");
            })
            .ok()
    }
}

/// The rollout percentage in TXT records: the last valid value from 0 to 100, or 0 if there is none.
fn percent(texts: &[String]) -> u8 {
    texts.iter().filter_map(|text| text.parse().ok().filter(|percent| *percent <= 100)).next_back().unwrap_or(0)
}

/// Whether `client` is within the rollout. The result is stable for an address, but random for loopback, to allow testing.
fn is_rolled_out(client: IpAddr, percent: u8) -> bool {
    let share = u16::from(percent);
    if share == 0 || share == 100 {
        return share == 100;
    }
    if is_loopback(client) {
        return rand::random();
    }
    let octets = match client {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    };
    let digest = Sha256::digest(octets);
    u16::from_be_bytes([digest[0], digest[1]]) % 100 < share
}

/// JSON, indented by tabs as derper writes it.
fn document(addresses: &impl Serialize) -> Bytes {
    let mut json = Vec::new();
    let format = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    let written = addresses.serialize(&mut serde_json::Serializer::with_formatter(&mut json, format));
    debug_assert!(written.is_ok(), "names and addresses are JSON");
    Bytes::from(json)
}

#[cfg(test)]
mod tests;
