//! A node that clients cannot use steps aside: it refuses them, so that they go on to the next one.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use causeway_proto::stun::message::binding_request;
use causeway_test_support::own_loopback;
use rcgen::{CertificateParams, KeyPair};
use time::OffsetDateTime;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use crate::harness::{DEADLINE, Home, Node, write_secret};
use crate::operator::{until_found, until_warned};
use crate::relay::{client, packet};

/// Long enough to start a node and to connect to it on a busy machine.
const BRIEF: Duration = Duration::from_secs(8);

/// Writes a certificate for the node that ends after so long.
fn write_pair(dir: &Path, lifetime: Duration) {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - Duration::from_secs(3600), now + lifetime);
    let key = KeyPair::generate().unwrap();
    write_secret(&dir.join("tls.key"), &key.serialize_pem());
    fs::write(dir.join("tls.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
}

/// Whether the DERP door refuses, as a closed port does.
async fn refuses(node: &Node) -> bool {
    TcpStream::connect(&node.ready.listeners.derp).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

async fn answers_stun(node: &Node) -> bool {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.send_to(&binding_request(&[3; 12]), &node.ready.listeners.stun).await.unwrap();
    timeout(Duration::from_secs(1), socket.recv(&mut [0; 100])).await.is_ok()
}

async fn until(wanted: bool, node: &Node) {
    let changed = async {
        while refuses(node).await != wanted {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, changed).await.unwrap_or_else(|_| panic!("refuses is never {wanted}:\n{}", node.log()));
}

#[tokio::test]
async fn a_node_whose_certificate_expires_steps_aside_until_it_has_a_good_one() {
    let home = Home::new();
    let files = format!("[tls]\ncert_file = '{0}/tls.crt'\nkey_file = '{0}/tls.key'\n", home.dir.path().display());
    let text = fs::read_to_string(&home.config).unwrap().replace("[tls]\nself_signed = true\n", &files);
    fs::write(&home.config, text).unwrap();
    write_pair(home.dir.path(), BRIEF);
    let node = home.start(&["--set", &format!("turbo.listen={}:0", own_loopback())]).await;
    let (mut one, a) = client(&node, false).await;
    let (other, b) = client(&node, false).await;
    assert!(answers_stun(&node).await);

    until(true, &node).await;
    assert!(!answers_stun(&node).await, "nobody shall take it for near");
    node.until_answer("/readyz", |answer| answer.starts_with("HTTP/1.1 503 ") && answer.contains("expired")).await;
    until_found(&node, "certificate_unusable", "failure").await;
    let _turbo = TcpStream::connect(&node.ready.listeners.by_name["turbotunnel"]).await.unwrap();
    node.until_sample(r#"causeway_turbo_refused_connections_total{reason="own_certificate"} 1"#).await;
    // Who is connected stays, and the plain door has no certificate.
    other.sender().send(&a, b"still here").await.unwrap();
    assert_eq!(packet(&mut one).await, (b, b"still here".to_vec()));
    client(&node, true).await;

    write_pair(home.dir.path(), Duration::from_secs(3600));
    node.until_ready().await;
    assert!(!refuses(&node).await, "ready means that the door is open, on the port that it had");
    client(&node, false).await;
    assert!(answers_stun(&node).await);
    node.kill().await;
}

#[tokio::test]
async fn a_full_node_refuses_until_there_is_room_again() {
    let home = Home::new();
    let node = home.start(&["--set", "limits.connections=4"]).await;
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(client(&node, false).await);
    }
    until(true, &node).await;
    node.until_answer("/readyz", |answer| answer.contains("limits.connections is 4")).await;
    until_found(&node, "node_full", "failure").await;
    clients.truncate(1);
    until(false, &node).await;
    client(&node, false).await;
    node.kill().await;
}

#[tokio::test]
async fn what_the_map_tells_clients_and_nobody_serves_is_told() {
    let home = Home::new();
    let other_family = format!("the DERP map lists 2001:db8::7, but derp.listen is {}:", own_loopback());
    for (set, told) in [
        (&["advertise.ipv6='2001:db8::7'"][..], other_family.as_str()),
        (&["advertise.ipv6='::1'"], "::1 is omitted from the DERP map because nothing listens on it"),
        (&["advertise.ipv4='203.0.113.7'"], "can only reach through a proxy that hides their addresses"),
        (&["advertise.ipv4='203.0.113.7'", "stun.listen='0.0.0.0:0'"], "all STUN requests come from 127.0.0.1"),
    ] {
        let arguments: Vec<&str> = set.iter().flat_map(|field| ["--set", field]).collect();
        let node = home.start(&arguments).await;
        let port = node.ready.listeners.stun.rsplit(':').next().unwrap().parse::<u16>().unwrap();
        for _ in 0..10 {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            for transaction in [[3; 12], [4; 12]] {
                socket.send_to(&binding_request(&transaction), (own_loopback(), port)).await.unwrap();
            }
        }
        until_warned(&node, &["node `a-1`: ", told]).await;
        until_found(&node, if told.contains("STUN") { "stun_address_private" } else { "listener_mismatch" }, "warning").await;
        node.until_log(&["WARN", told]).await;
        node.until_ready().await;
        node.kill().await;
    }
}
