//! Checks that a node answers STUN over IPv4 and IPv6.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use causeway_proto::checks::Code;
use causeway_proto::limits::STUN_DATAGRAM_LEN_MAX;
use causeway_proto::stun::message::{TransactionId, binding_request, parse_binding_response};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

use super::addresses::udp_socket_to;
use super::{Check, Status, Step, bridge_gateways};
use crate::dial::is_private;

/// The prefix of a check's STUN transaction ID. A node always tells a check the source address that it sees, even a Docker
/// bridge's gateway, which it hides from real clients.
pub const STUN_PREFIX: [u8; 4] = *b"cway";

const ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks STUN over IPv4 and IPv6. If only one family is answered, the other's failure is only a warning.
pub async fn check_stun(addresses: &[IpAddr], port: Option<u16>) -> [Check; 2] {
    let check = async |step: Step| {
        let Some(port) = port else { return step.skipped("it has no STUN port") };
        let Some(ip) = addresses.iter().find(|ip| ip.is_ipv4() == (step == Step::Stun4)) else {
            return step.skipped("it has no address in this family");
        };
        let server = SocketAddr::new(*ip, port);
        let Some(socket) = udp_socket_to(server).await else { return step.skipped("this machine has no route to it") };
        let gateway = bridge_gateways().iter().copied().find(|gateway| gateway.is_ipv4() == ip.is_ipv4());
        let hairpin = gateway.and_then(|gateway| share_port(&socket, (gateway, port).into()).ok());
        match ask(&socket, hairpin.as_ref()).await {
            Some((seen, rtt)) if Some(seen.ip()) == gateway => {
                step.ok_in(rtt, format_args!("through this container's gateway, {seen}"))
            }
            Some((seen, _))
                if is_private(seen.ip()) && !is_private(*ip) && socket.local_addr().is_ok_and(|own| own.ip() != seen.ip()) =>
            {
                step.found(Code::StunAddressPrivate, format_args!("{server} sees this machine at {seen}"))
            }
            Some((seen, rtt)) => step.ok_in(rtt, format_args!("this machine is at {seen}")),
            None => step.found(Code::StunUnanswered, format_args!("no answer from {server}")),
        }
    };
    let checks = <[Check; 2]>::from(tokio::join!(check(Step::Stun4), check(Step::Stun6)));
    let is_answered = checks.iter().any(|check| matches!(check.status, Status::Ok | Status::Warning));
    checks.map(
        |check| if is_answered && check.has_failed() { check.step.found(Code::AddressUnreachable, check.detail) } else { check },
    )
}

/// Binds a second socket to the port of `socket`, to receive from `peer`.
///
/// When a container sends to a published port of its own host, `docker-proxy` answers from the gateway's address. A single
/// unconnected socket would receive that answer too, but would not notice a closed port.
fn share_port(socket: &UdpSocket, peer: SocketAddr) -> io::Result<UdpSocket> {
    SockRef::from(socket).set_reuse_address(true)?;
    let second = Socket::new(Domain::for_address(peer), Type::DGRAM, None)?;
    second.set_reuse_address(true)?;
    second.set_nonblocking(true)?;
    second.bind(&socket.local_addr()?.into())?;
    second.connect(&peer.into())?;
    UdpSocket::from_std(second.into())
}

async fn receive(socket: &UdpSocket) -> io::Result<(TransactionId, SocketAddr)> {
    let mut datagram = vec![0; STUN_DATAGRAM_LEN_MAX];
    loop {
        let len = socket.recv(&mut datagram).await?;
        if let Ok(response) = parse_binding_response(&datagram[..len]) {
            return Ok(response);
        }
    }
}

/// The address at which the server sees `socket`, and the RTT. A late answer to an earlier attempt counts too.
async fn ask(socket: &UdpSocket, hairpin: Option<&UdpSocket>) -> Option<(SocketAddr, Duration)> {
    let mut sent = Vec::with_capacity(ATTEMPTS);
    for _ in 0..ATTEMPTS {
        let mut transaction: TransactionId = rand::random();
        transaction[..STUN_PREFIX.len()].copy_from_slice(&STUN_PREFIX);
        sent.push((transaction, Instant::now()));
        let exchange = async {
            socket.send(&binding_request(&transaction)).await.ok()?;
            loop {
                let (answered, seen) = tokio::select! {
                    response = receive(socket) => response.ok()?,
                    Some(response) = async { Some(receive(hairpin?).await) } => response.ok()?,
                };
                if let Some((_, started)) = sent.iter().find(|(transaction, _)| *transaction == answered) {
                    return Some((seen, started.elapsed()));
                }
            }
        };
        if let Ok(Some(answer)) = timeout(ATTEMPT_TIMEOUT, exchange).await {
            return Some(answer);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use causeway_proto::stun::message::{binding_response, parse_binding_request};

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_answer_counts_from_the_server_and_from_the_gateway() -> anyhow::Result<()> {
        let bind = || UdpSocket::bind("127.0.0.1:0");
        let (server, gateway, stranger) = tokio::try_join!(bind(), bind(), bind())?;
        for responder in [&server, &gateway] {
            let socket = udp_socket_to(server.local_addr()?).await.expect("a route");
            let hairpin = share_port(&socket, gateway.local_addr()?)?;
            let serve = async {
                let mut request = [0; STUN_DATAGRAM_LEN_MAX];
                while let Ok((len, client)) = server.recv_from(&mut request).await {
                    let transaction = parse_binding_request(&request[..len], true)?;
                    stranger.send_to(binding_response(&transaction, stranger.local_addr()?).as_ref(), client).await?;
                    responder.send_to(binding_response(&transaction, client).as_ref(), client).await?;
                }
                anyhow::Ok(())
            };
            tokio::select! {
                answer = ask(&socket, Some(&hairpin)) => assert_eq!(answer.map(|(seen, _)| seen), Some(socket.local_addr()?)),
                ended = serve => panic!("{ended:?}"),
            }
        }
        Ok(())
    }

    #[tokio::test]
    async fn an_answer_that_arrives_after_the_next_attempt_counts() {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let socket = udp_socket_to(server.local_addr().expect("an address")).await.expect("a route");
        let answer_late = async {
            let mut first = [0; STUN_DATAGRAM_LEN_MAX];
            let (len, client) = server.recv_from(&mut first).await.expect("a request");
            server.recv_from(&mut [0; STUN_DATAGRAM_LEN_MAX]).await.expect("a second request");
            let transaction = parse_binding_request(&first[..len], true).expect("a binding request");
            server.send_to(binding_response(&transaction, client).as_ref(), client).await.expect("a route");
            client
        };
        let (answer, client) = tokio::join!(ask(&socket, None), answer_late);
        assert_eq!(answer.map(|(seen, _)| seen), Some(client));
    }
}
