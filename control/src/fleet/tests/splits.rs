//! Fleets that split, and the commands that unite them. Each test follows the remedy that the finding prints.

use causeway_rpc::reason::Reason;

use super::recovery::{grace, longest_log};
use super::*;
use crate::AdminError;

fn settings(grace_s: u32) -> v1::DerpMapSettings {
    v1::DerpMapSettings { grace_s, ..Default::default() }
}

async fn formed(names: &[(&str, u64)]) -> (TestFleet, Vec<TestNode>) {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(names).await;
    nodes[0].handles.admin.form_fleet(init(names.len().try_into().unwrap())).await.unwrap();
    all_healthy(&nodes).await;
    (fleet, nodes)
}

async fn recover(node: &TestNode) {
    eventually("a recovery", async || node.handles.admin.recover(true).is_ok()).await;
    node.handles.admin.await_recovery().await.unwrap();
}

pub(super) async fn rejoin(fleet: &TestFleet, node: TestNode) -> TestNode {
    eventually("an offer to rejoin", async || {
        node.handles.admin.rejoin(false).unwrap_err().to_string().ends_with("--accept-loss")
    })
    .await;
    assert_eq!(*node.handles.fatal.borrow(), None);
    node.handles.admin.rejoin(true).unwrap();
    assert_eq!(*node.handles.fatal.borrow(), Some(Fatal::Rejoining));
    fleet.restart(node.kill()).await
}

async fn assert_advises(node: &TestNode, command: &str, at: &str) {
    let finding = node.finds(Code::FleetSplit).await;
    assert!(finding.contains(&format!("run `causeway {command} --accept-loss` on node `{at}`")), "{finding}");
}

pub(super) async fn assert_frozen(node: &TestNode) {
    let refusal = node.handles.admin.set_map_settings(settings(5), false).await;
    assert!(matches!(&refusal, Err(AdminError::Refused(why)) if why.contains("has split")), "{refusal:?}");
}

/// c1 has recovered without a1 and b1, which made a change before they met it. It has no seeds.
async fn after_a_mistaken_recovery() -> (TestFleet, Vec<TestNode>) {
    let (mut fleet, mut nodes) = formed(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    let majority: Vec<Killed> = nodes.drain(..2).map(TestNode::kill).collect();
    recover(&nodes[0]).await;
    let recovered = nodes.remove(0).kill();
    for killed in majority {
        nodes.push(fleet.restart(killed).await);
    }
    set_derp_map(&nodes, settings(77)).await;
    fleet.seeds.clear();
    nodes.push(fleet.restart(recovered).await);
    for node in &nodes[..2] {
        assert_advises(node, "node rejoin", &node.name).await;
        assert_frozen(node).await;
    }
    nodes[2].finds(Code::FleetSplit).await;
    (fleet, nodes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn voters_that_were_given_up_keep_their_links_until_they_rejoin_or_are_evicted_by_name() {
    let (fleet, mut nodes) = after_a_mistaken_recovery().await;
    let recovered = nodes.pop().unwrap().kill();
    let restarted = fleet.restart(nodes.remove(0).kill()).await;
    assert_frozen(&restarted).await;
    assert!(restarted.handles.admin.rejoin(true).unwrap_err().to_string().contains("no node of the recovered side"));
    nodes.insert(0, restarted);
    nodes.push(fleet.restart(recovered).await);
    for (node, byte) in nodes.iter().zip(1..) {
        node.claim(key(byte));
        eventually("a route from every node", async || nodes.iter().all(|node| node.handles.view.has_valid_claim(&key(byte))))
            .await;
    }
    assert!(nodes[2].handles.admin.rejoin(true).unwrap_err().to_string().contains("nothing to rejoin"));

    nodes[2].handles.admin.evict_node("b1", ANY_COST).await.unwrap();
    eventually("the exit", async || *nodes[1].handles.fatal.borrow() == Some(Fatal::Evicted)).await;
    assert!(!nodes[2].handles.view.has_valid_claim(&key(2)));
    let evicted = nodes.remove(1).kill();
    let rejoined = rejoin(&fleet, nodes.remove(0)).await;
    nodes.push(rejoined);
    all_healthy(&nodes).await;
    assert_eq!(grace(&nodes[1]), 0);

    let fleet = TestFleet { seeds: vec![nodes[0].addr.to_string()], ..fleet };
    assert!(crate::check_data_dir(&fleet.data_dir("b1"), "b1").unwrap_err().to_string().contains("`identity/rejoin`"));
    fs::write(fleet.data_dir("b1").join("identity/rejoin"), "").unwrap();
    crate::check_data_dir(&fleet.data_dir("b1"), "b1").unwrap();
    nodes.push(fleet.restart(evicted).await);
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_recovery_on_the_side_that_was_given_up_undoes_the_first() {
    let (_fleet, nodes) = after_a_mistaken_recovery().await;
    recover(&nodes[longest_log(&nodes[..2]).await]).await;
    all_healthy(&nodes).await;
    assert!(nodes.iter().all(|node| grace(node) == 77 && node.handles.fatal.borrow().is_none()));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_fleets_with_one_mesh_key_both_advise_joining_the_recovered_one() {
    let (mut fleet, nodes) = formed(&[("a1", 1), ("b1", 2)]).await;
    let [voter, learner] = <[TestNode; 2]>::try_from(nodes).ok().unwrap().map(TestNode::kill);
    fs::remove_dir_all(fleet.data_dir("a1")).unwrap();
    let seeds = std::mem::take(&mut fleet.seeds);
    let rebuilt = fleet.restart(voter).await;
    rebuilt.handles.admin.form_fleet(init(1)).await.unwrap();
    fleet.seeds = seeds;
    let survivor = fleet.restart(learner).await;
    recover(&survivor).await;
    for node in [&rebuilt, &survivor] {
        assert_advises(node, "node rejoin", "a1").await;
    }
    assert_frozen(&rebuilt).await;
    set_derp_map(std::slice::from_ref(&survivor), settings(77)).await;
    let nodes = [rejoin(&fleet, rebuilt).await, survivor];
    all_healthy(&nodes).await;
    eventually("one map", async || nodes.iter().all(|node| mapped(node) == ["a1", "b1"])).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_discarded_identity_does_not_count_towards_forming_a_fleet() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    eventually("the first identity", async || nodes[0].cluster().nodes.len() == 2).await;
    let killed = nodes.pop().unwrap().kill();
    fs::remove_dir_all(fleet.data_dir("b1")).unwrap();
    nodes.push(fleet.restart(killed).await);
    eventually("both identities", async || nodes[0].cluster().nodes.len() == 3).await;
    let refusal = nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { wait_ms: 600, ..init(3) }).await.unwrap_err();
    assert!(refusal.to_string().starts_with("2 of 3 nodes"), "{refusal}");
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_voter_in_maintenance_is_awaited_unless_its_machine_was_rebuilt() {
    let (fleet, mut nodes) = formed(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.take_lease_for(Reason::Maintenance("a new kernel")).await.unwrap();
    eventually("the lease", async || !nodes[1].cluster().leases.is_empty()).await;
    let voter = nodes.remove(0).kill();
    let refusal = || nodes[0].handles.admin.recover(true).unwrap_err().to_string();
    eventually("the lease is named", async || refusal().starts_with("node `a1` is in maintenance")).await;
    let (status, findings) = nodes[0].handles.status.cluster_with_findings();
    let is_planned = findings.iter().all(|finding| finding.severity != causeway_proto::checks::Severity::Failure);
    assert!(!status.quorum && is_planned && !status.problems.concat().contains("recover"), "{findings:?}");

    fs::remove_dir_all(fleet.data_dir("a1")).unwrap();
    nodes.push(fleet.restart(voter).await);
    recover(&nodes[0]).await;
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

/// The only voter, a1, runs on a copy of its log from before a change that b1 has.
async fn with_a_restored_voter(copied_while_running: bool) -> (TestFleet, Vec<TestNode>) {
    let (fleet, mut nodes) = formed(&[("a1", 1), ("b1", 2)]).await;
    let (log, copy) = (fleet.data_dir("a1").join("raft/0"), fleet.data_dir("copy"));
    let take_copy = || ["snapshot", "log"].map(|dir| copy_dir(&log.join(dir), &copy.join(dir)));
    // A snapshot that is being written would vanish under the copy.
    eventually("the first snapshot", async || nodes[0].handles.status.raft_status().snapshot_index > 0).await;
    if copied_while_running {
        take_copy();
    } else {
        // The restored voter then wins the same term again.
        let stopped = nodes.remove(0).kill();
        take_copy();
        nodes.insert(0, fleet.restart(stopped).await);
    }
    set_derp_map(&nodes, settings(77)).await;
    eventually("the change at the learner", async || grace(&nodes[1]) == 77).await;
    let voter = nodes.remove(0).kill();
    fs::remove_dir_all(&log).unwrap();
    fs::rename(&copy, &log).unwrap();
    nodes.insert(0, fleet.restart(voter).await);
    for node in &nodes {
        assert_advises(node, "raft recover", "b1").await;
        let codes = || node.handles.status.cluster_with_findings().1.into_iter().map(|finding| finding.code);
        eventually("no competing remedy", async || codes().all(|code| code != Code::RaftFault)).await;
        assert_frozen(node).await;
    }
    (fleet, nodes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_recovery_keeps_the_changes_that_a_restored_voter_lacks() {
    let (_fleet, nodes) = with_a_restored_voter(false).await;
    recover(&nodes[1]).await;
    all_healthy(&nodes).await;
    assert_eq!((grace(&nodes[0]), grace(&nodes[1])), (77, 77));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_rejoin_discards_the_changes_that_a_restored_voter_lacks() {
    let (fleet, mut nodes) = with_a_restored_voter(true).await;
    let id = nodes[1].id();
    let rejoined = rejoin(&fleet, nodes.remove(1)).await;
    nodes.push(rejoined);
    all_healthy(&nodes).await;
    assert_eq!((grace(&nodes[1]), nodes[1].id()), (0, id));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_evicted_seed_that_refuses_a_member_neither_stops_nor_freezes_it() {
    let (mut fleet, mut nodes) = formed(&[("a1", 1), ("b1", 2)]).await;
    let evicted = nodes.pop().unwrap().kill();
    nodes[0].handles.admin.evict_node("b1", ANY_COST).await.unwrap();
    let (id, member) = (nodes[0].id(), nodes.remove(0).kill());
    let evicted = fleet.restart(evicted).await;
    recover(&evicted).await;
    eventually("the counter-eviction", async || evicted.handles.admin.evict_node(&id.to_string(), ANY_COST).await.is_ok()).await;
    fleet.seeds = vec![evicted.addr.to_string()];
    let nodes = [fleet.restart(member).await, evicted];
    assert!(nodes[0].finds(Code::FleetSplit).await.contains("evicted each other"));
    set_derp_map(&nodes[..1], settings(77)).await;
    nodes[1].finds(Code::FleetSplit).await;
    // That also holds for a seed that a recovery gave up before it was evicted.
    set_derp_map(&nodes[1..], settings(78)).await;
    assert_eq!(*nodes[0].handles.fatal.borrow(), None);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_lone_survivor_neither_yields_to_an_empty_fleet_nor_rejoins_it() {
    let (mut fleet, mut nodes) = formed(&[("a1", 1), ("b1", 2)]).await;
    set_derp_map(&nodes, settings(77)).await;
    let evicted = nodes.pop().unwrap().kill();
    nodes[0].handles.admin.evict_node("b1", ANY_COST).await.unwrap();
    let survivor = nodes.remove(0).kill();
    fs::remove_dir_all(fleet.data_dir("b1")).unwrap();
    fleet.seeds.clear();
    let empty = fleet.restart(evicted).await;
    empty.handles.admin.form_fleet(init(1)).await.unwrap();
    fleet.seeds = vec![empty.addr.to_string()];
    let survivor = fleet.restart(survivor).await;
    for node in [&empty, &survivor] {
        assert_advises(node, "node rejoin", "b1").await;
    }
    assert!(survivor.handles.admin.rejoin(true).unwrap_err().to_string().contains("the other fleet is empty"));
    let nodes = [rejoin(&fleet, empty).await, survivor];
    all_healthy(&nodes).await;
    eventually("the survivor's settings", async || grace(&nodes[0]) == 77).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
