//! DERP inside a session.

use causeway_client::{ClientBuilder, Connection, Event};
use causeway_proto::key::{NodePrivate, NodePublic};

use super::*;

/// One login, while no connection lives for longer than a second.
#[tokio::test(flavor = "multi_thread")]
async fn packets_flow_on_while_every_connection_is_cut() -> anyhow::Result<()> {
    let (cluster, door) = fleet("127.0.0.1:1", &[]).await?;
    let proxy = through(door, "after=700ms+-300ms how=rst").await?;
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let trust = Trust::ca_file(&cluster.ready().ca_file)?;
    let connect = async |address: SocketAddr| {
        let tunnel = Tunnel::to(Endpoint::at(address, "a-1.causeway.test")).trust(trust.clone()).start(&tasks, &cancel);
        let key = NodePrivate::generate();
        let connection = ClientBuilder::new(key.clone()).tunnel(tunnel).connect(&tasks, &cancel).await?;
        anyhow::Ok((key.public(), connection))
    };
    let ((here, mut receiver), (there, mut sender)) = (connect(proxy.address()).await?, connect(door).await?);
    let mut number = 0_u32;
    while proxy.connections() < 10 {
        number += 1;
        let says = number.to_be_bytes();
        sender.sender().send(&here, &says).await?;
        ensure!(packet(&mut receiver).await? == (there, says.to_vec()), "{number}");
        receiver.sender().send(&there, &says).await?;
        ensure!(packet(&mut sender).await? == (here, says.to_vec()), "{number}");
    }
    drop((receiver, sender));
    cancel.cancel();
    cluster.finish(&["a-1"], &Expected::default()).await
}

async fn packet(connection: &mut Connection) -> anyhow::Result<(NodePublic, Vec<u8>)> {
    loop {
        if let Event::Packet { src, payload } = timeout(DEADLINE, connection.recv()).await?? {
            return Ok((src, payload.to_vec()));
        }
    }
}

/// A node that ends says so, and one that was killed is noticed: the client comes back by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_comes_back_when_its_node_does() -> anyhow::Result<()> {
    let (cluster, door) = fleet("127.0.0.1:1", &[&format!("turbo.listen={}", unused_address()?)]).await?;
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let trust = Trust::ca_file(&cluster.ready().ca_file)?;
    let tunnel = Tunnel::to(Endpoint::at(door, "a-1.causeway.test")).trust(trust).start(&tasks, &cancel);
    drop(tunnel.connect("derp").await?);
    for how in ["stop", "kill"] {
        match how {
            "stop" => cluster.stop("a-1").await?,
            _ => cluster.kill("a-1").await?,
        }
        cluster.start_node("a-1").await?;
        drop(timeout(DEADLINE, tunnel.connect("derp")).await.with_context(|| how)??);
    }
    cancel.cancel();
    cluster.finish(&["a-1"], &Expected::default()).await
}
