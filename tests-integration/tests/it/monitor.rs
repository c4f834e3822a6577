//! The `Monitor` service of real nodes: health, statistics and the event log.

use std::fs;
use std::ops::RangeInclusive;

use anyhow::{Context as _, ensure};
use causeway_proto::key::NodePrivate;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use causeway_rpc::wire::monitor::{Client, Event, Fleet, GetFleetRequest, ListClientsRequest, ListEventsRequest};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, channel_to, wait_for};
use causeway_tests_integration::logs::Expected;
use tonic::transport::Channel;

async fn monitor(cluster: &Cluster, node: &str) -> anyhow::Result<MonitorClient<Channel>> {
    channel_to(cluster.node(node).listeners.operator_socket.as_ref()).await.map(MonitorClient::new)
}

async fn wait_fleet(cluster: &Cluster, node: &str, what: &str, is: impl Fn(&Fleet) -> bool) -> anyhow::Result<Fleet> {
    let (mut monitor, mut seen) = (monitor(cluster, node).await?, Fleet::default());
    let waited = wait_for(what, DEADLINE, async || {
        seen = monitor.get_fleet(GetFleetRequest { with_history: true }).await?.into_inner();
        Ok(is(&seen).then_some(()))
    });
    waited.await.with_context(|| format!("{seen:#?}"))?;
    Ok(seen)
}

/// Waits until the log of `node` has an event of this kind and code about `about`, and returns the log.
async fn wait_event(cluster: &Cluster, node: &str, [kind, code, about]: [&str; 3]) -> anyhow::Result<Vec<Event>> {
    let (mut monitor, mut seen) = (monitor(cluster, node).await?, Vec::new());
    let what = format!("{kind} {code} {about} at {node}");
    let waited = wait_for(&what, DEADLINE, async || {
        seen = monitor.list_events(ListEventsRequest::default()).await?.into_inner().events;
        Ok(seen.iter().any(|event| event.kind == kind && event.code == code && event.node == about).then_some(()))
    });
    waited.await.with_context(|| format!("{seen:#?}"))?;
    Ok(seen)
}

/// The fleet's state, then each node's.
fn states(fleet: &Fleet) -> Vec<&str> {
    fleet.health.iter().map(|health| &*health.state).chain(fleet.nodes.iter().map(|node| &*node.state)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_is_no_failure_and_the_events_outlive_every_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    cluster.causeway_json("b-1", &["node", "drain", "c-1"]).await?;
    cluster.stop("c-1").await?;
    let planned = |fleet: &Fleet| states(fleet) == ["maintenance", "up", "up", "maintenance"] && fleet.nodes[2].stats.is_none();
    let fleet = wait_fleet(&cluster, "a-1", "maintenance", planned).await?;
    ensure!(fleet.nodes[2].lease.is_some() && fleet.health.is_some_and(|health| health.voters_may_fail == 0));
    let status = String::from_utf8(cluster.causeway("a-1", &["cluster", "status"]).await?.stdout)?;
    ensure!(status.contains("in planned maintenance") && status.contains("[node_maintenance]"), "{status}");
    ensure!(!status.contains("problem"), "{status}");
    wait_event(&cluster, "a-1", ["raised", "node_maintenance", "c-1"]).await?;

    // A second fault is a failure, and is recorded without a quorum.
    cluster.kill("b-1").await?;
    wait_fleet(&cluster, "a-1", "the failure", |fleet| states(fleet) == ["failing", "up", "down", "maintenance"]).await?;
    wait_event(&cluster, "a-1", ["raised", "node_unreachable", "b-1"]).await?;
    let before = wait_event(&cluster, "a-1", ["raised", "no_quorum", ""]).await?;
    let drain = before.iter().find(|event| event.code == "drain_node").context("the action of the dead node")?;
    ensure!(drain.recorded_by == "b-1" && drain.node == "c-1" && !drain.operator.is_empty(), "{drain:?}");
    ensure!(drain.message.starts_with("drain node") && !drain.message.contains('='), "{drain:?}");

    cluster.stop("a-1").await?;
    fs::write(cluster.node_dir("c-1").join("data/events"), "damaged")?;
    fs::write(cluster.node_dir("c-1").join("data/usage.redb.damaged"), "")?;
    for node in ["a-1", "b-1", "c-1"] {
        cluster.start_node(node).await?;
    }
    wait_event(&cluster, "c-1", ["cleared", "node_unreachable", "b-1"]).await?;
    let after = wait_event(&cluster, "c-1", ["raised", "usage_lost", "c-1"]).await?;
    // The second is for a node that still has another failure.
    let messages = ["node `b-1` is reachable again", "no longer the case at node `b-1`: a node is down or cannot be dialled"];
    ensure!(after.iter().any(|event| messages.contains(&&*event.message)), "{after:#?}");
    ensure!(before.iter().all(|event| after.contains(event)), "{before:#?}\n{after:#?}");
    ensure!(after.iter().filter(|event| event.code == "drain_node").count() == 1, "{after:#?}");
    let expected = Expected::default().line("failed to read the event log").line("usage_lost");
    cluster.finish(&["a-1", "b-1", "c-1"], &expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_client_shows_its_queue_and_its_drops_at_any_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let (sender, idle) = (TestClient::connect(&cluster, "a-1").await?, TestClient::connect(&cluster, "a-1").await?);
    let slow = TestClient::connect(&cluster, "b-1").await?;
    cluster.wait_route("a-1", slow.key()).await?;
    sender.send(NodePrivate::generate().public(), b"to an unknown key").await?;

    let mut monitor = monitor(&cluster, "a-1").await?;
    let mut list = async |search: String, offset, limit| {
        monitor
            .list_clients(ListClientsRequest { search, offset, limit, ..Default::default() })
            .await
            .map(tonic::Response::into_inner)
    };
    let stalled: Client = wait_for("drops", DEADLINE, async || {
        for _ in 0..40 {
            sender.send(slow.key(), &[7; 60_000]).await?;
        }
        let found = list(slow.key().to_untyped_hex()[..10].to_owned(), 0, 0).await?.clients.pop();
        Ok(found.filter(|client| client.drops_to.contains_key("queue_head")))
    })
    .await?;
    ensure!(stalled.node == "b-1" && stalled.queued_bytes > 0 && stalled.queue_delay_us > 0 && stalled.rtt_us > 0, "{stalled:?}");

    let page = list(String::new(), 0, 0).await?;
    let keys: Vec<&str> = page.clients.iter().map(|client| &*client.key).collect();
    ensure!(keys == [sender.key(), slow.key(), idle.key()].map(|key| key.to_text()), "{page:#?}");
    ensure!(page.clients[0].sent_bytes_per_second > 0.0 && page.clients[0].drops_from["unknown_dest"] == 1, "{page:#?}");
    let last = list(String::new(), 2, 1).await?;
    ensure!(last.total == 3 && last.clients.len() == 1 && last.clients[0].key == keys[2], "{last:#?}");
    ensure!(list(String::new(), 1_000, 1).await.is_err_and(|status| status.message().contains("at most 1000")));

    let is_measured = |fleet: &Fleet| {
        let links = fleet.nodes.iter().flat_map(|node| &node.stats).flat_map(|stats| &stats.links);
        links.filter(|link| link.up && link.rtt_us > 0).count() == 2
            && fleet.history.iter().any(|sample| sample.mesh_bytes_per_second > 0.0 && sample.clients == 3)
    };
    wait_fleet(&cluster, "b-1", "traffic and RTTs", is_measured).await?;

    cluster.kill("b-1").await?;
    let page = list(String::new(), 0, 0).await?;
    ensure!(page.total == 2 && page.unanswered.iter().map(|missing| &missing.node).eq(["b-1"]), "{page:#?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// The number of clients in each sample of the fleet's history that was taken in `times`.
fn clients_during(fleet: &Fleet, times: &RangeInclusive<u64>) -> Vec<u64> {
    fleet.history.iter().filter(|sample| times.contains(&sample.at_us)).map(|sample| sample.clients).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_keeps_the_past_of_nodes_that_die_restart_or_are_evicted() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 2, &["prober.enabled=false"]).await?;
    let mut clients = Vec::new();
    for node in ["a-2", "b-2", "b-2", "c-2", "c-2", "c-2", "c-2"] {
        clients.push(TestClient::connect(&cluster, node).await?);
    }
    // Only `c-1` is asked before the faults, so the others know the past only if the nodes share it by themselves.
    let steady = |fleet: &Fleet| -> Vec<u64> {
        fleet.history.iter().filter(|sample| sample.clients == 7).map(|sample| sample.at_us).collect()
    };
    let before = steady(&wait_fleet(&cluster, "c-1", "four samples", |fleet| steady(fleet).len() >= 4).await?);
    let past = before[0]..=before[1];
    let is_kept = |fleet: &Fleet| clients_during(fleet, &past) == [7, 7];

    cluster.kill("b-2").await?;
    cluster.kill("c-2").await?;
    let has_present = |fleet: &Fleet| fleet.history.last().is_some_and(|sample| sample.clients == 1);
    let fleet = wait_fleet(&cluster, "a-1", "the clients to be gone", has_present).await?;
    ensure!(is_kept(&fleet), "after two nodes died: {:#?}", fleet.history);

    cluster.start_node("b-2").await?;
    wait_fleet(&cluster, "b-2", "the past to return to a restarted node", is_kept).await?;
    cluster.causeway_json("a-1", &["node", "evict", "c-2"]).await?;
    for node in ["a-1", "b-1", "b-2", "c-1"] {
        let fleet = wait_fleet(&cluster, node, "the eviction", |fleet| fleet.nodes.len() == 5).await?;
        ensure!(is_kept(&fleet), "at {node}, after a restart and an eviction: {:#?}", fleet.history);
    }
    drop(clients);
    cluster.finish(&["a-1", "a-2", "b-1", "b-2", "c-1"], &Expected::default()).await
}
