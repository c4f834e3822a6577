//! Recovery from lost quorum, and nodes whose copy of the state cannot be trusted. `tests-integration/tests/sim` combines these with other faults.

use super::*;

/// Waits until a node offers to recover, and returns its position.
pub(super) async fn longest_log(nodes: &[TestNode]) -> usize {
    let offers = |node: &TestNode| node.handles.admin.recover(false).unwrap_err().to_string().ends_with("--accept-loss");
    let mut position = None;
    // A leader without quorum may still append a few entries.
    eventually("an offer to recover", async || {
        position = nodes.iter().position(offers).filter(|_| nodes.iter().all(|node| !node.cluster().quorum));
        position.is_some()
    })
    .await;
    position.unwrap()
}

pub(super) fn grace(node: &TestNode) -> u32 {
    node.handles.admin.map_settings().grace_s
}

/// Voters a1, b1 and c1 and the learner d1. Then b1 and c1 are lost, and a1 has missed a change that d1 has.
async fn with_a_stale_voter() -> (TestFleet, Vec<TestNode>) {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3), ("d1", 4)]).await;
    let voters = ["a1", "b1", "c1"].map(str::to_owned).to_vec();
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters, ..init(4) }).await.unwrap();
    all_healthy(&nodes).await;
    let stale = nodes.remove(0).kill();
    set_derp_map(&nodes, v1::DerpMapSettings { grace_s: 77, ..Default::default() }).await;
    eventually("the change at the learner", async || grace(&nodes[2]) == 77).await;
    nodes.drain(..2).for_each(|node| drop(node.kill()));
    nodes.insert(0, fleet.restart(stale).await);
    (fleet, nodes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn recovery_is_refused_on_the_shorter_log_and_acts_at_once_on_the_longer() {
    let (_fleet, nodes) = with_a_stale_voter().await;
    assert_eq!(longest_log(&nodes[1..]).await, 0);
    let refusal = || nodes[0].handles.admin.recover(true).unwrap_err().to_string();
    eventually("the better node is named", async || refusal().starts_with("node `d1` has a longer log")).await;
    nodes[1].handles.admin.recover(true).unwrap();
    nodes[1].handles.admin.await_recovery().await.unwrap();
    all_healthy(&nodes).await;
    assert_eq!(grace(&nodes[0]), 77);
    assert!(refusal().contains("nothing to recover"));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_survivor_that_was_ahead_of_the_recovery_rebuilds_its_state() {
    let (fleet, mut nodes) = with_a_stale_voter().await;
    let ahead = nodes.pop().unwrap().kill();
    longest_log(&nodes).await;
    nodes[0].handles.admin.recover(true).unwrap();
    nodes.push(fleet.restart(ahead).await);
    all_healthy(&nodes).await;
    assert_eq!((grace(&nodes[0]), grace(&nodes[1])), (0, 0));
    eventually("the same map", async || mapped(&nodes[1]) == mapped(&nodes[0])).await;
    assert!(!mapped(&nodes[1]).iter().any(|name| name.starts_with("b1") || name.starts_with("c1")), "{:?}", mapped(&nodes[1]));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_voters_that_a_recovery_gave_up_cannot_keep_its_survivor_from_starting() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let lost: Vec<Killed> = nodes.drain(1..).map(TestNode::kill).collect();
    longest_log(&nodes).await;
    nodes[0].handles.admin.recover(true).unwrap();
    nodes[0].handles.admin.await_recovery().await.unwrap();
    let (id, survivor) = (nodes[0].id().to_string(), nodes.remove(0).kill());
    for killed in lost {
        nodes.push(fleet.restart(killed).await);
    }
    eventually("the old majority evicts the survivor", async || {
        drop(nodes[0].handles.admin.evict_node(&id, ANY_COST).await);
        nodes.iter().all(|node| node.handles.admin.was_evicted(&id))
    })
    .await;
    fleet.seeds = nodes.iter().map(|node| node.addr.to_string()).collect();
    nodes.push(fleet.restart(survivor).await);
    nodes[2].finds(Code::FleetSplit).await;
    splits::assert_frozen(&nodes[2]).await;
    let rejoined = splits::rejoin(&fleet, nodes.remove(2)).await;
    nodes.push(rejoined);
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_restart_neither_fires_an_old_recovery_nor_lets_a_voter_without_its_log_vote() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let (killed, raft_dir) = (nodes.pop().unwrap().kill(), fleet.data_dir("c1").join("raft/0"));
    // As release 1405f52 leaves it.
    fs::write(raft_dir.join("recover"), format!(r#"{{"lost":[{},{}],"alone":false}}"#, nodes[0].id().0, nodes[1].id().0))
        .unwrap();
    nodes.push(fleet.restart(killed).await);
    all_healthy(&nodes).await;
    assert!(nodes[2].cluster().voters.len() == 3 && !raft_dir.join("recover").exists());

    let killed = nodes.pop().unwrap().kill();
    fs::remove_dir_all(raft_dir).unwrap();
    nodes.push(fleet.restart(killed).await);
    assert!(nodes[0].finds(Code::RaftFault).await.contains("its Raft log is missing"));
    assert_eq!(nodes[2].handles.status.raft_status().state, "shutdown");
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_node_reports_a_member_whose_state_differs() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(3) }).await.unwrap();
    all_healthy(&nodes).await;
    nodes[2].handles.status.fleet.consensus.machine().corrupt();
    for node in &nodes {
        let is_named = |problem: &String| problem.starts_with("node `c1` has different state from the leader, node `a1`");
        eventually("the difference is reported", async || node.cluster().problems.iter().any(is_named)).await;
        node.finds(Code::RaftFault).await;
    }
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
