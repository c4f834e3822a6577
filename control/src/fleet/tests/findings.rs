//! The codes under which the status reports faults.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::Published;
use crate::presence::clock::AHEAD_MAX_US;

fn only_voter(name: &str, expected_nodes: u32) -> v1::InitClusterRequest {
    v1::InitClusterRequest { voters: vec![name.to_owned()], ..init(expected_nodes) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn copied_configurations_are_reported_before_there_is_a_fleet() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1)]).await;
    let copy = |addr| Config { data_dir: fleet.data_dir("copy"), ..fleet.config("a1", 1, addr) };
    nodes.push(fleet.try_start(copy, None).await.unwrap());
    assert!(nodes[0].finds(Code::NoFleet).await.contains("causeway cluster init"));
    assert!(nodes[0].finds(Code::NodesConflict).await.contains("2 running nodes have the name `a1`"));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn faults_of_a_running_node_have_codes_at_its_peers() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    let ahead = Arc::new(AtomicU64::new(0));
    let seconds = Arc::clone(&ahead);
    let clock = Arc::new(move || SystemTime::now() + Duration::from_secs(seconds.load(Ordering::Relaxed)));
    nodes.push(fleet.try_start_at(|addr| fleet.config("c1", 3, addr), None, clock).await.unwrap());
    nodes[0].handles.admin.form_fleet(only_voter("a1", 3)).await.unwrap();
    all_healthy(&nodes).await;
    let [a, b, c] = &nodes[..] else { panic!("three nodes") };
    assert!(a.finds(Code::VotersFragile).await.starts_with("`a1` is the only voter"));

    let finding = |code: Code, message: &str| code.of_node(b.id(), message.to_owned());
    let drained = finding(Code::NodeMaintenance, "drained");
    b.handles.usability.report(vec![drained.clone()], vec![finding(Code::NodeWarning, "slow")], Published::new());
    assert_eq!(a.finds(Code::NodeMaintenance).await, "node `b1` takes no new clients: drained");
    assert_eq!(a.finds(Code::NodeWarning).await, "node `b1`: slow");
    // Maintenance does not hide a fault.
    b.handles.usability.report(vec![drained, finding(Code::NodeNotServing, "broken")], Vec::new(), Published::new());
    assert_eq!(a.finds(Code::NodeNotServing).await, "node `b1` takes no new clients: drained; broken");

    a.handles.status.fleet.levels.heard(c.id(), 1);
    assert!(a.finds(Code::ReleaseTooOld).await.starts_with("node `c1`"));
    ahead.store(60, Ordering::Relaxed);
    assert!(a.finds(Code::NodeClockWrong).await.starts_with("node `c1`"));
    // Timestamps never go back, so a large jump outlasts the clock's repair.
    c.handles.view.clock().mint(c.handles.status.fleet.now_us() + 2 * AHEAD_MAX_US);
    ahead.store(0, Ordering::Relaxed);
    eventually("the remedy", async || a.finds(Code::NodeClockWrong).await.contains("restart it once")).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_dead_leader_and_a_cut_link_to_it_have_different_codes() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(only_voter("a1", 3)).await.unwrap();
    all_healthy(&nodes).await;
    let leader = nodes.remove(0).kill();
    assert!(nodes[1].finds(Code::NodeUnreachable).await.starts_with("node `a1`"));
    nodes[1].finds(Code::NoQuorum).await;

    // Without a leader, a new address cannot be stored.
    let name = nodes.remove(0).kill().name;
    fleet.seeds = vec![nodes[0].addr.to_string()];
    nodes.insert(0, fleet.start(&name, 2).await);
    nodes[0].finds(Code::NodeNotSynced).await;

    fleet.refused = Some(nodes[1].id());
    nodes.push(fleet.restart(leader).await);
    assert!(nodes[1].finds(Code::LeaderUnreachable).await.contains("node `a1`"));
    eventually("the cut link", async || nodes[0].finds(Code::LinkDown).await.contains("is unreachable from node `c1`")).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_recoveries_that_give_up_each_other_are_a_split() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let recover_alone = async |nodes: &[TestNode]| {
        recovery::longest_log(nodes).await;
        nodes[0].handles.admin.recover(true).unwrap();
        all_healthy(nodes).await;
    };
    nodes.pop().unwrap().kill();
    let b = nodes.pop().unwrap().kill();
    recover_alone(&nodes).await;
    let a = nodes.pop().unwrap().kill();
    nodes.push(fleet.restart(b).await);
    recover_alone(&nodes).await;
    nodes.push(fleet.restart(a).await);
    let loser = &nodes.iter().min_by_key(|node| node.id()).unwrap().name;
    for node in &nodes {
        eventually("one loser", async || node.finds(Code::FleetSplit).await.contains(&format!("gave up node `{loser}`"))).await;
    }
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_secret_whose_mesh_key_is_lost_is_reported() {
    let mut fleet = TestFleet::new();
    let node = fleet.start("a1", 1).await;
    node.handles.admin.form_fleet(init(1)).await.unwrap();
    all_healthy(std::slice::from_ref(&node)).await;
    node.handles.tx3_identities.put_first(&secrets::secret("it")).await.unwrap();
    let killed = node.kill();
    fleet.mesh_key = MeshKey::generate();
    let node = fleet.restart(killed).await;
    assert!(node.finds(Code::SecretUnreadable).await.contains("tx3 certificate it"));
    node.kill();
}
