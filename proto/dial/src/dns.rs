//! The resolver behind every dial.
//!
//! musl's, which the static programs would otherwise use, fails if either of the A and AAAA queries does, and takes the answer of
//! whichever server is fastest. This one reads the hosts file, then tries the search domains and the servers in order, and asks for
//! each family independently (RFC 8305, section 3). It has no cache, so a changed configuration applies at once.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::Name;
pub use hickory_resolver::proto::rr::{RData, Record, RecordType};
use hickory_resolver::{Hosts, TokioResolver, system_conf};
use tokio::time::{sleep, timeout};

/// The time limit for a lookup. It is below those of the callers, so that their error names DNS.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a server may be silent before the next one is asked too.
const SERVER_HEAD_START: Duration = Duration::from_secs(1);

/// How long to wait for the second address family once the first has addresses.
const SECOND_FAMILY_DELAY: Duration = Duration::from_millis(500);

/// Name servers and search domains.
#[derive(Clone, Debug)]
pub struct Resolver {
    servers: Vec<NameServerConfig>,
    search: Vec<Name>,
    ndots: usize,
    uses_hosts_file: bool,
}

impl Resolver {
    /// Reads the system's configuration. Without one, it asks this machine, as the C library does.
    #[must_use]
    pub fn system() -> Self {
        let local = |_| Self { uses_hosts_file: true, ..Self::of_servers(&[(Ipv4Addr::LOCALHOST, 53).into()]) };
        system_conf::read_system_conf().map_or_else(local, Self::of_configuration)
    }

    /// Parses the text of a `resolv.conf`.
    ///
    /// # Errors
    /// It names no server, or an invalid search domain.
    #[cfg(target_os = "linux")]
    pub fn parse(text: &[u8]) -> io::Result<Self> {
        system_conf::parse_resolv_conf(text).map(Self::of_configuration).map_err(io::Error::other)
    }

    /// Asks only `servers`.
    #[must_use]
    pub fn of_servers(servers: &[SocketAddr]) -> Self {
        let server = |address: &SocketAddr| {
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            server.connections.iter_mut().for_each(|connection| connection.port = address.port());
            server
        };
        Self { servers: servers.iter().map(server).collect(), search: Vec::new(), ndots: 1, uses_hosts_file: false }
    }

    fn of_configuration((config, options): (ResolverConfig, ResolverOpts)) -> Self {
        let search = if config.search.is_empty() { Vec::from_iter(config.domain) } else { config.search };
        Self { servers: config.name_servers, search, ndots: options.ndots, uses_hosts_file: true }
    }

    /// Ignores the hosts file.
    #[must_use]
    pub fn without_hosts_file(self) -> Self {
        Self { uses_hosts_file: false, ..self }
    }

    /// The addresses of `name`, IPv6 first.
    ///
    /// # Errors
    /// As [`Self::records`].
    pub async fn addresses(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        Ok(self.address_records(name).await?.iter().filter_map(|record| record.data.ip_addr()).collect())
    }

    /// The AAAA and A records of `name`, and the aliases that lead to them. One family is enough.
    ///
    /// # Errors
    /// As [`Self::records`].
    pub async fn address_records(&self, name: &str) -> io::Result<Vec<Record>> {
        if self.uses_hosts_file {
            let host = parse_name(name)?;
            let listed = tokio::task::spawn_blocking(move || in_hosts_file(&host)).await?;
            if !listed.is_empty() {
                return Ok(listed);
            }
        }
        self.search(name, |name| self.ask_both_families(name)).await
    }

    /// The records of one type, and the aliases that lead to them.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the servers say that there are none, and another kind if they fail. The message names DNS.
    pub async fn records(&self, name: &str, kind: RecordType) -> io::Result<Vec<Record>> {
        self.search(name, |name| self.ask_in_order(name, kind)).await
    }

    /// Returns the records of the first candidate that has any.
    async fn search<F: Future<Output = Answer>>(&self, name: &str, ask: impl Fn(Name) -> F) -> io::Result<Vec<Record>> {
        let (candidates, mut failure) = (self.candidates(parse_name(name)?), None);
        let searched = timeout(LOOKUP_TIMEOUT, async {
            for candidate in candidates {
                match ask(candidate).await {
                    Ok(records) if records.is_empty() => {}
                    Ok(records) => return Some(records),
                    Err(error) => failure = Some(error),
                }
            }
            None
        });
        let cause = match (searched.await, failure) {
            (Ok(Some(records)), _) => return Ok(records),
            (Ok(None), None) => return Err(io::Error::new(io::ErrorKind::NotFound, format!("DNS has no record for {name}"))),
            (_, Some(error)) => error.to_string(),
            (Err(_), None) => NetError::Timeout.to_string(),
        };
        let servers = Vec::from_iter(self.servers.iter().map(|server| server.ip.to_string())).join(", ");
        Err(io::Error::other(format!("the DNS lookup of {name} at {servers} failed: {cause}")))
    }

    /// The absolute names to try, in the order of resolv.conf(5).
    fn candidates(&self, mut name: Name) -> Vec<Name> {
        let domains = if name.is_fqdn() || name.is_localhost() { &[] } else { self.search.as_slice() };
        let mut candidates = Vec::from_iter(domains.iter().filter_map(|domain| name.clone().append_domain(domain).ok()));
        name.set_fqdn(true);
        candidates.insert(if usize::from(name.num_labels()) > self.ndots { 0 } else { candidates.len() }, name);
        candidates
    }

    async fn ask_both_families(&self, name: Name) -> Answer {
        let asked = (pin!(self.ask_in_order(name.clone(), RecordType::AAAA)), pin!(self.ask_in_order(name, RecordType::A)));
        let (Either::Left((first, other)) | Either::Right((first, other))) = select(asked.0, asked.1).await;
        let mut records = match first {
            Ok(mut records) if !records.is_empty() => {
                records.extend(timeout(SECOND_FAMILY_DELAY, other).await.into_iter().flatten().flatten());
                records
            }
            Ok(_) => other.await?,
            Err(error) => other.await.ok().filter(|records| !records.is_empty()).ok_or(error)?,
        };
        records.sort_by_key(|record| record.record_type() != RecordType::AAAA);
        Ok(records)
    }

    async fn ask_in_order(&self, name: Name, kind: RecordType) -> Answer {
        let attempts =
            Vec::from_iter(self.servers.iter().enumerate().map(|(index, server)| ask(server, index == 0, name.clone(), kind)));
        let raced = crate::race(attempts, SERVER_HEAD_START).await;
        raced.map_err(|errors| errors.into_iter().next().unwrap_or(NetError::NoConnections))
    }
}

/// Empty if a server says that there are no such records.
type Answer = Result<Vec<Record>, NetError>;

async fn ask(server: &NameServerConfig, is_first: bool, name: Name, kind: RecordType) -> Answer {
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![server.clone()]);
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let options = builder.options_mut();
    (options.use_hosts_file, options.cache_size) = (ResolveHosts::Never, 0);
    match builder.build()?.lookup(name, kind).await {
        Ok(found) => Ok(found.answers().to_vec()),
        Err(error) if error.is_no_records_found() => {
            if !is_first {
                // An earlier server that is only slow may know a private name.
                sleep(SERVER_HEAD_START).await;
            }
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

fn parse_name(name: &str) -> io::Result<Name> {
    let parsed = Name::from_str_relaxed(name).ok().filter(|parsed| parsed.num_labels() > 0);
    parsed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a valid DNS name")))
}

fn in_hosts_file(name: &Name) -> Vec<Record> {
    let hosts = Hosts::from_system().unwrap_or_default();
    let listed = [RecordType::AAAA, RecordType::A].map(|kind| hosts.lookup_static_host(&Query::query(name.clone(), kind)));
    listed.iter().flatten().flat_map(|found| found.answers()).cloned().collect()
}

#[cfg(test)]
mod tests;
