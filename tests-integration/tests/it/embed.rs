//! `causeway_node::embed`: an embedded node replaces one node of a real fleet.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Context as _;
use causeway_node::embed::{
    ClientPacket, ConnectionChange, DropReason, Error, Node, NodePrivate, NodePublic, PacketForwarder, Payload, Verdict,
};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs;
use causeway_tests_integration::talking::Talking;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// A fleet of `a-1` and the stopped `b-1`, with the configuration file of `b-1`.
async fn fleet() -> anyhow::Result<(Cluster, PathBuf)> {
    // These tests count the packets of a node, which would include probes.
    let cluster = Cluster::start(2, 1, &["prober.enabled=false"]).await?;
    cluster.stop("b-1").await?;
    let file = cluster.node_dir("b-1").join("node.toml");
    let mut config: toml::Table = std::fs::read_to_string(&file)?.parse()?;
    let listeners = &cluster.node("b-1").listeners;
    let metrics = listeners.metrics.trim_start_matches("http://").trim_end_matches("/metrics");
    for (section, address) in [("derp", &*listeners.derp), ("mesh", &*listeners.mesh), ("metrics", metrics)] {
        config[section]["listen"] = address.into();
    }
    config.insert("prober".to_owned(), toml::Table::from_iter([("enabled".to_owned(), false.into())]).into());
    std::fs::write(&file, config.to_string())?;
    Ok((cluster, file))
}

struct Queue(mpsc::Sender<ClientPacket>);

impl PacketForwarder<ClientPacket> for Queue {
    fn forward(&self, packet: ClientPacket) -> Verdict<ClientPacket> {
        match &*packet.payload {
            b"refuse" => Verdict::LinkDown(packet),
            b"panic" => panic!("a bug in the embedding program"),
            _ => self.0.try_send(packet).map_or(Verdict::Dropped(DropReason::QueueTail), |()| Verdict::Queued),
        }
    }
}

fn packet(src: NodePublic, dst: NodePublic, payload: &[u8]) -> ClientPacket {
    ClientPacket { src, dst, payload: Payload::new(payload.to_vec().into()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_echoes_across_regions_and_reports_connections() -> anyhow::Result<()> {
    let (cluster, config) = fleet().await?;
    let mut command = Command::new(programs::example("embed")?);
    command.arg(config);
    let mut example = Talking::start(command, "listening on ")?;
    let echo: NodePublic = example.line("echo as ")?.rsplit(' ').next().context("a key")?.parse()?;
    for node in ["a-1", "b-1"] {
        let mut client = TestClient::connect(&cluster, node).await?;
        let key = client.key();
        cluster.wait_route(node, echo).await?;
        cluster.wait_route("b-1", key).await?;
        client.send(echo, b"hello").await?;
        client.expect(echo, b"hello").await?;
        client.close().await;
        if node == "b-1" {
            example.line(&format!("connected {}", key.to_text()))?;
            example.line(&format!("disconnected {}", key.to_text()))?;
        }
    }
    example.interrupt()?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarder_gets_its_packets_until_a_client_takes_the_key_or_it_is_removed() -> anyhow::Result<()> {
    let (cluster, config) = fleet().await?;
    let node = Node::start(&config, &[]).await?;
    let mut changes = node.watch_connections();
    let private = NodePrivate::generate();
    let key = private.public();
    let (queue, mut packets) = mpsc::channel(8);
    let guard = node.add_packet_forwarder(key, Queue(queue))?;
    let sender = TestClient::connect(&cluster, "a-1").await?;
    cluster.wait_route("a-1", key).await?;
    for payload in ["refuse", "panic", "first"] {
        sender.send(key, payload.as_bytes()).await?;
    }
    assert_eq!(timeout(DEADLINE, packets.recv()).await?, Some(packet(sender.key(), key, b"first")));

    let mut client = TestClient::connect_as(&cluster, "b-1", private).await?;
    assert_eq!(timeout(DEADLINE, changes.next()).await?, Some(ConnectionChange::Connected(key)));
    sender.send(key, b"second").await?;
    client.expect(sender.key(), b"second").await?;
    client.close().await;
    assert_eq!(timeout(DEADLINE, changes.next()).await?, Some(ConnectionChange::Disconnected(key)));
    sender.send(key, b"third").await?;
    assert_eq!(timeout(DEADLINE, packets.recv()).await?, Some(packet(sender.key(), key, b"third")));

    drop(guard);
    assert_eq!(timeout(DEADLINE, packets.recv()).await?, None, "the forwarder is dropped");
    wait_for("the claim to end", DEADLINE, async || Ok(cluster.presence("a-1", key).await?.is_none().then_some(()))).await?;
    assert_eq!(node.send(packet(sender.key(), key, b"late")), Err(Error::Dropped(DropReason::UnknownDest)));
    assert_eq!(node.send(packet(key, sender.key(), &vec![0; 65_537])), Err(Error::PayloadTooLong(65_537)));
    let counted = cluster.wait_balanced(&["b-1"]).await?[0];
    assert_eq!((counted.delivered, counted.dropped), (3.0, 3.0));
    node.shutdown().await?;
    assert_eq!(changes.next().await, None);
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_restarts_in_one_process_and_reports_why_it_failed() -> anyhow::Result<()> {
    let (cluster, config) = fleet().await?;
    let invalid = Node::start(&config, &["region.id=none"]).await.unwrap_err();
    assert!(invalid.to_string().contains("region.id"), "{invalid}");
    let first = Node::start(&config, &[]).await?;
    let (epoch, key) = (first.ready().epoch, NodePrivate::generate().public());
    let taken = Node::start(&config, &[]).await.unwrap_err();
    assert!(format!("{taken:#}").contains("in use"), "{taken:#}");
    let _outlive_the_node = (first.add_packet_forwarder(key, Queue(mpsc::channel(1).0))?, first.watch_connections());
    first.shutdown().await?;

    let second = Node::start(&config, &[]).await?;
    assert_eq!(second.ready().epoch, epoch + 1);
    cluster.wait_healthy("a-1", DEADLINE).await?;
    cluster.causeway_json("a-1", &["node", "evict", "b-1"]).await?;
    timeout(DEADLINE, second.stopped()).await?;
    assert_eq!(second.send(packet(key, key, b"late")), Err(Error::Stopped));
    let cause = second.shutdown().await.unwrap_err();
    assert!(cause.to_string().contains("evicted"), "{cause}");
    cluster.finish(&["a-1"], &Expected::default().line("is evicted from the fleet")).await
}
