#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]

use std::net::Ipv6Addr;

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::rdata::{A, AAAA};
use tokio::net::UdpSocket;

use super::*;

const V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

#[derive(Clone, Copy, Debug)]
enum Reply {
    Address,
    Code(ResponseCode),
    Silence,
}

const UNKNOWN: Reply = Reply::Code(ResponseCode::NXDomain);
const FAULTS: [Reply; 4] = [Reply::Code(ResponseCode::ServFail), Reply::Code(ResponseCode::Refused), Reply::Silence, UNKNOWN];

/// A server that replies by the name and type of the query. A real one cannot be made to fail for one type.
async fn server(reply: impl Fn(&str, RecordType) -> Reply + Send + 'static) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 1_500];
        while let Ok((len, from)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..len]).unwrap().into_response();
            let (name, kind) = (message.queries[0].name().clone(), message.queries[0].query_type());
            match reply(&name.to_string(), kind) {
                Reply::Address => {
                    let data = if kind == RecordType::A { RData::A(A(V4)) } else { RData::AAAA(AAAA(V6)) };
                    message.add_answer(Record::from_rdata(name, 60, data));
                }
                Reply::Code(code) => message.metadata.response_code = code,
                Reply::Silence => continue,
            }
            socket.send_to(&message.to_vec().unwrap(), from).await.unwrap();
        }
    });
    address
}

async fn found(servers: &[SocketAddr]) -> io::Result<Vec<IpAddr>> {
    Resolver::of_servers(servers).addresses("hs.example.net").await
}

#[tokio::test]
async fn either_family_is_enough() {
    for fault in FAULTS {
        for (works, address) in [(RecordType::A, IpAddr::V4(V4)), (RecordType::AAAA, IpAddr::V6(V6))] {
            let server = server(move |_, kind| if kind == works { Reply::Address } else { fault }).await;
            assert_eq!(found(&[server]).await.unwrap(), [address], "{fault:?}");
        }
    }
}

#[tokio::test]
async fn the_next_server_is_asked_only_if_the_previous_fails() {
    let (knows, denies) = (server(|_, _| Reply::Address).await, server(|_, _| UNKNOWN).await);
    assert_eq!(found(&[knows, denies]).await.unwrap(), [IpAddr::V6(V6), IpAddr::V4(V4)]);
    assert_eq!(found(&[denies, knows]).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    for fault in FAULTS.into_iter().take(3) {
        assert_eq!(found(&[server(move |_, _| fault).await, knows]).await.unwrap().len(), 2, "{fault:?}");
    }
}

#[tokio::test]
async fn every_failure_names_dns_and_the_name() {
    for fault in FAULTS {
        let error = found(&[server(move |_, _| fault).await]).await.unwrap_err().to_string();
        assert!(error.contains("DNS") && error.contains("hs.example.net"), "{error}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn search_domains_are_tried_in_order() {
    let resolver = Resolver::parse(b"nameserver 127.0.0.1\nsearch a.example b.example\noptions ndots:2").unwrap();
    let candidates = |name| Vec::from_iter(resolver.candidates(parse_name(name).unwrap()).iter().map(Name::to_string));
    assert_eq!(candidates("x.y"), ["x.y.a.example.", "x.y.b.example.", "x.y."]);
    assert_eq!(candidates("x.y.z"), ["x.y.z.", "x.y.z.a.example.", "x.y.z.b.example."]);
    assert_eq!(candidates("x."), ["x."]);
    let server = server(|name, _| if name == "my_hs.b.example." { Reply::Address } else { FAULTS[0] }).await;
    let resolver = Resolver { servers: Resolver::of_servers(&[server]).servers, ..resolver };
    assert_eq!(resolver.addresses("my_hs").await.unwrap().len(), 2);
    assert!(resolver.addresses("localhost").await.unwrap().iter().all(IpAddr::is_loopback));
}
