//! The load that an unreachable member causes on the others.

use super::*;

/// Three nodes, of which one follower was killed.
async fn two_of_three() -> (TestFleet, Vec<TestNode>, Killed) {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let leader = NodeId(nodes[0].cluster().leader);
    let follower = nodes.iter().position(|node| node.id() != leader).unwrap();
    let killed = nodes.remove(follower).kill();
    (fleet, nodes, killed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_that_refuses_is_tried_a_few_times_a_second() {
    /// The two other nodes dial it for Raft replication, Raft heartbeats, the watch stream and the fleet's heartbeats.
    const TRIES_PER_SECOND_MAX: u32 = 60;
    let (_fleet, nodes, killed) = two_of_three().await;
    let listener = listen(killed.addr).await;
    let began = Instant::now();
    for n in 0..2 * TRIES_PER_SECOND_MAX {
        drop(listener.accept().await.unwrap());
        // New entries are no reason to try sooner.
        nodes[0].claim(ClaimKey::new(KeySpace::Derp, [u8::try_from(n).unwrap(); 32]));
    }
    let took = began.elapsed();
    assert!(took > Duration::from_secs(2), "{} tries took {took:?}", 2 * TRIES_PER_SECOND_MAX);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn snapshots_go_on_while_a_member_that_needs_one_is_gone() {
    let (fleet, mut nodes, killed) = two_of_three().await;
    let mut count: u32 = 0;
    for _ in 0..100 {
        for _ in 0..200 {
            count += 1;
            let mut key = [0; 32];
            key[..4].copy_from_slice(&count.to_be_bytes());
            nodes[0].claim(ClaimKey::new(KeySpace::Derp, key));
        }
        for node in &nodes {
            let raft = || node.handles.status.raft_status();
            let applied = raft().applied_index;
            eventually("a newer snapshot", async || {
                let stopped = raft().stopped_because;
                assert!(stopped.is_empty(), "{stopped}");
                node.handles.status.fleet.consensus.snapshot().await.unwrap();
                raft().snapshot_index >= applied
            })
            .await;
            node.handles.status.fleet.consensus.purge().await;
        }
    }
    nodes.push(fleet.restart(killed).await);
    all_healthy(&nodes).await;
    let digest = |node: &TestNode| node.handles.status.fleet.consensus.machine().read(|state| state.table.snapshot().digest());
    eventually("equal tables", async || nodes.iter().all(|node| digest(node) == digest(&nodes[0]))).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
