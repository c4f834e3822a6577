//! Several networks on one fleet: isolation, names, usage and limits.

mod headscale;
mod limits;
mod names;
mod revocation;
mod usage;
mod wire;

use std::fmt::Write as _;
use std::process::Output;

use anyhow::{Context as _, ensure};
use causeway_proto::derp::frame::PeerGoneReason;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_proto::packet::DISCO_MAGIC;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A network with a key list: its name, further fields of its table, and its machines as `NAME, USER`.
type Listed<'a> = (&'a str, &'a str, &'a [&'a str]);

/// A fleet with one node in each region, whose networks have key lists.
struct Fleet {
    cluster: Cluster,
    /// By `NETWORK/NAME`.
    keys: Vec<(String, NodePrivate)>,
    lists: TempDir,
}

impl Fleet {
    async fn start(regions: u32, networks: &[Listed<'_>], sets: &[&str]) -> anyhow::Result<Self> {
        let (lists, mut keys, mut tables) = (tempfile::tempdir()?, Vec::new(), String::new());
        for (network, fields, machines) in networks {
            let (file, mut list) = (lists.path().join(network), String::new());
            for machine in *machines {
                let key = NodePrivate::generate();
                writeln!(list, "{} {machine}", key.public().to_text())?;
                keys.push((format!("{network}/{}", machine.split(',').next().unwrap()), key));
            }
            std::fs::write(&file, list)?;
            write!(tables, "{{ name = '{network}', allow_file = '{}'{fields} }},", file.display())?;
        }
        let cluster = Cluster::start(regions, 1, &[&[&*format!("admission.networks=[{tables}]")], sets].concat()).await?;
        Ok(Self { cluster, keys, lists })
    }

    async fn connect(&self, machine: &str, node: &str) -> anyhow::Result<TestClient> {
        let (_, key) = self.keys.iter().find(|(name, _)| name == machine).context("an unknown machine")?;
        let client = TestClient::connect_as(&self.cluster, node, key.clone()).await?;
        self.cluster.wait_route(node, client.key()).await?;
        Ok(client)
    }

    async fn delivers(&self, from: &TestClient, to: &mut TestClient, payload: &[u8]) -> anyhow::Result<()> {
        self.cluster.wait_route(from.node(), to.key()).await?;
        from.send(to.key(), payload).await?;
        to.expect(from.key(), payload).await
    }
}

/// What a relay takes for a disco packet.
fn disco() -> Vec<u8> {
    [&DISCO_MAGIC[..], &[0; 100]].concat()
}

/// Checks that `to` looks disconnected to `from`.
async fn is_hidden(cluster: &Cluster, from: &mut TestClient, to: NodePublic) -> anyhow::Result<()> {
    cluster.wait_route(from.node(), to).await?;
    from.send(to, b"data").await?;
    from.send(to, &disco()).await?;
    ensure!(from.expect_gone(to, DEADLINE).await? == PeerGoneReason::NotHere);
    Ok(())
}

/// The exit code, standard output and standard error.
fn outcome(output: &Output) -> (Option<i32>, String, String) {
    let [printed, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    (output.status.code(), printed, errors)
}

/// The node's entry in `causeway budget`, even if others do not answer.
async fn budget_of(cluster: &Cluster, node: &str) -> anyhow::Result<Value> {
    let report: Value = serde_json::from_slice(&cluster.causeway(node, &["budget", "-o", "json"]).await?.stdout)?;
    report["nodes"].as_array().into_iter().flatten().find(|budget| budget["node"] == node).cloned().context("no budget")
}

/// The bytes that the machine or the user called `name` has sent and received, by the fleet's report.
pub(crate) async fn used_by(cluster: &Cluster, network: &str, name: &str) -> anyhow::Result<[u64; 2]> {
    let report = cluster.causeway_json("a-1", &["usage", "--by=machine", "--network", network]).await?;
    let row = report["rows"].as_array().into_iter().flatten().find(|row| row["machine"] == name || row["user"] == name);
    let row = row.with_context(|| format!("no row for {name}: {report}"))?;
    Ok(["sent_bytes", "received_bytes"].map(|column| row[column].as_u64().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn networks_are_isolated_on_one_node_and_across_nodes_unless_they_are_peers() -> anyhow::Result<()> {
    let networks: [Listed; 3] =
        [("acme", "", &["laptop", "nas"]), ("home", "", &["phone", "tv"]), ("support", ", peers = ['acme']", &["desk"])];
    let fleet = Fleet::start(2, &networks, &[]).await?;
    let cluster = &fleet.cluster;
    let (mut laptop, mut nas) = (fleet.connect("acme/laptop", "a-1").await?, fleet.connect("acme/nas", "b-1").await?);
    let (mut phone, mut tv) = (fleet.connect("home/phone", "a-1").await?, fleet.connect("home/tv", "b-1").await?);
    let (mut desk, mut stranger) = (fleet.connect("support/desk", "a-1").await?, TestClient::connect(cluster, "a-1").await?);

    for outsider in [&mut phone, &mut stranger] {
        is_hidden(cluster, outsider, laptop.key()).await?;
        is_hidden(cluster, outsider, nas.key()).await?;
    }
    is_hidden(cluster, &mut nas, stranger.key()).await?;
    is_hidden(cluster, &mut desk, tv.key()).await?;

    // These are the first packets that arrive, and the refusals above have not hidden anybody from its own network.
    fleet.delivers(&laptop, &mut nas, b"across nodes").await?;
    fleet.delivers(&nas, &mut laptop, b"and back").await?;
    fleet.delivers(&phone, &mut tv, b"at home").await?;
    fleet.delivers(&desk, &mut nas, b"to a peer").await?;
    fleet.delivers(&laptop, &mut desk, b"from a peer").await?;
    fleet.delivers(&TestClient::connect(cluster, "b-1").await?, &mut stranger, b"in the default network").await?;

    // Only those who have received from a client learn that it left.
    let gone = nas.key();
    nas.close().await;
    ensure!(laptop.expect_gone(gone, DEADLINE).await? == PeerGoneReason::Disconnected);
    stranger.ping().await?;
    ensure!(stranger.expect_gone(gone, std::time::Duration::ZERO).await.is_err(), "another network got a presence notice");

    let trace = cluster.causeway_json("b-1", &["trace", "phone.home.ts.net.", "laptop"]).await?;
    ensure!(trace["delivered"] == false && trace.to_string().contains("home, which is isolated from"), "{trace}");
    let isolated = cluster.metrics("b-1").await?.sum("causeway_network_isolated_packets_total", &[("network", "acme")]);
    ensure!(isolated == Some(4.0), "{isolated:?}");

    // A machine that moves to another list is in that network from then on.
    let list = |network: &str| fleet.lists.path().join(network);
    std::fs::write(list("acme"), format!("{} laptop\n{} phone\n", laptop.key().to_text(), phone.key().to_text()))?;
    ensure!(phone.packet_within(DEADLINE).await.is_err(), "the client stays in its old network");
    fleet.delivers(&fleet.connect("home/phone", "a-1").await?, &mut laptop, b"moved").await?;
    fleet.cluster.finish(&["a-1", "b-1"], &Expected::default().line("networks_overlap")).await
}
