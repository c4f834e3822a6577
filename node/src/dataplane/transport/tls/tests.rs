#![allow(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, ClientConfig, RootCertStore, SupportedProtocolVersion};
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::task::TaskTracker;

use super::*;

fn configs(version: &'static SupportedProtocolVersion) -> (ServerConfig, ClientConfig) {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let minted = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(minted.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions().unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![minted.cert.der().clone()], key.into()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(minted.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    (server, client.with_root_certificates(roots).with_no_client_auth())
}

/// The client's bytes reach the socket in pieces of at most `piece_len`.
async fn handshake(
    (server, client): (ServerConfig, ClientConfig),
    piece_len: usize,
) -> (io::Result<Box<TlsSocket>>, io::Result<TlsStream<DuplexStream>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let accepted = listener.accept().await.unwrap().0;
    [&dialled, &accepted].iter().for_each(|socket| socket.set_nodelay(true).unwrap());
    let (near, mut far) = tokio::io::duplex(piece_len);
    TaskTracker::new().spawn(async move { tokio::io::copy_bidirectional(&mut far, &mut dialled).await });
    let connecting = TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), near);
    tokio::join!(TlsSocket::accept(Arc::new(server), accepted), connecting)
}

async fn pair() -> (Box<TlsSocket>, TlsStream<DuplexStream>) {
    let (server, client) = handshake(configs(&TLS13), 1 << 16).await;
    (server.unwrap(), client.unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn bytes_are_echoed_however_records_and_reads_are_cut(
        is_tls13: bool,
        fragment_len in prop::option::of(32_usize..200),
        piece_len in prop_oneof![7_usize..100, 100_usize..100_000],
        read_len in prop_oneof![1_usize..100, 100_usize..100_000],
        write_lens in prop::collection::vec(0_usize..20_000, 1..5),
    ) {
        let (server, mut client) = configs(if is_tls13 { &TLS13 } else { &TLS12 });
        client.max_fragment_size = fragment_len;
        let sent: Vec<u8> = (0..write_lens.iter().sum()).map(|index: usize| (index % 251) as u8).collect();
        let echoed = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (server, client) = handshake((server, client), piece_len).await;
            let (mut server, mut client) = (server.unwrap(), client.unwrap());
            let echo = async {
                let mut buffer = vec![0; read_len];
                while let len @ 1.. = server.read(&mut buffer).await.unwrap() {
                    server.write_all(&buffer[..len]).await.unwrap();
                }
                server.shutdown().await.unwrap();
                assert_eq!([server.incomplete.capacity(), server.session.unread.capacity(), server.session.unsent.capacity()], [0; 3]);
            };
            let talk = async {
                let (mut rest, mut echoed) = (&sent[..], Vec::new());
                for len in write_lens {
                    // TLS 1.2 has no key update.
                    assert_eq!(client.get_mut().1.refresh_traffic_keys().is_ok(), is_tls13);
                    client.write_all(rest.split_off(..len).unwrap()).await.unwrap();
                }
                client.shutdown().await.unwrap();
                client.read_to_end(&mut echoed).await.unwrap();
                echoed
            };
            tokio::join!(echo, talk).1
        });
        prop_assert!(echoed == sent);
    }
}

#[tokio::test]
async fn a_full_socket_holds_up_the_writer_and_loses_nothing() {
    let (mut server, mut client) = pair().await;
    let (block, mut accepted) = (vec![7; 100_000], 0);
    while let Poll::Ready(written) = futures::poll!(std::pin::pin!(tokio::task::unconstrained(server.write(&block)))) {
        accepted += written.unwrap();
    }
    assert!((1..CALL_LEN_MAX + 1_000).contains(&server.session.unsent.len()));
    let mut received = Vec::new();
    tokio::try_join!(server.shutdown(), client.read_to_end(&mut received)).unwrap();
    assert!(received == vec![7; accepted]);
}

#[tokio::test]
async fn an_end_without_close_notify_is_an_error_only_inside_a_record() {
    let (mut server, client) = pair().await;
    drop(client);
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    let (mut server, mut client) = pair().await;
    client.get_mut().0.write_all(&[23, 3, 3]).await.unwrap();
    drop(client);
    assert_eq!(server.read(&mut [0]).await.unwrap_err().to_string(), "closed during a TLS handshake or record");
}

fn alert(error: &io::Error) -> AlertDescription {
    match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(rustls::Error::AlertReceived(alert)) => *alert,
        _ => panic!("{error}"),
    }
}

#[tokio::test]
async fn a_forged_record_is_answered_with_an_alert_and_ends_both_directions() {
    let (mut server, mut client) = pair().await;
    client.get_mut().0.write_all(&[&[23, 3, 3, 0, 20][..], &[0; 20]].concat()).await.unwrap();
    assert_eq!(server.read_u8().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(alert(&client.read_u8().await.unwrap_err()), AlertDescription::BadRecordMac);
    assert!(server.write_all(b"more").await.is_err());
}

#[tokio::test]
async fn a_failed_handshake_tells_each_side_why() {
    let (server, client) = handshake((configs(&TLS13).0, configs(&TLS13).1), 1 << 16).await;
    assert!(client.is_err());
    assert_eq!(alert(&server.unwrap_err()), AlertDescription::DecryptError);

    let (mut server, mut client) = configs(&TLS13);
    (server.alpn_protocols, client.alpn_protocols) = (vec![b"one".into()], vec![b"other".into()]);
    let (server, client) = handshake((server, client), 1 << 16).await;
    assert!(server.is_err());
    assert_eq!(alert(&client.unwrap_err()), AlertDescription::NoApplicationProtocol);
}
