//! Connections to the hosts of an address: plain TCP or WebSocket on the DERP port, directly or through a proxy.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_proto::tunnel::{CONDITION_HEADER, RELAY_DIGEST_HEADER, RESUMABLE_QUERY, TX3_PATH};
use causeway_proto::tx3::status::Condition;
use causeway_proto::tx3::{CertDigest, Place, Stack};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::error::ConnectError;
use super::options::{Framing, Options};
use super::relays::Relays;
use crate::dial::Route;
use crate::endpoint::Endpoint;
use crate::tls::Trust;
use crate::transport::{Socket, secure};
use crate::websocket::WebSocket;

/// How long one IP address of a name may take before the next one is tried.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one host may take before the next one is tried as well.
const HEAD_START: Duration = Duration::from_secs(2);

/// The most IP addresses of a name that are tried.
const ADDRESSES_MAX: usize = 8;

/// The size of socket reads. rustls alone would read 4 KiB at a time.
const READ_LEN: usize = 64 * 1024;

/// TCP keepalive settings: the interval, and the number of unanswered probes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keepalive(Duration, u32);

impl Keepalive {
    /// The settings for a control stream, which must notice a dead relay soon. The original tx3 tools use the same values.
    pub(super) const CONTROL: Self = Self(Duration::from_secs(7), 3);
    /// The settings for a data stream, which let an idle stream survive an outage of ten minutes.
    pub(super) const DATA: Self = Self(Duration::from_secs(30), 20);

    pub(super) fn apply(self, socket: &TcpStream) -> io::Result<()> {
        let Self(interval, probes) = self;
        let (options, timers) = (SockRef::from(socket), TcpKeepalive::new().with_time(interval).with_interval(interval));
        // Windows before version 1703, and Wine 8, have a fixed number of probes.
        options.set_tcp_keepalive(&timers.clone().with_retries(probes)).or_else(|_| options.set_tcp_keepalive(&timers))?;
        socket.set_nodelay(true)
    }
}

/// The byte stream below the TLS of tx3.
pub(super) type Link = Either<BufReader<Socket>, Box<WebSocket<TlsStream<BufReader<Socket>>>>>;

pub(super) fn plain_link(socket: Socket) -> Link {
    Either::Left(BufReader::with_capacity(READ_LEN, socket))
}

/// One way to reach a host.
#[derive(Clone, Debug)]
pub(super) struct Hop {
    pub(super) place: Place,
    pub(super) is_websocket: bool,
    /// The IP address that answered before. If the name has several addresses, only that relay may know a waiting initiator's
    /// token.
    pub(super) pinned: Option<SocketAddr>,
}

/// An open connection.
pub(super) struct Dialed {
    pub(super) link: Link,
    /// The address of the host, or of the proxy.
    pub(super) addr: SocketAddr,
    /// The digest that the relay announced in its upgrade response.
    pub(super) relay_digest: Option<CertDigest>,
    /// The faults that the relay reported about itself. Only a peer with [`Relays`] takes them into account.
    pub(super) condition: Condition,
}

impl Options {
    /// The ways to reach `places`, in the order in which to try them.
    pub(super) fn hops<'a>(&self, places: impl IntoIterator<Item = &'a Place>) -> Vec<Hop> {
        let of_place = |place: &'a Place| {
            let kinds: &[bool] = match self.framing {
                _ if place.stack == Stack::Direct => &[false],
                Framing::Tcp => &[false],
                Framing::WebSocket => &[true],
                Framing::Either if place.port() == DERP_PORT_DEFAULT => &[true, false],
                Framing::Either => &[false, true],
            };
            kinds.iter().map(|is_websocket| Hop { place: place.clone(), is_websocket: *is_websocket, pinned: None })
        };
        places.into_iter().flat_map(of_place).collect()
    }

    /// Orders `places`, which are among `relays`, by their condition and the time that a handshake takes.
    pub(super) async fn nearest(&self, relays: &Relays, places: Vec<Place>) -> Vec<Place> {
        let probe = |place| async move {
            let hop = Hop { place, is_websocket: true, pinned: None };
            Some(self.dial(&hop, Keepalive::CONTROL, false).await.ok()?.condition)
        };
        relays.rank(places, probe).await
    }

    /// Connects to `hop`. The outer TLS certificate of a WebSocket is verified only if `verify` is set, because the TLS inside is
    /// pinned to a digest anyway.
    pub(super) async fn dial(&self, hop: &Hop, keepalive: Keepalive, verify: bool) -> Result<Dialed, ConnectError> {
        let mut endpoint = Endpoint::new(&hop.place.to_string()).map_err(crate::ConnectError::from)?;
        let (socket, addr) = match self.proxy.clone().filter(|proxy| proxy.is_for(hop.place.host(), hop.place.port())) {
            Some(proxy) => {
                let reached = Route { trust: self.trust.clone(), proxy: Some(proxy) }.reach(&endpoint).await?;
                (reached.socket, reached.remote_addr)
            }
            None => connect(hop).await.map(|(socket, addr)| (Either::Left(socket), addr))?,
        };
        let tcp = match &socket {
            Either::Left(tcp) => tcp,
            Either::Right(tls) => tls.get_ref().0,
        };
        keepalive.apply(tcp).map_err(|source| ConnectError::Dial { addr, source })?;
        if !hop.is_websocket {
            return Ok(Dialed { link: plain_link(socket), addr, relay_digest: None, condition: Condition::default() });
        }
        endpoint.insecure_for_tests = !verify;
        let trust =
            if verify { self.trust.clone() } else { Some(Trust::insecure_for_tests().map_err(crate::ConnectError::from)?) };
        let tls = secure(BufReader::with_capacity(READ_LEN, socket), &endpoint, trust.as_ref()).await?;
        let target = if self.is_resumable { format!("{TX3_PATH}?{RESUMABLE_QUERY}") } else { TX3_PATH.to_owned() };
        let upgraded = WebSocket::connect(tls, &endpoint.host_header(), &target).await;
        let (websocket, head) = upgraded.map_err(|source| match source.kind() {
            io::ErrorKind::Unsupported => ConnectError::NotServed { addr, source },
            _ => ConnectError::Dial { addr, source },
        })?;
        let relay_digest = head.header(RELAY_DIGEST_HEADER).and_then(|digest| digest.parse().ok());
        let reported = head.header(CONDITION_HEADER).and_then(|byte| byte.parse().ok()).map(Condition::from_byte);
        let condition = reported.filter(|_| self.relays.is_some()).unwrap_or_default();
        Ok(Dialed { link: Either::Right(Box::new(websocket)), addr, relay_digest, condition })
    }
}

/// Races the IP addresses of a host.
async fn connect(hop: &Hop) -> Result<(TcpStream, SocketAddr), ConnectError> {
    let unresolved = |source| ConnectError::Resolve { host: hop.place.host().to_owned(), source };
    let addresses: Vec<SocketAddr> = match hop.pinned {
        Some(addr) => vec![addr],
        None => causeway_dial::resolve(hop.place.host(), hop.place.port()).await.map_err(unresolved)?,
    };
    // The last ones, because IPv6 comes first and this machine may have none.
    let addresses = addresses[addresses.len().saturating_sub(ADDRESSES_MAX)..].to_vec();
    let Some(&addr) = addresses.last() else { return Err(unresolved(io::ErrorKind::NotFound.into())) };
    let dialled = timeout(DIAL_TIMEOUT, causeway_dial::connect_any(addresses)).await;
    let socket =
        dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|source| ConnectError::Dial { addr, source })?;
    let addr = socket.peer_addr().unwrap_or(addr);
    Ok((socket, addr))
}

/// Returns the first success, or the most specific error. Each attempt starts when one has failed, or after [`HEAD_START`].
pub(super) async fn first_success<T, F>(attempts: impl IntoIterator<Item = F>) -> Result<T, ConnectError>
where
    F: Future<Output = Result<T, ConnectError>>,
{
    let most_specific = |errors: Vec<ConnectError>| errors.into_iter().max_by_key(ConnectError::specificity);
    causeway_dial::race(attempts, HEAD_START).await.map_err(|errors| most_specific(errors).unwrap_or(ConnectError::NoRelay))
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_host_that_hangs_delays_the_next_by_the_head_start_only() {
        let attempt = async |(seconds, result): (u64, Result<u64, ConnectError>)| {
            sleep(Duration::from_secs(seconds)).await;
            result
        };
        let began = Instant::now();
        let found = first_success([(3600, Ok(1)), (0, Err(ConnectError::NoService)), (1, Ok(3))].map(attempt)).await;
        assert_eq!((found.ok(), began.elapsed()), (Some(3), HEAD_START + Duration::from_secs(1)));
        let failed =
            first_success([(0, Err(ConnectError::NoService)), (9, Err(ConnectError::Timeout(HEAD_START)))].map(attempt)).await;
        assert!(matches!(failed, Err(ConnectError::NoService)), "{failed:?}");
    }
}
