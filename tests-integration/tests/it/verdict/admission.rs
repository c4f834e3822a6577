//! An admission source fails, or refuses its own clients.

use causeway_proto::key::{NodePrivate, NodePublic};

use super::*;
use crate::verify_service::VerifyService;

/// Admits only the networks `main` and `guest`, without stored approvals.
async fn apply_networks(cluster: &Cluster, main: &VerifyService, guests: &VerifyService) -> anyhow::Result<()> {
    let networks =
        format!("{{ name = 'main', verify_url = '{}' }}, {{ name = 'guest', verify_url = '{}' }}", main.url, guests.url);
    apply_policy(cluster, &format!("[admission]\ndefault_network = false\nstale_seconds = 0\nnetworks = [{networks}]")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_networks_outage_stops_only_the_drains_that_would_cut_off_its_clients() -> anyhow::Result<()> {
    let [member, guest] = [(); 2].map(|()| NodePrivate::generate());
    let main = VerifyService::start(vec![member.public()]).await?;
    let guests = VerifyService::start(vec![guest.public()]).await?;
    let cluster = Cluster::start(2, 1, &[]).await?;
    apply_networks(&cluster, &main, &guests).await?;
    let _member = TestClient::connect_as(&cluster, "b-1", member).await?;
    let guest = TestClient::connect_as(&cluster, "b-1", guest).await?;

    guests.fail();
    ensure!(!wait_verdicts(&cluster, &[Verdict::Verified; 2], &["admission_unavailable"; 2]).await?.healthy);
    let (seen, text) = wait_causes(&cluster, &["admission_unavailable"]).await?;
    ensure!(seen["ok"] == false && text.starts_with("Clients can connect to 2 of 2 relays. A network's admission"), "{text}");
    ensure!(readiness(&cluster, "a-1").await? == 200);
    let drain = cluster.causeway("a-1", &["node", "drain", "b-1"]).await?;
    ensure!(!drain.status.success() && String::from_utf8_lossy(&drain.stderr).contains("of network guest"), "{drain:?}");

    guest.close().await;
    let new = cluster.dir().join("causewayd");
    other_build(&cluster.programs().causewayd(), &new)?;
    let (succeeded, said) = roll_out(&cluster, &new, "60s").await?;
    ensure!(succeeded && said.matches("installing").count() == 2, "{said}");
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission_unavailable")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_forgets_its_clients_is_a_failure_and_one_that_is_down_stops_no_drain() -> anyhow::Result<()> {
    let keys = [(); 3].map(|()| NodePrivate::generate());
    let members: Vec<NodePublic> = keys.iter().map(NodePrivate::public).collect();
    let source = VerifyService::start(members.clone()).await?;
    let cluster = Cluster::start(2, 1, &[]).await?;
    let times = "allow_seconds = 1\ndeny_seconds = 1\nrecheck_seconds = 1";
    apply_policy(&cluster, &format!("[admission]\nsources = ['verify_url']\nverify_url = '{}'\n{times}", source.url)).await?;
    let connect = async |key: &NodePrivate| TestClient::connect_as(&cluster, "b-1", key.clone()).await;
    let _clients = futures::future::try_join_all(keys.iter().map(connect)).await?;

    source.allow(Vec::new());
    wait_verdicts(&cluster, &[Verdict::Failing; 2], &["approvals_withdrawn"; 2]).await?;
    let (_, text) = wait_causes(&cluster, &["approvals_withdrawn"]).await?;
    ensure!(text.starts_with("New clients cannot connect."), "{text}");
    source.allow(members);
    wait_verdicts(&cluster, &[Verdict::Verified; 2], &[]).await?;

    let _client = connect(&keys[0]).await?;
    source.fail();
    wait_verdicts(&cluster, &[Verdict::Failing; 2], &["admission_unavailable"; 2]).await?;
    cluster.causeway_json("a-1", &["node", "drain", "b-1"]).await?;
    TestClient::connect_as(&cluster, "a-1", keys[0].clone()).await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("approvals_withdrawn").line("admission_unavailable")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_with_a_working_source_stays_while_it_has_clients_of_that_network() -> anyhow::Result<()> {
    let key = NodePrivate::generate();
    let cluster = Cluster::start(2, 1, &[]).await?;
    let [working, broken] = [VerifyService::start(vec![key.public()]).await?, VerifyService::start(vec![key.public()]).await?];
    for (node, source) in [("a-1", &broken), ("b-1", &working)] {
        restart_with(&cluster, node, &format!("admission.networks=[{{ name = 'acme', verify_url = '{}' }}]", source.url)).await?;
    }
    // This leaves an approval at a-1, which lasts only an hour into the outage.
    TestClient::connect_as(&cluster, "a-1", key.clone()).await?.close().await;
    let client = TestClient::connect_as(&cluster, "b-1", key).await?;
    broken.fail();
    wait_for("the outage", DEADLINE, async || {
        Ok(status(&cluster).await?.problems.iter().any(|problem| problem.contains("network acme")).then_some(()))
    })
    .await?;

    let drain = cluster.causeway("a-1", &["node", "drain", "b-1"]).await?;
    ensure!(!drain.status.success() && String::from_utf8_lossy(&drain.stderr).contains("of network acme"), "{drain:?}");
    client.close().await;
    let drain = cluster.causeway("a-1", &["node", "drain", "b-1", "--wait", "30s"]).await?;
    let has_warned = String::from_utf8_lossy(&drain.stderr).contains("new clients of network acme are refused");
    ensure!(drain.status.success() && has_warned, "{drain:?}");
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission_unavailable").line("admission_differs")).await
}
