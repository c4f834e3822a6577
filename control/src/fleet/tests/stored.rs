//! Every data directory that an earlier release wrote (`control/tests/stored/make`) must still open with all its contents.

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;

use super::*;
use crate::testing::stored;

/// What that release's `causeway` reported about the fleet at the end.
fn said(release: &str, file: &str) -> Vec<Value> {
    serde_json::from_slice(&fs::read(stored::dir(release).join(file)).unwrap()).unwrap()
}

fn id_of(node: &Value) -> NodeId {
    NodeId(u64::from_str_radix(node["node_id"].as_str().unwrap(), 16).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_data_directory_of_release_0_1_0_opens_whole() {
    open(&mut TestFleet::new(), "0.1.0", 1).await.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_data_directory_of_release_1405f52_opens_whole() {
    open_with_secrets(&mut TestFleet::new(), "0.1.0+1405f52", 6).await.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_data_directories_of_releases_since_0_2_0_open_whole() {
    for (release, level) in [("0.2.0", 6), ("0.3.0", 7), ("0.4.0", 7), ("0.5.0", 7), ("0.6.0", 7)] {
        let mut fleet = TestFleet::new();
        let node = open_with_secrets(&mut fleet, release, level).await;
        let tunnels = node.handles.admin.tunnels().current().unwrap();
        assert!(tunnels.enabled);
        assert_eq!(tunnels.invitations.keys().collect::<Vec<_>>(), ["alice"]);
        if level >= 7 {
            // It has expired, so no command lists it.
            let token: Value = serde_json::from_slice(&fs::read(stored::dir(release).join("join-token.json")).unwrap()).unwrap();
            assert_eq!(node.handles.admin.token(token["id"].as_str().unwrap()).unwrap().uses_max, 5);
        }
        node.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_fleet_that_a_release_recovered_stays_recovered() {
    open_recovered("0.2.0/recovered").await;
    open_recovered("0.3.0/recovered").await;
    open_recovered("0.4.0/recovered").await;
    open_recovered("0.5.0/recovered").await;
    open_recovered("0.6.0/recovered").await;
}

async fn open_recovered(release: &str) {
    let mut fleet = TestFleet::new();
    fleet.mesh_key = fs::read_to_string(stored::dir(release).join("mesh.key")).unwrap().trim().parse().unwrap();
    stored::copy(&stored::dir(release).join("data"), &fleet.data_dir("a-1")).unwrap();
    let node = fleet.start("a-1", 901).await;
    eventually("it leads again", async || node.handles.status.raft_status().state == "leader").await;
    let mut lost: Vec<NodeId> = said(release, "nodes.json").iter().map(id_of).filter(|id| *id != node.id()).collect();
    lost.sort();
    assert_eq!(lost.len(), 2);
    let evicted = || {
        node.handles.status.fleet.consensus.machine().read(|state| state.fleet.evicted.keys().copied().collect::<Vec<NodeId>>())
    };
    eventually("the lost voters are evicted", async || evicted() == lost).await;
    node.kill();
}

/// As [`open`], with what releases store from feature level 6.
async fn open_with_secrets(fleet: &mut TestFleet, release: &str, level: u32) -> TestNode {
    let node = open(fleet, release, level).await;
    let unsealed: Vec<String> = node.handles.tx3_identities.known().unwrap().into_iter().map(|secret| secret.name).collect();
    assert_eq!(unsealed, said(release, "tx3-certificates.json"));
    let status = node.cluster();
    assert_eq!(status.joining(), v1::JoinPolicy::Closed);
    let backup = stored::dir(release).join("backup.toml");
    assert_eq!(status.operator_ca_der, CertificateDer::from_pem_file(backup).unwrap().as_ref());
    assert_eq!(status.leases.iter().map(|lease| &lease.why).collect::<Vec<_>>(), ["new disk"]);
    node
}

/// Starts a node on the data of `release`, and checks what the data of every release holds.
async fn open(fleet: &mut TestFleet, release: &str, level: u32) -> TestNode {
    fleet.mesh_key = fs::read_to_string(stored::dir(release).join("mesh.key")).unwrap().trim().parse().unwrap();
    stored::copy(&stored::dir(release).join("data"), &fleet.data_dir("a-1")).unwrap();
    let nodes = said(release, "nodes.json");
    let own = nodes.iter().find(|node| node["name"] == "a-1").unwrap();

    let node = fleet.start("a-1", 901).await;
    assert_eq!(node.id(), id_of(own));
    assert_eq!(node.handles.epoch, Epoch(own["epoch"].as_u64().unwrap() + 1));
    assert_eq!(fs::read_to_string(fleet.data_dir("a-1").join("version")).unwrap(), "1\n");
    // The only voter becomes the leader once it has applied all committed entries.
    eventually("it leads again", async || node.handles.status.raft_status().state == "leader").await;
    let raft = node.handles.status.raft_status();
    assert!(0 < raft.snapshot_index && raft.snapshot_index < raft.applied_index, "{raft:?}");

    node.handles.status.fleet.consensus.machine().read(|state| {
        let members: Vec<NodeId> = state.fleet.nodes.keys().copied().collect();
        let mut expected: Vec<NodeId> = nodes.iter().map(id_of).collect();
        expected.sort();
        assert_eq!((members, expected.len()), (expected, 3));
        let evicted: Vec<&str> = state.fleet.evicted.values().map(|node| node.name.as_str()).collect();
        assert_eq!(evicted, ["b-2"]);
        let settings = state.fleet.derp_map.settings.as_ref().unwrap();
        assert_eq!(
            (settings.mode(), settings.cross_listed_per_region, settings.grace_s),
            (v1::DerpMapMode::CrossListed, 2, 2222)
        );
        assert_eq!(settings.regions.iter().map(|region| (region.id, region.score)).collect::<Vec<_>>(), [(902, Some(0.5))]);
        assert_eq!(state.fleet.level(), level);

        let entries = said(release, "presence.json");
        assert_eq!(entries.len(), 3);
        for entry in entries {
            let key: causeway_proto::key::NodePublic = entry["key"].as_str().unwrap().parse().unwrap();
            let claims = state.table.claims(&key.into());
            let [claim] = claims.as_slice() else { panic!("{entry}: {claims:?}") };
            let said = &entry["claims"][0];
            assert_eq!((claim.rank.node, Some(claim.rank.clock_us)), (id_of(said), said["clock_us"].as_u64()));
            assert_eq!((claim.behind_derper, Some(claim.home)), (false, said["home"].as_bool()));
        }
    });
    // Clients get the stored map until there is a newer one.
    assert!(node.handles.derp_map.borrow().is_some());
    node
}
