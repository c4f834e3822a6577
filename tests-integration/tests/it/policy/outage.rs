//! An admission service fails, and nodes restart or die meanwhile.

use causeway_client::{ClientBuilder, Endpoint};
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::verify_service::{TOKEN, VerifyService};

#[tokio::test(flavor = "multi_thread")]
async fn approvals_survive_restarts_and_failover_but_not_a_denial() -> anyhow::Result<()> {
    let [laptop, sold, guest] = [(); 3].map(|()| NodePrivate::generate());
    let service = VerifyService::start(vec![laptop.public(), sold.public()]).await?;
    let url = &service.url;

    let cluster = Cluster::start(2, 1, &[]).await?;
    let file = write(cluster.dir(), "policy.toml", &format!("[[admission.networks]]\nname = 'acme'\nverify_url = '{url}'\n"))?;
    let applied = expect(&cluster.causeway("a-1", &["policy", "apply", &file]).await?, 0, "on 2 of 2")?;
    let shown = expect(&cluster.causeway("b-1", &["policy", "get"]).await?, 0, "verify?fleet:acme.query")?;
    let network_of = async |node: &str, key: &NodePrivate| {
        let client = TestClient::connect_as(&cluster, node, key.clone()).await?;
        cluster.wait_held(&[node], client.key(), node, DEADLINE).await?;
        let found = cluster.causeway_json(node, &["presence", "get", &client.key().to_text()]).await?;
        anyhow::Ok(found["network"].as_str().unwrap_or("default").to_owned())
    };
    ensure!(network_of("a-1", &sold).await? == "acme" && network_of("a-1", &laptop).await? == "acme");
    let stored = cluster.node_dir("b-1").join("data/approvals");
    let has = |file: &Path, part: &[u8]| fs::read(file).unwrap_or_default().windows(part.len()).any(|window| window == part);
    wait_for("b-1 to store them", DEADLINE, async || Ok(has(&stored, laptop.public().as_bytes()).then_some(()))).await?;
    service.allow(vec![laptop.public()]);
    ensure!(network_of("b-1", &sold).await? == "default", "a stored approval counts although the source works");

    // b-1 has never seen the laptop.
    service.fail();
    cluster.kill("a-1").await?;
    cluster.stop("b-1").await?;
    cluster.start_node("b-1").await?;
    for (key, network) in [(&laptop, "acme"), (&sold, "default"), (&guest, "default")] {
        ensure!(network_of("b-1", key).await? == network);
    }

    // Once its approval has expired, a member is refused rather than moved. The edit keeps the secret.
    cluster.start_node("a-1").await?;
    let file = write(cluster.dir(), "policy.toml", &format!("admission.stale_seconds = 0\n{shown}"))?;
    cluster.wait_agreed().await?;
    expect(&cluster.causeway("a-1", &["policy", "apply", "--yes", &file]).await?, 0, "revision 2")?;
    ensure!(!admits(&cluster, "a-1", &laptop).await);
    service.allow(vec![laptop.public()]);
    ensure!(network_of("a-1", &laptop).await? == "acme");

    ensure!(!applied.contains(TOKEN) && !shown.contains(TOKEN));
    let leaked = files_below(&cluster.node_dir("a-1"))?.into_iter().find(|file| has(file, TOKEN.as_bytes()));
    ensure!(leaked.is_none(), "{leaked:?} has the secret");
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission_unavailable")).await
}

/// Logs in through a forwarder, so that the node sees another address than usual.
async fn admits_from_elsewhere(cluster: &Cluster, node: &str, key: &NodePrivate) -> anyhow::Result<bool> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = Endpoint::at(listener.local_addr()?, &format!("{node}.causeway.test"));
    let builder = ClientBuilder::new(key.clone()).endpoint(endpoint).ca_file(&cluster.ready().ca_file)?;
    let forward = async {
        let (mut client, _) = listener.accept().await?;
        let socket = TcpSocket::new_v4()?;
        socket.bind("127.0.0.77:0".parse()?)?;
        let mut relay = socket.connect(cluster.node(node).listeners.derp.parse()?).await?;
        drop(tokio::io::copy_bidirectional(&mut client, &mut relay).await);
        anyhow::Ok(false)
    };
    tokio::select! {
        closed = forward => closed,
        login = TestClient::connect_by(builder, node, key.clone()) => Ok(login.is_ok()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_headscales_clients_change_their_address_during_an_outage_also_after_a_restart() -> anyhow::Result<()> {
    let [phone, laptop, stranger] = [(); 3].map(|()| NodePrivate::generate());
    let headscale = VerifyService::start_as_headscale(vec![phone.public()]).await?;
    let other = VerifyService::start(vec![laptop.public()]).await?;
    let cluster = Cluster::start(2, 1, &[]).await?;
    let policy = format!(
        "[admission]\nsources = ['verify_url']\nverify_url = '{}'\nnetworks = [{{ name = 'acme', verify_url = '{}' }}]\n",
        headscale.url, other.url
    );
    expect(
        &cluster.causeway("a-1", &["policy", "apply", &write(cluster.dir(), "policy.toml", &policy)?]).await?,
        0,
        "on 2 of 2",
    )?;
    ensure!(admits(&cluster, "a-1", &laptop).await && admits(&cluster, "a-1", &phone).await);

    headscale.fail();
    other.fail();
    let roams = async || Ok(admits_from_elsewhere(&cluster, "b-1", &phone).await?.then_some(()));
    wait_for("the phone at b-1", DEADLINE, roams).await?;
    for node in ["a-1", "b-1"] {
        cluster.stop(node).await?;
    }
    cluster.start_node("b-1").await?;
    wait_for("the phone after a restart", DEADLINE, roams).await?;
    ensure!(admits(&cluster, "b-1", &laptop).await);
    for refused in [&laptop, &stranger] {
        ensure!(!admits_from_elsewhere(&cluster, "b-1", refused).await?);
    }
    cluster.start_node("a-1").await?;
    cluster.wait_agreed().await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission_unavailable")).await
}
