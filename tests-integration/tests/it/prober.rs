//! The nodes' probes of each other.

use std::net::SocketAddrV4;

use anyhow::ensure;
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::key::{MeshKey, NodePrivate};
use causeway_rpc::v1::{ClusterStatus, GetClusterStatusRequest};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::ports;
use futures::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink};
use tokio::net::{TcpListener, TcpStream};

const NODES: [&str; 3] = ["a-1", "b-1", "c-1"];

async fn total(cluster: &Cluster, metric: &str, labels: &[(&str, &str)]) -> anyhow::Result<f64> {
    let mut total = 0.0;
    for node in NODES {
        total += cluster.metrics(node).await?.sum(metric, labels).unwrap_or_default();
    }
    Ok(total)
}

/// Waits until every node has had a packet back from each node, twice.
pub(crate) async fn wait_two_rounds(cluster: &Cluster) -> anyhow::Result<()> {
    let round_trips = async |node| {
        anyhow::Ok(cluster.metrics(node).await?.sum("causeway_probe_round_trip_seconds_count", &[]).unwrap_or_default())
    };
    let mut wanted = Vec::new();
    for node in NODES {
        wanted.push(round_trips(node).await? + 6.0);
    }
    for (node, wanted) in NODES.into_iter().zip(wanted) {
        wait_for(&format!("probes by {node}"), DEADLINE, async || Ok((round_trips(node).await? >= wanted).then_some(()))).await?;
    }
    Ok(())
}

pub(crate) async fn status(cluster: &Cluster) -> anyhow::Result<ClusterStatus> {
    Ok(cluster.operator("a-1").await?.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner())
}

pub(crate) async fn restart_with(cluster: &Cluster, node: &str, set: &str) -> anyhow::Result<()> {
    cluster.stop(node).await?;
    cluster.reconfigure(node, &[set])?;
    cluster.start_node(node).await
}

/// Leaves `a-1` with only a new mesh key, while the others still have the old one beside it.
async fn rotate_halfway(cluster: &Cluster) -> anyhow::Result<()> {
    let next = cluster.dir().join("next.key");
    causeway_ops::internals::write_atomically(&next, &MeshKey::generate().expose_hex(), 0o600)?;
    let set = async |node: &str, field: &str| {
        let config = cluster.node_dir(node).join("node.toml");
        let text = std::fs::read_to_string(&config)?;
        let others: Vec<&str> =
            text.lines().filter(|line| !line.starts_with("mesh_key_next") && !line.starts_with(field)).collect();
        std::fs::write(&config, format!("{field} = {next:?}\n{}", others.join("\n")))?;
        cluster.causeway_json(node, &["node", "reload"]).await
    };
    for node in NODES {
        set(node, "mesh_key_next_file").await?;
    }
    wait_for("all nodes to use the next key", DEADLINE, async || {
        Ok(status(cluster).await?.mesh_key_rotation.filter(|rotation| rotation.next_key_in_use).map(drop))
    })
    .await?;
    set("a-1", "mesh_key_file").await.map(drop)
}

/// Makes the logins for region `c` arrive at `a-1`, which is one of the nodes that probe it.
async fn balance_c_to_a(cluster: &Cluster) -> anyhow::Result<()> {
    let listeners = &cluster.node("a-1").listeners;
    let (derp, stun): (SocketAddrV4, SocketAddrV4) = (listeners.derp.parse()?, listeners.stun.parse()?);
    let balancer = format!("ipv4 = '{}', derp_port = {}, stun_port = {}", derp.ip(), derp.port(), stun.port());
    let file = cluster.dir().join("map.toml");
    std::fs::write(&file, format!("[regions.903]\nmode = 'balanced'\nbalancer = {{ host_name = 'localhost', {balancer} }}"))?;
    cluster.causeway_json("a-1", &["derpmap", "apply", &file.to_string_lossy()]).await.map(drop)
}

/// Forwards TLS connections to `node` until the client sends a large data record while `is_lossy`, like a path with a too small MTU.
/// Logins are smaller.
pub(crate) async fn forward_without_packets(listener: TcpListener, node: SocketAddrV4, is_lossy: impl Fn() -> bool) {
    const APPLICATION_DATA: u8 = 23;
    let forward = async |mut client: TcpStream| -> std::io::Result<()> {
        let mut node = TcpStream::connect(node).await?;
        let ((mut from_client, mut to_client), (mut from_node, mut to_node)) = (client.split(), node.split());
        let upstream = async {
            loop {
                let mut record = vec![0; 5];
                from_client.read_exact(&mut record).await?;
                let len = usize::from(u16::from_be_bytes([record[3], record[4]]));
                if record[0] == APPLICATION_DATA && len > 1_000 && is_lossy() {
                    return copy(&mut from_client, &mut sink()).await;
                }
                record.resize(5 + len, 0);
                from_client.read_exact(&mut record[5..]).await?;
                to_node.write_all(&record).await?;
            }
        };
        tokio::select! {
            done = upstream => done.map(drop),
            done = copy(&mut from_node, &mut to_client) => done.map(drop),
        }
    };
    let clients = futures::stream::unfold(listener, async |listener| Some((listener.accept().await.ok()?.0, listener)));
    clients.for_each_concurrent(None, async |client| drop(forward(client).await)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_pass_closed_admission_uncounted_and_find_a_wrong_port_and_lost_packets() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let list = dir.path().join("allow");
    std::fs::write(&list, NodePrivate::generate().public().to_text())?;
    let file = format!("admission.allow_file={}", list.display());
    let sets = ["prober.interval_seconds=1", "admission.sources=allow_file", &file];
    let cluster = Cluster::start(3, 1, &sets).await?;

    wait_two_rounds(&cluster).await?;
    let seen = status(&cluster).await?;
    ensure!(seen.healthy && seen.warnings.is_empty() && seen.clients == 0, "{seen:?}");
    let usage = cluster.causeway_json("a-1", &["usage"]).await?;
    ensure!(usage["rows"] == serde_json::json!([]), "{usage}");
    let scrape = cluster.metrics("a-1").await?;
    let is_trace =
        |name: &&str| ["refus", "dropped", "admission_decisions", "derp_logins", "stale"].iter().any(|part| name.contains(part));
    let traces: Vec<&str> = scrape.names().filter(is_trace).filter(|name| scrape.sum(name, &[]) != Some(0.0)).collect();
    ensure!(traces.is_empty(), "{traces:?}");

    let endpoint = Endpoint::at(cluster.node("a-1").listeners.derp.parse()?, "a-1.causeway.test");
    let key = NodePrivate::generate();
    let stranger = ClientBuilder::new(key.clone()).endpoint(endpoint).prober(true).app_name("causeway-prober/0123456789abcdef");
    ensure!(TestClient::connect_by(stranger.ca_file(&cluster.ready().ca_file)?, "a-1", key).await.is_err());

    let refused = async || total(&cluster, "causeway_derp_logins_refused_total", &[("reason", "denied")]).await;
    wait_for("the stranger's refusal", DEADLINE, async || Ok((refused().await? > 0.0).then_some(()))).await?;

    let derp: SocketAddrV4 = cluster.node("c-1").listeners.derp.parse()?;
    let wrong = ports::spare(*derp.ip())?;
    restart_with(&cluster, "c-1", &format!("advertise.derp_port={}", wrong.port())).await?;
    wait_for("a failure of c-1", DEADLINE, async || {
        let seen = status(&cluster).await?;
        let is_cause =
            |text: &String| text.contains("`c-1` fails the probes of") && text.contains("nothing listens on the DERP port");
        Ok((!seen.healthy && seen.problems.iter().any(is_cause)).then_some(()))
    })
    .await?;
    let listener = TcpListener::bind(wrong).await?;
    let loss = wait_for("the loss of packets at c-1", DEADLINE, async || {
        let findings = status(&cluster).await?.health.unwrap_or_default().findings;
        Ok(findings.into_iter().find(|finding| (&*finding.code, &*finding.node) == ("packet_lost", "c-1")))
    });
    let loss = tokio::select! {
        loss = loss => loss?,
        () = forward_without_packets(listener, derp, || true) => anyhow::bail!("the proxy has stopped"),
    };
    ensure!(loss.message.contains("from the target to the prober"), "{loss:?}");
    restart_with(&cluster, "c-1", &format!("advertise.derp_port={}", derp.port())).await?;
    wait_two_rounds(&cluster).await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;

    balance_c_to_a(&cluster).await?;
    rotate_halfway(&cluster).await?;
    wait_two_rounds(&cluster).await?;
    ensure!(refused().await? < 2.0, "a prober was refused during the rotation");
    // Nodes try the next key on each other before all have it.
    cluster.finish(&NODES, &Expected::default().line("wrong mesh key").line("previous_entry_served")).await
}
