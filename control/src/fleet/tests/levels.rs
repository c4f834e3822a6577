//! The fleet's feature level: when it rises, and which nodes it then excludes.

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use super::*;
use crate::Feature;
use crate::base::level::LEVEL_KNOWN;
use crate::raft::types::Command;

fn raise_to(feature_level: u32) -> Command {
    Command::new(v1::raft_command::Command::RaiseLevel(v1::RaiseLevel { feature_level }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_level_rises_when_every_member_knows_it_and_keeps_older_releases_out() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    form_at_first_level(&nodes[0], init(3)).await;
    all_healthy(&nodes).await;
    let levels = |node: &TestNode| {
        let cluster = node.cluster();
        (cluster.feature_level, cluster.nodes.iter().map(|node| node.feature_level).collect::<Vec<_>>())
    };
    for node in &nodes {
        eventually("what all know", async || levels(node) == (1, vec![LEVEL_KNOWN; 3])).await;
        assert!(!node.handles.status.may(Feature::RulesBeforeLog));
    }
    let id_of_b1 = nodes[1].id();
    let raise = async |node: &TestNode| node.handles.admin.raise_level().await;
    let refusal = async |node: &TestNode| raise(node).await.expect_err("not everybody knows it").to_string();

    // Simulate a release that advertises no level.
    nodes.iter().for_each(|node| node.handles.status.fleet.levels.heard(id_of_b1, 0));
    let old = refusal(&nodes[0]).await;
    assert!(old.contains(&format!("feature level {LEVEL_KNOWN}")) && old.contains("node `b1` must be upgraded first"), "{old}");
    nodes.iter().for_each(|node| node.handles.status.fleet.levels.heard(id_of_b1, LEVEL_KNOWN));
    // A dead node may come back with any release.
    let id_of_c1 = nodes[2].id();
    let killed = nodes.remove(2).kill();
    eventually("the death is noticed", async || nodes.iter().all(|node| node.handles.status.fleet.levels.of(id_of_c1).is_none()))
        .await;
    let dead = refusal(&nodes[0]).await;
    assert!(dead.contains("node `c1` is unreachable: start it, or evict it"), "{dead}");
    nodes.push(fleet.restart(killed).await);
    all_healthy(&nodes).await;
    eventually("a raised level", async || raise(&nodes[0]).await == Ok(LEVEL_KNOWN)).await;
    for node in &nodes {
        eventually("the level everywhere", async || levels(node) == (LEVEL_KNOWN, vec![LEVEL_KNOWN; 3])).await;
        assert!(node.handles.status.may(Feature::RulesBeforeLog));
    }
    assert_eq!(raise(&nodes[0]).await, Ok(LEVEL_KNOWN), "repeating it changes nothing");

    // What a node below the fleet's level would send, and read in its own status.
    let leader = nodes.iter().position(|node| node.handles.status.raft_status().state == "leader").unwrap();
    let late = &nodes[(leader + 1) % 3];
    let caller = Some(v1::Introduction { feature_level: 0, ..late.handles.status.fleet.introduction() });
    let mut leader = late.handles.status.fleet.client(nodes[leader].id()).unwrap();
    let outcome = leader.join(v1::JoinRequest { caller }).await.unwrap().into_inner().outcome;
    let Some(v1::join_response::Outcome::Refused(reason)) = outcome else { panic!("{outcome:?}") };
    assert!(reason.contains("install the release that the fleet runs") && reason.contains("it supports 1"), "{reason}");
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_release_before_0_5_0_neither_joins_nor_is_joined() {
    for (of_fleet, of_joiner, refused) in [("0.7.0", "0.4.0+a796730", "b1"), ("0.4.0+a796730", "0.7.0", "a1")] {
        let mut fleet = TestFleet::new();
        let start = async |fleet: &TestFleet, name: &str, region: u64, version: &str| {
            let config = |addr| {
                let mut config = fleet.config(name, region, addr);
                config.record.version = version.to_owned();
                config
            };
            fleet.try_start(config, None).await.unwrap()
        };
        let member = start(&fleet, "a1", 1, of_fleet).await;
        member.handles.admin.form_fleet(init(1)).await.unwrap();
        fleet.seeds = vec![member.addr.to_string()];
        let joiner = start(&fleet, "b1", 2, of_joiner).await;
        let (theirs, expected) = (&joiner.handles.status.fleet, format!("node `{refused}` has release 0.4.0+a796730"));
        eventually("the refusal", async || {
            theirs.joining.problem().is_some_and(|why| why.contains(&expected) && why.contains("install 0.5.0 or 0.6.0"))
        })
        .await;
        assert_eq!(theirs.fleet_id(), "");
        [member, joiner].into_iter().for_each(|node| drop(node.kill()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_first_claim_of_another_door_raises_the_level_once_every_node_knows_such_claims() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    form_at_first_level(&nodes[0], init(3)).await;
    all_healthy(&nodes).await;
    let leader = nodes.iter().position(|node| node.handles.status.raft_status().state == "leader").unwrap();
    let (door, old) = (&nodes[(leader + 1) % 3], &nodes[(leader + 2) % 3]);
    let old_knows = |level| nodes.iter().for_each(|node| node.handles.status.fleet.levels.heard(old.id(), level));
    let digest = ClaimKey::certificate([7; 32]);
    let claim = || door.handles.owner_log.claim(digest, false, crate::watch::micros(SystemTime::now()));

    old_knows(2);
    // The next heartbeat reports that no protocol on this node is waiting any more.
    let own = &old.handles.status.fleet.own;
    let heartbeat = v1::FleetHeartbeat {
        node_id: old.id().0,
        epoch: own.epoch.0,
        boot_id: own.boot_id.0.to_vec().into(),
        all_spaces_wanted: true,
        ..v1::FleetHeartbeat::default()
    };
    old.handles.status.fleet.client(nodes[leader].id()).unwrap().heartbeat(heartbeat).await.unwrap();
    let waits =
        |node: &TestNode| node.cluster().warnings.iter().any(|warning| warning.contains("a tunnel protocol refuses its clients"));
    eventually("the end of its wish", async || !waits(&nodes[leader])).await;
    let refused = claim().unwrap_err().to_string();
    assert!(refused.contains("no claims on certificate digests until every node supports them"), "{refused}");
    // The node with the waiting protocol has notified the leader, which reports the obstacle.
    let reason = format!("node `{}` must be upgraded first", old.name);
    eventually("the reason", async || nodes[leader].cluster().warnings.iter().any(|warning| warning.contains(&reason))).await;
    nodes[leader].finds(Code::TunnelsWaiting).await;
    assert!(claim().is_err() && !door.handles.status.may(Feature::KeySpaces));

    old_knows(LEVEL_KNOWN);
    eventually("a claim", async || claim().is_ok()).await;
    let client = key(7);
    for node in &nodes {
        eventually("the claim everywhere", async || node.handles.view.has_valid_claim(&digest)).await;
        assert!(node.handles.status.may(Feature::KeySpaces) && node.handles.view.claims(&client).is_empty());
        eventually("what is committed", async || node.committed(digest).await == Some(vec![(door.id(), door.handles.epoch)]))
            .await;
        assert_eq!(node.committed(client).await, Some(Vec::new()), "nobody claims the client with the same bytes");
        assert_eq!(node.cluster().clients, 0);
    }
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_set_back_below_its_fleets_level_stops_and_says_what_to_install() {
    let fleet = TestFleet::new();
    let standalone = |addr| Config { standalone: true, ..fleet.config("a1", 1, addr) };
    let node = fleet.try_start(standalone, None).await.unwrap();
    all_healthy(std::slice::from_ref(&node)).await;
    let consensus = &node.handles.status.fleet.consensus;
    consensus.propose(raise_to(LEVEL_KNOWN)).await.unwrap();
    // Release 0.1.0 reads no version, so the snapshot in the data directory must make it refuse to start.
    eventually("a snapshot that it refuses", async || {
        let snapshots = fs::read_dir(fleet.data_dir("a1").join("raft/0/snapshot")).unwrap();
        let mut files = snapshots.map(|entry| fs::read(entry.unwrap().path()).unwrap_or_default());
        files.any(|file| file.starts_with(b"CWSNAP02"))
    })
    .await;
    drop(consensus.propose(raise_to(99)).await);
    let mut fatal = node.handles.fatal.clone();
    let reason = tokio::time::timeout(PATIENCE, fatal.wait_for(Option::is_some)).await.unwrap().unwrap().clone().unwrap();
    assert!(matches!(reason, Fatal::TooNew(_)) && reason.to_string().contains("install the release"), "{reason}");
    // Later log entries may be of unknown kinds, so none of them is applied.
    eventually("the end of raft here", async || node.handles.status.raft_status().state == "shutdown").await;
    node.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_fleet_starts_at_the_highest_level_that_its_founders_share() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    // Ask the node that will not lead, so that the level has to be forwarded.
    let form = async |feature_level| nodes[1].handles.admin.form_fleet(v1::InitClusterRequest { feature_level, ..init(2) }).await;
    for unsupported in [0, LEVEL_KNOWN + 1] {
        let refusal = form(Some(unsupported)).await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("these nodes support 1 to {LEVEL_KNOWN}")), "{refusal}");
    }
    form(None).await.unwrap();
    all_healthy(&nodes).await;
    assert!(nodes.iter().all(|node| node.cluster().feature_level == LEVEL_KNOWN));
    assert!(form(Some(2)).await.unwrap_err().to_string().contains("cannot be lowered to 2"));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
