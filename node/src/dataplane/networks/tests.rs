#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use causeway_proto::packet::{ClientPacket, DISCO_MAGIC, Payload};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;

const CLIENT: Client = Client::Derp(NodePublic::from_bytes([1; 32]));

fn named(name: &str) -> NetworkSettings {
    NetworkSettings { key: name.to_owned(), name: name.to_owned(), ..NetworkSettings::default() }
}

fn configure(networks: &Networks, settings: &[NetworkSettings]) {
    let configured: Vec<_> = settings.iter().map(|settings| (settings, Vec::new())).collect();
    networks.configure(&configured, tokio::time::Instant::now().into_std());
}

fn total(networks: &Networks) -> [u64; 2] {
    let mut total = [0; 2];
    networks.read_meters(|_, Reading { bytes, .. }| total = [total[0] + bytes[0], total[1] + bytes[1]]);
    total
}

#[test]
fn networks_are_isolated_unless_either_names_the_other() {
    let networks = Networks::default();
    configure(&networks, &[NetworkSettings { peers: vec!["default".to_owned()], ..named("a") }, named("b"), named("default")]);
    let accepts = |to: &str, from: &str| networks.find(to).unwrap().accepts(NetworkId::of(from));
    assert!(accepts("a", "a") && accepts("a", "default") && accepts("default", "a"));
    assert!(!accepts("a", "b") && !accepts("b", "a") && !accepts("b", "default") && !accepts("default", "b"));
}

#[test]
fn the_connection_limit_survives_a_reload_and_spares_a_reconnect() {
    let (networks, limited) = (Networks::default(), [NetworkSettings { connections_max: 1, ..named("a") }]);
    configure(&networks, &limited);
    let join = |is_connected| networks.join(networks.find("a").unwrap(), CLIENT, is_connected);
    let first = join(false).unwrap();
    configure(&networks, &limited);
    assert!(join(false).is_err() && join(true).is_ok());
    drop(first);
    assert!(join(false).is_ok());
}

#[test]
fn a_meter_is_read_to_its_last_byte_and_then_forgotten() {
    let networks = Networks::metered();
    let meter = networks.meter(Arc::clone(networks.default_network()), CLIENT);
    meter.count(Direction::Sent, 5);
    assert_eq!((total(&networks), total(&networks)), ([5, 0], [0, 0]));
    meter.count(Direction::Received, 7);
    drop(meter);
    assert_eq!((total(&networks), networks.has_connections()), ([0, 7], false));
}

#[test]
fn the_throttle_spares_disco_but_not_data_disguised_as_disco() {
    let (networks, now) = (Networks::default(), Instant::now());
    networks.throttle(8_000, now);
    let passed = |sender: u8, payload: &[u8]| {
        let src = NodePublic::from_bytes([sender; 32]);
        let packet = ClientPacket { src, dst: src, payload: Payload::new(payload.to_vec().into()) };
        (0..1_000).filter(|_| networks.egress().admits_packet(&packet, || now)).count()
    };
    let disco = |len: usize| [&DISCO_MAGIC[..], &vec![0; len]].concat();
    assert_eq!(passed(1, &[4; 1_000]), 2);
    assert_eq!([passed(1, &disco(100)), passed(1, &disco(60_000))], [500, 0]);
    assert_eq!(passed(2, &disco(1_400)), 501, "each sender has its own exemption, and its own share");
    networks.throttle(0, now);
    assert_eq!(passed(1, &[4; 1_000]), 1_000);
}

#[tokio::test(start_paused = true)]
async fn a_metered_stream_is_counted_and_keeps_its_networks_rate() {
    let networks = Networks::metered();
    configure(&networks, &[NetworkSettings { bytes_per_second: 10_000, ..named("a") }]);
    let ((mut client, relay), start) = (duplex(1_000), tokio::time::Instant::now());
    let mut relay = Metered::new(relay, networks.meter(networks.find("a").unwrap(), CLIENT));
    let (mut request, mut response) = (vec![0; 30_000], vec![0; 70_000]);
    tokio::try_join!(client.write_all(&[1; 30_000]), relay.read_exact(&mut request)).unwrap();
    tokio::try_join!(relay.write_all(&[2; 70_000]), client.read_exact(&mut response)).unwrap();
    assert_eq!((total(&networks), networks.egress().stream_bytes()), ([30_000, 70_000], 100_000));
    assert!((Duration::from_secs(9)..Duration::from_secs(11)).contains(&start.elapsed()), "{:?}", start.elapsed());
}
