//! Clients that go away: how it affects their peers, and what the operator learns.

use anyhow::ensure;
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::Expected;
use futures::future::join_all;
use tokio::net::{TcpListener, TcpStream};

#[tokio::test(flavor = "multi_thread")]
async fn a_server_stays_connected_when_hundreds_of_its_peers_leave_together() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let (mut server, mut peers) = (TestClient::connect(&cluster, "a-1").await?, Vec::new());
    cluster.wait_route("b-1", server.key()).await?;
    for _ in 0..400 {
        let peer = TestClient::connect(&cluster, "b-1").await?;
        peer.send(server.key(), b"hello").await?;
        server.expect(peer.key(), b"hello").await?;
        peers.push(peer);
    }
    let keys = Vec::from_iter(peers.iter().map(TestClient::key));
    join_all(peers.into_iter().map(TestClient::close)).await;
    for key in keys {
        server.expect_gone(key, DEADLINE).await?;
    }
    server.ping().await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

/// Connects to `b-1` through a proxy, which then ends the connection without a TLS alert. Returns the start of the key.
async fn connect_and_go(cluster: &Cluster, resets: bool) -> anyhow::Result<String> {
    let (proxy, key) = (TcpListener::bind("127.0.0.1:0").await?, NodePrivate::generate());
    let endpoint = Endpoint::at(proxy.local_addr()?, "b-1.causeway.test");
    let builder = ClientBuilder::new(key.clone()).endpoint(endpoint).ca_file(&cluster.ready().ca_file)?;
    let mut node = TcpStream::connect(&cluster.node("b-1").listeners.derp).await?;
    let login = async {
        let mut client = TestClient::connect_by(builder, "b-1", key).await?;
        cluster.wait_route("a-1", client.key()).await?;
        client.ping().await.map(|_| client)
    };
    let client = tokio::select! {
        client = login => client?,
        ended = async { tokio::io::copy_bidirectional(&mut proxy.accept().await?.0, &mut node).await } => anyhow::bail!("{ended:?}"),
    };
    if resets {
        node.set_zero_linger()?;
    }
    Ok(format!("{:.16}", client.key().to_text()))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_a_machine_that_lost_its_connection_but_none_that_closed_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let (closed, lost) = (connect_and_go(&cluster, false).await?, connect_and_go(&cluster, true).await?);
    let said = cluster.wait_says("a-1", "status", Some(0), &lost).await?;
    ensure!(said.contains("note: 1 machine has lost") && !said.contains(&closed) && !said.contains("warning"), "{said}");
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
