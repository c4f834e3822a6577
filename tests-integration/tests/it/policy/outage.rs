//! An admission service fails, and nodes restart or die meanwhile.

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
    Ok(())
}
