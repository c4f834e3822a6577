//! Nodes that start although their Raft files are damaged or their clock is wrong.

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::EvictionCost;
use crate::base::refusals::CallRefused;
use crate::raft::fleet_state::FleetState;

impl TestFleet {
    /// Kills a node once its checkpoint is current, and inverts a byte in its log. Returns the file too.
    async fn damage(&self, node: TestNode) -> (Killed, PathBuf) {
        let dir = self.data_dir(&node.name);
        let stored = || crate::fleet::data_dir::raft_storage(&dir).checkpoint(node.id()).map(|checkpoint| checkpoint.fleet);
        eventually("a current checkpoint", async || stored() == Some(state(&node))).await;
        let killed = node.kill();
        let mut files = fs::read_dir(dir.join("raft/0/log")).unwrap().map(|entry| entry.unwrap().path());
        let file = files.find(|path| path.extension().is_some_and(|extension| extension == "wal")).unwrap();
        let mut bytes = fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        fs::write(&file, bytes).unwrap();
        (killed, file)
    }
}

fn state(node: &TestNode) -> FleetState {
    node.handles.status.fleet.consensus.machine().read(|state| state.fleet.clone())
}

fn grace(grace_s: u32) -> v1::DerpMapSettings {
    v1::DerpMapSettings { grace_s, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_standalone_node_starts_with_a_damaged_log_and_rebuilds_it_without_losing_settings() {
    let fleet = TestFleet::new();
    let standalone = |addr| Config { standalone: true, ..fleet.config("a1", 1, addr) };
    let mut nodes = vec![fleet.try_start(standalone, None).await.unwrap()];
    all_healthy(&nodes).await;
    set_derp_map(&nodes, grace(77)).await;
    let before = state(&nodes[0]);
    let (killed, file) = fleet.damage(nodes.remove(0)).await;
    let (dir, damaged) = (fleet.data_dir("a1"), fs::read(&file).unwrap());

    crate::check_data_dir(&dir, "a1").unwrap();
    nodes.push(fleet.try_start(standalone, Some(killed.addr)).await.unwrap());
    for report in [crate::check_raft_files(&dir).unwrap(), nodes[0].finds(Code::RaftFault).await] {
        assert!(report.contains(file.to_str().unwrap()) && report.contains("Delete `raft`"), "{report}");
    }
    assert_eq!(mapped(&nodes[0]), ["a1"]);
    nodes[0].handles.admin.set_map_settings(grace(78), false).await.unwrap_err();
    assert_eq!(state(&nodes[0]), before);
    assert_eq!(fs::read(&file).unwrap(), damaged);

    fs::remove_dir_all(dir.join("raft")).unwrap();
    all_healthy(&nodes).await;
    assert_eq!(state(&nodes[0]), before);
    set_derp_map(&nodes, grace(79)).await;
    let restarted = [fleet.restart(nodes.remove(0).kill()).await];
    all_healthy(&restarted).await;
    eventually("the new setting", async || restarted[0].handles.admin.map_settings().grace_s == 79).await;
    restarted.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_voter_with_a_damaged_log_keeps_its_links_and_evictions_and_follows_a_recovery() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(3) }).await.unwrap();
    all_healthy(&nodes).await;
    let evicted = nodes.remove(2).kill();
    nodes[0].handles.admin.evict_node("c1", EvictionCost { alive: true, lose_quorum: false }).await.unwrap();
    all_healthy(&nodes).await;
    let (killed, _) = fleet.damage(nodes.remove(0)).await;

    // Its only seed is itself.
    nodes.insert(0, fleet.restart(killed).await);
    let report = nodes[1].finds(Code::RaftFault).await;
    assert!(report.starts_with("node `a1`") && report.contains("is damaged") && report.contains("node rejoin"), "{report}");
    nodes[0].claim(key(0));
    nodes[1].claim(key(1));
    let has_both = |node: &TestNode| (0..2).all(|byte| node.handles.view.has_valid_claim(&key(byte)));
    eventually("claims in both directions", async || nodes.iter().all(has_both)).await;
    let refused = fleet.try_start(|addr| fleet.config("c1", 3, addr), Some(evicted.addr)).await;
    assert!(matches!(refused, Err(StartError::Evicted)));
    assert!(nodes.iter().all(|node| !node.cluster().quorum));

    eventually("a recovery", async || nodes[1].handles.admin.recover(true).is_ok()).await;
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_a_wrong_clock_a_member_restarts_and_a_new_node_waits() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(3) }).await.unwrap();
    all_healthy(&nodes).await;
    let ahead = Arc::new(AtomicU64::new(7200));
    let seconds = Arc::clone(&ahead);
    let clock: crate::WallClock = Arc::new(move || SystemTime::now() + Duration::from_secs(seconds.load(Ordering::Relaxed)));

    // At another address, and with a client that connects at once.
    nodes.remove(2).kill();
    nodes.push(fleet.try_start_at(|addr| fleet.config("c1", 3, addr), None, Arc::clone(&clock)).await.unwrap());
    nodes[2].handles.owner_log.claim(key(1), true, crate::watch::micros(clock())).unwrap();
    assert!(nodes[0].finds(Code::NodeClockWrong).await.starts_with("node `c1`"));
    eventually("its claim at the others", async || nodes.iter().all(|node| node.handles.view.has_valid_claim(&key(1)))).await;

    nodes.push(fleet.try_start_at(|addr| fleet.config("d1", 4, addr), None, clock).await.unwrap());
    eventually("the refusal", async || nodes[3].cluster().problems.join(" ").contains("the clock of node `d1` is")).await;
    assert!(nodes[0].handles.metrics.calls_refused.counted(CallRefused::ClockOff) > 0);
    ahead.store(0, Ordering::Relaxed);
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
