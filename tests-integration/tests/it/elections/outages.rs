//! What the log says about a lost peer or quorum.

use anyhow::ensure;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::{Expected, OUTAGES, wait_logged};
use causeway_tests_integration::proxy::MeshProxies;

fn lines(cluster: &Cluster, node: &str) -> anyhow::Result<Vec<String>> {
    Ok(std::fs::read_to_string(&cluster.node(node).log)?.lines().map(str::to_owned).collect())
}

/// Waits until `count` lines have all of `words`, and fails if there are more.
async fn wait_lines(cluster: &Cluster, node: &str, words: &[&str], count: usize) -> anyhow::Result<()> {
    let found = wait_logged(&cluster.node(node).log, words, count).await?;
    ensure!(found.len() == count, "{found:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_peer_and_a_lost_quorum_are_logged_when_they_begin_and_when_they_end() -> anyhow::Result<()> {
    // The leader survives, because it is the one that retries proposals.
    let (cluster, [leader, others @ ..]) = super::start().await?;
    for round in 1..=2 {
        let before = lines(&cluster, leader)?.len();
        for other in others {
            cluster.kill(other).await?;
        }
        wait_lines(&cluster, leader, &[" WARN ", "quorum", others[0], others[1]], round).await?;
        let outage = lines(&cluster, leader)?.split_off(before);
        let mut texts: Vec<&str> = outage.iter().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
        texts.sort_unstable();
        // A connection to a dying process may fail twice. A line in a retry loop has appeared five times by now.
        ensure!(texts.chunk_by(|a, b| a == b).all(|same| same.len() <= 2), "a line repeats: {outage:#?}");
        // This takes 30 s for a peer that died before the leader's first check of it.
        for other in others {
            wait_lines(&cluster, leader, &[" WARN ", "lost a peer", &format!("peer=\"{other}\"")], round).await?;
        }
        for other in others {
            cluster.start_node(other).await?;
        }
        wait_lines(&cluster, leader, &[" INFO ", "quorum again"], round).await?;
        for other in others {
            wait_lines(&cluster, leader, &[" INFO ", "reachable again", other], round).await?;
        }
        cluster.wait_healthy(leader, DEADLINE).await?;
    }
    cluster.finish(&[leader], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_stop_is_no_loss_but_a_later_crash_is() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    // A node with a client that waits for its restart exits sooner.
    let client = TestClient::connect(&cluster, "b-1").await?;
    for node in ["b-1", "c-1"] {
        cluster.stop(node).await?;
        wait_lines(&cluster, "a-1", &[" INFO ", "has shut down", node], 1).await?;
        cluster.start_node(node).await?;
        wait_lines(&cluster, "a-1", &[" INFO ", "reachable again", node], 1).await?;
        cluster.wait_healthy(node, DEADLINE).await?;
    }
    for node in ["a-1", "b-1", "c-1"] {
        wait_lines(&cluster, node, &[" WARN ", OUTAGES], 0).await?;
    }
    cluster.kill("c-1").await?;
    wait_lines(&cluster, "a-1", &[" WARN ", "lost a peer", "c-1"], 1).await?;
    cluster.causeway_json("a-1", &["node", "evict", "c-1"]).await?;
    wait_lines(&cluster, "a-1", &[" INFO ", "no longer in the fleet", "c-1"], 1).await?;
    drop(client);
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_link_is_logged_with_the_node_that_bridges_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    // The node that shuts down comes back behind a broken link.
    cluster.stop("b-1").await?;
    proxies.cut("a-1", "b-1").await;
    cluster.start_node("b-1").await?;
    wait_lines(&cluster, "a-1", &[" WARN ", "peer=\"b-1\"", "reachable_via=\"c-1\""], 1).await?;
    proxies.restore().await;
    proxies.restart(&cluster, "b-1").await?;
    cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}
