use std::io::ErrorKind;
use std::time::Instant;

use super::*;

async fn proxy(faults: &str, seed: u64) -> (CuttingProxy, TcpListener) {
    let server = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let target = server.local_addr().expect("address");
    let listen = "127.0.0.1:0".parse().expect("an address");
    (CuttingProxy::start(listen, target, faults.parse().expect("faults"), seed).await.expect("bind"), server)
}

async fn connect(proxy: &CuttingProxy, server: &TcpListener) -> (TcpStream, TcpStream) {
    let (client, accepted) = tokio::join!(TcpStream::connect(proxy.address()), server.accept());
    (client.expect("connect"), accepted.expect("accept").0)
}

/// The number of bytes received until the stream ends, and the error that ended it, if any.
async fn received(stream: &mut TcpStream) -> (usize, Option<ErrorKind>) {
    let mut bytes = Vec::new();
    let end = stream.read_to_end(&mut bytes).await;
    (bytes.len(), end.err().map(|error| error.kind()))
}

/// Conformance item 28.
#[tokio::test]
async fn item_28_the_same_seed_cuts_at_the_same_places() {
    let run = async |seed| {
        let (proxy, server) = proxy("bytes=5000+-4900", seed).await;
        let mut places = Vec::new();
        for _ in 0..8 {
            let (mut client, mut accepted) = connect(&proxy, &server).await;
            client.write_all(&[0; 10_000]).await.expect("write");
            places.push(received(&mut accepted).await);
            assert_eq!(received(&mut client).await, (0, None));
        }
        assert_eq!(proxy.connections(), 8);
        places
    };
    let places = run(1).await;
    assert_eq!(run(1).await, places);
    assert_ne!(run(2).await, places);
    assert!(places.iter().all(|(len, end)| (100..=9900).contains(len) && end.is_none()), "{places:?}");

    let faults: Faults = "after=300ms+-200ms refuse=0.3".parse().expect("faults");
    let cuts = |seed| (0..100).map(|number| faults.cut(seed, number)).collect::<Vec<_>>();
    assert!(cuts(1) == cuts(1) && cuts(1) != cuts(2));
    assert!((20..40).contains(&cuts(1).iter().filter(|cut| cut.is_refused).count()));
}

#[tokio::test]
async fn a_cut_comes_in_time_after_a_stall_and_as_a_reset_if_asked_for() {
    let start = Instant::now();
    let (proxy, server) = proxy("after=20ms stall=30ms how=rst", 0).await;
    let (mut client, mut accepted) = connect(&proxy, &server).await;
    accepted.write_all(b"early").await.expect("write");
    assert_eq!(received(&mut client).await, (5, Some(ErrorKind::ConnectionReset)));
    assert_eq!(received(&mut accepted).await, (0, Some(ErrorKind::ConnectionReset)));
    assert!(start.elapsed() >= Duration::from_millis(50));

    proxy.change("refuse=1".parse().expect("faults"));
    let mut refused = TcpStream::connect(proxy.address()).await.expect("connect");
    assert_eq!(received(&mut refused).await, (0, None));
}

#[tokio::test]
async fn one_direction_may_be_lost() {
    let (proxy, server) = proxy("mute=c2s bytes=3,s2c", 0).await;
    let (mut client, mut accepted) = connect(&proxy, &server).await;
    client.write_all(b"lost").await.expect("write");
    accepted.write_all(b"found").await.expect("write");
    assert_eq!((received(&mut client).await, received(&mut accepted).await), ((3, None), (0, None)));
}

#[tokio::test]
async fn the_same_seed_loses_the_same_packets() {
    let run = async |seed| {
        let (proxy, server) = proxy("loss=0.2", seed).await;
        let (mut client, mut accepted) = connect(&proxy, &server).await;
        client.write_all(b"session.").await.expect("write");
        for number in 0..100 {
            client.write_all(&[0, 1, number]).await.expect("write");
        }
        client.shutdown().await.expect("end");
        let mut bytes = Vec::new();
        accepted.read_to_end(&mut bytes).await.expect("read");
        bytes
    };
    let bytes = run(1).await;
    assert_eq!(run(1).await, bytes);
    assert_ne!(run(2).await, bytes);
    let packets = bytes.strip_prefix(b"session.").expect("the identifier is never lost");
    assert!((60..95).contains(&(packets.len() / 3)) && packets.chunks(3).is_sorted(), "{packets:?}");
}

#[tokio::test]
async fn the_servers_side_may_outlive_the_clients() {
    let (proxy, server) = proxy("bytes=1 hold-old", 0).await;
    let (mut client, mut old) = connect(&proxy, &server).await;
    client.write_all(b"ab").await.expect("write");
    assert_eq!(received(&mut client).await, (0, None));
    assert_eq!(old.read(&mut [0; 9]).await.expect("read"), 1);
    assert_eq!(old.try_read(&mut [0; 9]).expect_err("it is open").kind(), ErrorKind::WouldBlock);

    let (mut client, _new) = connect(&proxy, &server).await;
    client.write_all(b"ab").await.expect("write");
    assert_eq!(received(&mut old).await, (0, None));
}

#[test]
fn what_is_no_fault_is_named() {
    for text in ["after=3", "after=", "bytes=1,up", "how=kill", "refuse=2", "mute", "hold-old=1", "late"] {
        let error = text.parse::<Faults>().expect_err(text);
        assert!(error.to_string().contains(text), "{error}");
    }
}
