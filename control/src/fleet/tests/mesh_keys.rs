//! Rotation of the mesh key while the fleet runs.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_mesh_key_changes_while_connections_stay_open_and_whoever_has_only_the_old_one_is_out() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3), ("d1", 4)]).await;
    nodes[0].handles.admin.form_fleet(init(4)).await.unwrap();
    all_healthy(&nodes).await;
    let (old, new) = (fleet.mesh_key.clone(), MeshKey::generate());
    let [own @ .., _] = &nodes[..] else { panic!("four nodes") };
    let warned = |node: &TestNode, what: &str| node.cluster().warnings.iter().any(|warning| warning.contains(what));

    assert!(own[0].handles.mesh_keys.take_up(&old, Some(&new)) && !own[0].handles.mesh_keys.take_up(&old, Some(&new)));
    eventually("those who do not know it", async || warned(&own[0], "is not known to node `b1`")).await;
    own[1..].iter().for_each(|node| assert!(node.handles.mesh_keys.take_up(&old, Some(&new))));
    // The node stays a member until it is evicted. After that, the rotation no longer waits for it.
    eventually("the last one is named", async || warned(&own[0], "is not known to node `d1` yet")).await;
    own[0].handles.admin.evict_node("d1", ANY_COST).await.unwrap();
    for node in own {
        eventually("the next key is in use everywhere", async || warned(node, "every node uses the next mesh key")).await;
    }
    own.iter().for_each(|node| assert!(node.handles.mesh_keys.take_up(&new, None)));
    let print = FleetCa::derive(&new).fingerprint().to_owned();
    for node in own {
        eventually("the new key alone", async || node.handles.mesh_tls.fingerprint() == print && !warned(node, "mesh key")).await;
    }
    all_healthy(own).await;
    // An attacker with the old key starts a new node.
    let stranger = fleet.try_start(|addr| fleet.config("e1", 5, addr), None).await;
    assert!(matches!(stranger, Err(StartError::WrongMeshKey { .. })), "{:?}", stranger.err());
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_missed_a_rotation_names_the_key_and_cannot_recover() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let (off, new) = (nodes.pop().unwrap().kill(), MeshKey::generate());
    nodes.iter().for_each(|node| assert!(node.handles.mesh_keys.take_up(&new, None)));
    let print = FleetCa::derive(&new).fingerprint().to_owned();
    eventually("the new key", async || nodes.iter().all(|node| node.handles.mesh_tls.fingerprint() == print)).await;
    let late = fleet.restart(off).await;
    eventually("the key is named", async || late.handles.status.wrong_mesh_key().is_some_and(|why| why.contains(&print))).await;
    late.finds(Code::MeshKeyWrong).await;
    assert!(!late.cluster().problems.join(" ").contains("raft recover"));
    let refusal = late.handles.admin.recover(true).unwrap_err().to_string();
    assert!(refusal.contains("is not lost (wrong mesh key"), "{refusal}");

    assert!(late.handles.mesh_keys.take_up(&fleet.mesh_key, Some(&new)));
    nodes.push(late);
    all_healthy(&nodes).await;
    nodes[0].finds(Code::MeshKeyRotating).await;
    let names_it = |warning: &String| warning.starts_with("the old mesh key is still trusted by node `c1`");
    eventually("the forgotten step is named", async || nodes[0].cluster().warnings.iter().any(names_it)).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
