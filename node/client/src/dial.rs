//! Opens a stream to a server: resolves its addresses, races IPv4 and IPv6, and connects through any proxy.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derpmap::NodeAddress;
use futures::future::Either;
use futures::{FutureExt, TryFutureExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either as Stream;

use crate::endpoint::Endpoint;
use crate::error::ConnectError;
use crate::proxy::Proxy;
use crate::tls::Trust;
use crate::transport::Socket;

/// The time limit for DNS resolution and the TCP connection to one node, after which the region's next node is tried.
pub const NODE_DIAL_TIMEOUT: Duration = Duration::from_millis(1500);

/// Most addresses of one family that are tried one after the other.
const ADDRESSES_PER_FAMILY_MAX: usize = 4;

/// The proxy and the TLS trust with which servers are reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Route {
    /// The certificates to trust, or `None` for the system's roots.
    pub(crate) trust: Option<Trust>,
    pub(crate) proxy: Option<Arc<Proxy>>,
}

/// A stream to a server's port.
pub(crate) struct Reached {
    pub(crate) socket: Socket,
    /// The server's address, or the proxy's.
    pub(crate) remote_addr: SocketAddr,
    pub(crate) local_addr: SocketAddr,
}

impl Route {
    /// The proxy to use for `endpoint`, if any. Plain endpoints are on loopback, and never use one.
    pub(crate) fn proxy_for(&self, endpoint: &Endpoint) -> Option<&Proxy> {
        self.proxy.as_deref().filter(|proxy| !endpoint.plain && proxy.is_for(&endpoint.host_name, endpoint.port))
    }

    /// Opens a stream to the endpoint's port. A direct connection is limited to [`NODE_DIAL_TIMEOUT`], and one through
    /// a proxy is not.
    pub(crate) async fn reach(&self, endpoint: &Endpoint) -> Result<Reached, ConnectError> {
        let proxy = self.proxy_for(endpoint);
        let (stream, remote_addr) = match proxy {
            Some(proxy) => race(proxy.endpoint()).await?,
            None => dial(endpoint).await?,
        };
        let local_addr = stream.local_addr().map_err(|source| ConnectError::Dial { addr: remote_addr, source })?;
        let socket = match proxy {
            Some(proxy) => proxy.connect(stream, endpoint, self.trust.as_ref()).await?,
            None => Stream::Left(stream),
        };
        Ok(Reached { socket, remote_addr, local_addr })
    }
}

/// Returns whether an address is private, loopback or link-local.
#[must_use]
pub const fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_private() || ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

/// Opens a TCP connection within [`NODE_DIAL_TIMEOUT`]. IPv4 and IPv6 are tried concurrently, each with its own lookup, and the
/// first that connects wins.
async fn dial(endpoint: &Endpoint) -> Result<(TcpStream, SocketAddr), ConnectError> {
    // Boxed, because otherwise every caller's future would contain this large one, and overflow the stack of a debug build.
    timeout(NODE_DIAL_TIMEOUT, Box::pin(race_with_shortcut(endpoint))).await.unwrap_or_else(|_| {
        let node = endpoint.name.clone();
        Err(ConnectError::DialTimeout { node, limit: NODE_DIAL_TIMEOUT })
    })
}

/// Connects to the endpoint, but first tries the address that `CAUSEWAY_CONNECT_TO` maps it to, such as another container.
///
/// If both fail, returns the error of the public address.
async fn race_with_shortcut(endpoint: &Endpoint) -> Result<(TcpStream, SocketAddr), ConnectError> {
    let Some((host, port)) = causeway_dial::shortcut::to(&endpoint.host_name, endpoint.port) else { return race(endpoint).await };
    let direct =
        Endpoint { host_name: host.to_owned(), port, ipv4: NodeAddress::Dns, ipv6: NodeAddress::Dns, ..endpoint.clone() };
    let attempts = [race(&direct).map_err(|_| None).boxed(), race(endpoint).map_err(Some).boxed()];
    let raced = causeway_dial::race(attempts, causeway_dial::HEAD_START).await;
    raced.map_err(|errors| errors.into_iter().flatten().next().expect("the public address has failed"))
}

async fn race(endpoint: &Endpoint) -> Result<(TcpStream, SocketAddr), ConnectError> {
    let v4 = one_after_the_other(endpoint, endpoint.ipv4, SocketAddr::is_ipv4);
    let v6 = one_after_the_other(endpoint, endpoint.ipv6, SocketAddr::is_ipv6);
    // IPv6 gets a head start, unless it needs a DNS lookup while the IPv4 address is fixed.
    let head_start = match (endpoint.ipv4, endpoint.ipv6) {
        (NodeAddress::Disabled, NodeAddress::Disabled) => return Err(ConnectError::NoFamily(endpoint.name.clone())),
        (_, NodeAddress::Disabled) => return v4.await,
        (NodeAddress::Disabled, _) => return v6.await,
        (NodeAddress::Fixed(_), NodeAddress::Dns) => Duration::ZERO,
        _ => causeway_dial::HEAD_START,
    };
    let attempts = [v6.map_err(Either::Left).boxed(), v4.map_err(Either::Right).boxed()];
    causeway_dial::race(attempts, head_start).await.map_err(|mut errors| {
        errors.sort_by_key(|error| matches!(error, Either::Left(_)));
        errors.into_iter().map(Either::into_inner).reduce(more_telling).expect("both families have failed")
    })
}

/// Picks the more informative error. That a name has no address in one family says little.
fn more_telling(v4: ConnectError, v6: ConnectError) -> ConnectError {
    if matches!(v4, ConnectError::Resolve { .. }) { v6 } else { v4 }
}

/// Resolves at least one address of the endpoint, IPv4 first.
#[cfg(feature = "quicpipe")]
pub(crate) async fn resolve(endpoint: &Endpoint) -> Result<Vec<SocketAddr>, ConnectError> {
    let v4 = addresses(endpoint, endpoint.ipv4, SocketAddr::is_ipv4).await;
    match (v4, addresses(endpoint, endpoint.ipv6, SocketAddr::is_ipv6).await) {
        (Ok(v4), v6) => Ok(v4.into_iter().chain(v6.into_iter().flatten()).collect()),
        (Err(_), v6) => v6,
    }
}

/// Resolves at least one address of the given family.
async fn addresses<A>(
    endpoint: &Endpoint,
    address: NodeAddress<A>,
    of_family: fn(&SocketAddr) -> bool,
) -> Result<Vec<SocketAddr>, ConnectError>
where
    A: Into<IpAddr>,
{
    let host = endpoint.host_name.as_str();
    let none = || {
        let source = io::Error::new(io::ErrorKind::NotFound, "no address in an IP family that the node supports");
        ConnectError::Resolve { host: host.to_owned(), source }
    };
    let mut in_dns = Vec::new();
    if matches!(address, NodeAddress::Dns) {
        let found = causeway_dial::resolve(host, endpoint.port).await;
        in_dns.extend(found.map_err(|source| ConnectError::Resolve { host: host.to_owned(), source })?);
    }
    let chosen = choose(address, endpoint.port, &in_dns, of_family);
    if chosen.is_empty() { Err(none()) } else { Ok(chosen) }
}

/// The addresses of one family that a client tries, given the map's entry and the answer of DNS.
pub(crate) fn choose(
    listed: NodeAddress<impl Into<IpAddr>>,
    port: u16,
    in_dns: &[SocketAddr],
    of_family: fn(&SocketAddr) -> bool,
) -> Vec<SocketAddr> {
    match listed {
        NodeAddress::Fixed(ip) => vec![SocketAddr::new(ip.into(), port)],
        NodeAddress::Dns => in_dns.iter().copied().filter(of_family).take(ADDRESSES_PER_FAMILY_MAX).collect(),
        NodeAddress::Disabled => Vec::new(),
    }
}

async fn one_after_the_other<A>(
    endpoint: &Endpoint,
    address: NodeAddress<A>,
    of_family: fn(&SocketAddr) -> bool,
) -> Result<(TcpStream, SocketAddr), ConnectError>
where
    A: Into<IpAddr>,
{
    let mut failed = None;
    for addr in addresses(endpoint, address, of_family).await? {
        if endpoint.plain && !addr.ip().is_loopback() {
            return Err(ConnectError::PlainNotLoopback(addr));
        }
        match TcpStream::connect(addr).await.inspect(crate::dialled::report) {
            Ok(stream) => {
                // Frames are batched here already; Nagle's algorithm would only hold them back.
                stream.set_nodelay(true).map_err(|source| ConnectError::Dial { addr, source })?;
                return Ok((stream, addr));
            }
            Err(source) => failed = Some(ConnectError::Dial { addr, source }),
        }
    }
    Err(failed.expect("at least one address was tried"))
}
