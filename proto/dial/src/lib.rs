//! Opens TCP connections with Happy Eyeballs (RFC 8305), as Tailscale's clients do: an address family that does not answer delays
//! the other by at most [`HEAD_START`].
//!
//! Internal to Causeway: this crate has no stable API.

pub mod dns;
pub mod shortcut;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a connection attempt runs before the next one starts in parallel.
pub const HEAD_START: Duration = Duration::from_millis(200);

/// The addresses of `host`, which is a name or an IP address. There is at least one.
///
/// # Errors
/// Returns the error of the lookup.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    // Other systems have resolvers that work. Theirs also knows the interface of an address such as `fe80::1%eth0`.
    if cfg!(not(target_os = "linux")) || host.contains('%') {
        #[expect(clippy::disallowed_methods, reason = "this is the replacement")]
        return Ok(tokio::net::lookup_host((host, port)).await?.collect());
    }
    // Boxed, because the lookup's future is large and most callers never run it.
    let addresses = Box::pin(dns::Resolver::system().addresses(host)).await?;
    Ok(addresses.into_iter().map(|ip| (ip, port).into()).collect())
}

/// As [`resolve`], for `HOST:PORT`.
///
/// # Errors
/// Returns the error of the lookup, or that `place` has no port.
pub async fn resolve_place(place: &str) -> io::Result<Vec<SocketAddr>> {
    let parts = place.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("invalid address {place:?}: expected HOST:PORT"));
    let (host, port) = parts.ok_or_else(invalid)?;
    resolve(host.trim_matches(['[', ']']), port).await
}

/// Connects to the address of `HOST:PORT` that answers first. The caller sets the time limit.
///
/// # Errors
/// As [`resolve_place`] and [`connect_any`].
pub async fn connect(place: &str) -> io::Result<TcpStream> {
    connect_any(resolve_place(place).await?).await
}

/// As [`connect`], for a separate host and port.
///
/// # Errors
/// As [`resolve`] and [`connect_any`].
pub async fn connect_to(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(resolve(host, port).await?).await
}

/// Connects to the address that answers first.
///
/// # Errors
/// Returns the error of the only address family. If both fail, the message has the error of each.
pub async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let attempt = async |address: SocketAddr| TcpStream::connect(address).await.map_err(|error| (address, error));
    race(alternating(addresses).into_iter().map(attempt), HEAD_START).await.map_err(describe)
}

/// Returns the first success, and drops the other attempts. Each starts when one has failed, or `head_start` after the previous.
///
/// # Errors
/// Returns the errors of all attempts, in the order in which they failed.
pub async fn race<T, E, F: Future<Output = Result<T, E>>>(
    attempts: impl IntoIterator<Item = F>,
    head_start: Duration,
) -> Result<T, Vec<E>> {
    let (mut waiting, mut running, mut errors) = (attempts.into_iter().peekable(), FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(waiting.next());
        let ended = if waiting.peek().is_some() { timeout(head_start, running.next()).await } else { Ok(running.next().await) };
        match ended {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_elapsed) => {}
        }
    }
}

/// Interleaves the address families, beginning with the one that the resolver prefers.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, other): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| address.is_ipv4() == prefers_ipv4);
    let turns = 0..preferred.len().max(other.len());
    turns.flat_map(|turn| preferred.get(turn).into_iter().chain(other.get(turn))).copied().collect()
}

fn describe(errors: Vec<(SocketAddr, io::Error)>) -> io::Error {
    let (mut ipv4, mut ipv6): (Vec<_>, Vec<_>) = errors.into_iter().partition(|(address, _)| address.is_ipv4());
    match (ipv4.pop(), ipv6.pop()) {
        (Some((_, ipv4)), Some((_, ipv6))) => {
            // A refusal shows that the host is there, whatever is wrong with the other family.
            let kind = if ipv6.kind() == io::ErrorKind::ConnectionRefused { ipv6.kind() } else { ipv4.kind() };
            io::Error::new(kind, format!("IPv4: {ipv4}; IPv6: {ipv6}"))
        }
        // On a machine without IPv6, this is how a failed A query shows.
        (None, Some((_, error)))
            if matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::AddrNotAvailable) =>
        {
            io::Error::new(error.kind(), format!("IPv6: {error}; IPv4: no address, so check the A record in DNS"))
        }
        (Some((_, error)), None) | (None, Some((_, error))) => error,
        (None, None) => io::Error::new(io::ErrorKind::NotFound, "the name has no address"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_costs_the_head_start_and_a_failure_nothing() {
        let attempt = async |(milliseconds, outcome): (u64, Result<u8, u8>)| {
            sleep(Duration::from_millis(milliseconds)).await;
            outcome
        };
        for (attempts, expected, milliseconds) in [
            (vec![(10, Ok(6)), (0, Ok(4))], Ok(6), 10),
            (vec![(60_000, Ok(6)), (10, Ok(4))], Ok(4), 210),
            (vec![(5, Err(6)), (10, Ok(4))], Ok(4), 15),
            (vec![(300, Ok(6)), (10, Err(4))], Ok(6), 300),
            (vec![(300, Err(6)), (10, Err(4))], Err(vec![4, 6]), 300),
            (vec![], Err(vec![]), 0),
        ] {
            let began = Instant::now();
            let outcome = race(attempts.into_iter().map(attempt), HEAD_START).await;
            assert_eq!((outcome, began.elapsed()), (expected, Duration::from_millis(milliseconds)));
        }
    }

    #[test]
    fn the_second_attempt_is_in_the_other_family() {
        let [a, b, c, d] = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().expect("an address"));
        assert_eq!(alternating(vec![a, b, c, d]), [a, d, b, c]);
        assert_eq!(alternating(vec![d, a, b]), [d, a, b]);
    }

    #[test]
    fn an_error_names_both_families() {
        let failure = |address: &str, kind: io::ErrorKind| (address.parse().expect("an address"), kind.into());
        let error =
            describe(vec![failure("[::1]:1", io::ErrorKind::ConnectionRefused), failure("127.0.0.1:1", io::ErrorKind::TimedOut)]);
        assert_eq!(
            (error.kind(), &*error.to_string()),
            (io::ErrorKind::ConnectionRefused, "IPv4: timed out; IPv6: connection refused")
        );
        assert!(describe(vec![failure("[::1]:1", io::ErrorKind::NetworkUnreachable)]).to_string().contains("A record in DNS"));
    }
}
