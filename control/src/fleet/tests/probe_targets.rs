//! Which nodes the prober may visit.

use causeway_proto::id::BootId;

use super::*;
use crate::api::status::ProbeTarget;
use crate::presence::WatchInput;

fn target(prober: &TestNode, node: NodeId) -> ProbeTarget {
    prober.handles.status.probe_targets().into_iter().find(|target| target.node == node).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_restarted_node_is_not_probed_on_the_strength_of_its_predecessors_report() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.form_fleet(init(2)).await.unwrap();
    all_healthy(&nodes).await;
    let (restarted, prober) = (nodes.pop().unwrap(), nodes.pop().unwrap());
    let id = restarted.id();
    eventually("it is open", async || target(&prober, id).is_open).await;

    restarted.kill();
    eventually("it is down", async || !target(&prober, id).is_running).await;
    // Another peer is the first to connect to the new process.
    for input in [WatchInput::Hello { boot_id: BootId([1; 16]) }, WatchInput::Heartbeat { hears: vec![id] }] {
        prober.handles.status.fleet.view.ingest_watch(NodeId(1), Epoch(1), input, crate::fleet::now()).unwrap();
    }
    let target = target(&prober, id);
    assert!(target.is_running && !target.is_open, "{target:?}");
    prober.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_behind_a_cut_link_is_probed_once_its_reports_arrive() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;

    let killed = nodes.pop().unwrap().kill();
    fleet.refused = Some(nodes[0].id());
    nodes.push(fleet.restart(killed).await);
    eventually("the new process is open", async || {
        let target = target(&nodes[0], nodes[2].id());
        target.epoch == nodes[2].handles.epoch.0 && target.is_open && !target.is_connected
    })
    .await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
