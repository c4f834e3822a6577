//! Changes of the voters, caused by rebuilt machines, evictions and operators' requests.

use causeway_proto::id::BootId;

use super::recovery::longest_log;
use super::*;
use crate::presence::WatchInput;
use crate::{AdminError, EvictionCost};

fn refused<T: std::fmt::Debug>(done: Result<T, AdminError>) -> String {
    match done {
        Err(AdminError::Refused(why)) => why,
        other => panic!("not refused: {other:?}"),
    }
}

fn voters(node: &TestNode) -> Vec<NodeId> {
    node.cluster().voters.into_iter().map(NodeId).collect()
}

async fn eventually_vote(node: &TestNode, wanted: &[&TestNode]) {
    let mut wanted: Vec<NodeId> = wanted.iter().map(|node| node.id()).collect();
    wanted.sort_unstable();
    eventually("these voters", async || voters(node) == wanted && node.cluster().quorum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn rebuilt_machines_take_their_votes_back_and_no_eviction_freezes_the_fleet_unasked() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    fleet.seeds = nodes.iter().map(|node| node.addr.to_string()).collect();
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let (careful, nothing) = (|node: &TestNode| node.handles.admin.clone(), EvictionCost::default());
    let why = refused(careful(&nodes[0]).evict_node("b1", nothing).await);
    assert!(why.contains("is running") && why.ends_with("To proceed, add --even-if-alive"), "{why}");

    // Rebuild each machine in turn, without an operator's help.
    for name in ["c1", "b1"] {
        let position = nodes.iter().position(|node| node.name == name).unwrap();
        let (lost, region) = (nodes[position].id(), nodes[position].region);
        nodes.remove(position).kill();
        // Tasks that were writing when it was killed end a moment later.
        let disk = fleet.data_dir(name);
        eventually("an empty disk", async || fs::remove_dir_all(&disk).is_ok() || !disk.exists()).await;
        let rebuilt = fleet.start(name, region).await;
        eventually_vote(&nodes[0], &[&nodes[0], &nodes[1], &rebuilt]).await;
        let both = match careful(&nodes[0]).find(name) {
            Err(AdminError::Invalid(both)) => both,
            other => panic!("two nodes have the name: {other:?}"),
        };
        let told = [format!("{lost} (region r{region}, unreachable)"), format!("{} (region r{region}, reachable", rebuilt.id())];
        assert!(told.iter().all(|part| both.contains(part)), "{both}");
        let problems = nodes[0].cluster().problems;
        assert!(problems.iter().any(|problem| problem.ends_with(&format!("(`causeway node evict {lost}`)"))), "{problems:?}");
        careful(&nodes[0]).evict_node(&lost.to_string(), nothing).await.unwrap();
        nodes.push(rebuilt);
        all_healthy(&nodes).await;
    }

    // While one of three voters is down, no other may be removed.
    let gone = nodes.pop().unwrap().kill();
    eventually("the loss is told", async || nodes[0].cluster().voters_unreachable.len() == 1).await;
    let why = refused(careful(&nodes[0]).evict_node(&nodes[1].name, nothing).await);
    let told = [
        "2 of the 3 voters are needed, and of the others 1 is available",
        "`causeway cluster voters a1`",
        "--even-if-alive --lose-quorum",
    ];
    assert!(told.iter().all(|part| why.contains(part)), "{why}");
    let alive = EvictionCost { alive: true, ..nothing };
    assert!(refused(careful(&nodes[0]).evict_node(&nodes[1].name, alive).await).ends_with("add --lose-quorum"));
    careful(&nodes[0]).evict_node(&gone.name, nothing).await.unwrap();
    eventually_vote(&nodes[0], &[&nodes[0], &nodes[1]]).await;
    assert!(nodes[0].cluster().warnings.iter().any(|warning| warning.contains("2 nodes vote")));
    let why = refused(careful(&nodes[0]).evict_node(&nodes[1].name, alive).await);
    assert!(why.contains("2 of the 2 voters are needed, and of the others 1 is available"), "it could not be voted out: {why}");
    // Two voters are no safer than one, so the next node that joins becomes the third.
    nodes.push(fleet.start("d1", 4).await);
    eventually_vote(&nodes[0], &[&nodes[0], &nodes[1], &nodes[2]]).await;
    assert_eq!(nodes[0].cluster().warnings, Vec::<String>::new());
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_fleet_finds_its_voters_by_itself_and_replaces_those_that_are_lost() {
    let mut fleet = TestFleet::new();
    fleet.settle_time = Duration::from_secs(3);
    let mut nodes = vec![fleet.start("a1", 1).await];
    fleet.seeds = vec![nodes[0].addr.to_string()];
    nodes[0].handles.admin.form_fleet(init(1)).await.unwrap();
    // Two more nodes become voters. Any further node stays a learner until a voter is lost.
    for (name, region) in [("b1", 2), ("c1", 3)] {
        nodes.push(fleet.start(name, region).await);
    }
    eventually_vote(&nodes[0], &[&nodes[0], &nodes[1], &nodes[2]]).await;
    fleet.seeds = nodes.iter().map(|node| node.addr.to_string()).collect();
    // All original machines are lost one after another, the leader first. Each is replaced by a node with a new name.
    for name in ["d1", "e1", "f1"] {
        nodes.push(fleet.start(name, 4).await);
        all_healthy(&nodes).await;
        let leader = NodeId(nodes[0].cluster().leader);
        let old = nodes.iter().position(|node| node.id() == leader).unwrap();
        nodes.remove(old).kill();
        eventually_vote(&nodes[0], &[&nodes[0], &nodes[1], &nodes[2]]).await;
        nodes[0].handles.admin.evict_node(&leader.to_string(), EvictionCost::default()).await.unwrap();
    }
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_node_takes_the_fleet_on_when_most_voters_are_lost_for_good() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3), ("d1", 4)]).await;
    fleet.seeds = nodes.iter().map(|node| node.addr.to_string()).collect();
    let asked = v1::InitClusterRequest { voters: ["a1", "b1", "c1"].map(str::to_owned).to_vec(), ..init(4) };
    nodes[0].handles.admin.form_fleet(asked).await.unwrap();
    all_healthy(&nodes).await;
    assert!(refused(nodes[0].handles.admin.recover(true)).contains("nothing to recover"));
    let fleet_id = nodes[0].handles.status.fleet_id();
    set_derp_map(&nodes, v1::DerpMapSettings { grace_s: 77, ..Default::default() }).await;
    let has_settings = |node: &TestNode| node.handles.admin.map_settings().grace_s == 77;
    eventually("the settings everywhere", async || nodes.iter().all(has_settings)).await;

    nodes.drain(1..3).for_each(|node| drop(node.kill()));
    let best = longest_log(&nodes).await;
    nodes.swap(0, best);
    let why = refused(nodes[0].handles.admin.recover(false));
    assert!(why.contains("node `b1`") && why.contains("node `c1`") && why.ends_with("--accept-loss"), "{why}");
    assert_eq!(nodes[0].handles.admin.recover(true).unwrap().len(), 2);
    let again = nodes.remove(0).kill();
    nodes.insert(0, fleet.restart(again).await);
    all_healthy(&nodes).await;
    assert_eq!((nodes[0].handles.status.fleet_id(), nodes[1].handles.status.fleet_id()), (fleet_id.clone(), fleet_id));
    assert!(has_settings(&nodes[1]));
    assert_eq!(voters(&nodes[1]), [nodes[0].id()]);

    fs::remove_dir_all(fleet.data_dir("b1")).unwrap();
    nodes.push(fleet.start("b1", 2).await);
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_that_ends_in_good_order_lets_another_voter_lead_before() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let leader = NodeId(nodes[0].cluster().leader);
    nodes.sort_by_key(|node| node.id() != leader);
    // A follower has no leadership to hand over.
    nodes[1].handles.admin.hand_over_leadership().await;
    assert_eq!(nodes[0].cluster().leader, leader.0);
    nodes[0].handles.admin.hand_over_leadership().await;
    assert_ne!(nodes[0].cluster().leader, leader.0);
    eventually("another leader", async || ![0, leader.0].contains(&nodes[0].cluster().leader)).await;
    all_healthy(&nodes).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_formed_fleet_says_how_it_differs_from_what_is_asked_for_and_takes_other_voters() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    let admin = &nodes[1].handles.admin;
    let asked = |voters: &[&str], join_policy: &str, ca: &'static [u8]| v1::InitClusterRequest {
        voters: voters.iter().map(|name| (*name).to_owned()).collect(),
        join_policy: join_policy.to_owned(),
        operator_ca_der: ca.into(),
        ..init(3)
    };
    nodes[0].handles.admin.form_fleet(asked(&["a1"], "open", b"ca")).await.unwrap();
    all_healthy(&nodes).await;
    let warnings = nodes[2].cluster().warnings;
    assert!(warnings.len() == 1 && warnings[0].contains("`a1` is the only voter"), "{warnings:?}");
    assert!(warnings[0].contains("3 nodes will vote automatically"), "{warnings:?}");
    assert!(warnings[0].ends_with("If this warning stays, run `causeway cluster voters a1,b1,c1`"), "{warnings:?}");
    let only = refused(nodes[0].handles.admin.evict_node("a1", EvictionCost { alive: true, lose_quorum: false }).await);
    assert!(only.contains("it is the only voter"), "{only}");

    for same in [asked(&[], "", b""), asked(&["a1"], "open", b"ca"), asked(&[&nodes[0].id().to_string()], "", b"")] {
        assert!(admin.form_fleet(same).await.unwrap().already);
    }
    let why = refused(admin.form_fleet(asked(&["a1", "b1", "c1"], "closed", b"other")).await);
    for part in [
        "nothing was changed",
        "its voters are a1, not a1,b1,c1 (`causeway cluster voters a1,b1,c1` changes them)",
        "joining is open, not closed (`causeway cluster access --join closed` changes it)",
        "it has a different operator CA (`causeway cluster access --operator-ca FILE` changes it)",
    ] {
        assert!(why.contains(part), "{why}");
    }
    let change = |voters: &[&str]| v1::InitClusterRequest { change_voters: true, ..asked(voters, "", b"") };
    let three = ["a1", "b1", "c1"];
    assert!(matches!(admin.form_fleet(change(&three[..2])).await, Err(AdminError::Invalid(_))));
    // Only a voter forwards the change. The leader waits until all new voters are up to date.
    assert!(matches!(admin.form_fleet(change(&three)).await, Err(AdminError::Unavailable(why)) if why.contains("does not vote")));
    eventually("three voters", async || nodes[0].handles.admin.form_fleet(change(&three)).await.is_ok()).await;
    eventually_vote(&nodes[2], &[&nodes[0], &nodes[1], &nodes[2]]).await;
    assert!(admin.form_fleet(asked(&["c1", "b1", "a1"], "", b"")).await.unwrap().already);

    let access = |join_policy: &str, ca| v1::InitClusterRequest { change_access: true, ..asked(&[], join_policy, ca) };
    for (change, is) in [(access("closed", b""), ("closed", &b"ca"[..])), (access("", b"other"), ("closed", b"other"))] {
        assert!(admin.form_fleet(change).await.unwrap().access_changed);
        let known = async || nodes.iter().all(|node| (&*node.cluster().join_policy, &node.cluster().operator_ca_der[..]) == is);
        eventually("the change at every node", known).await;
    }
    assert!(admin.form_fleet(asked(&["c1", "b1", "a1"], "closed", b"other")).await.unwrap().already);
    // The enum has the same effect as the text, and an unknown value is not treated as unset.
    let by_number = |joining| v1::InitClusterRequest { joining, ..asked(&[], "", b"") };
    assert!(admin.form_fleet(by_number(v1::JoinPolicy::Closed.into())).await.unwrap().already);
    assert!(refused(admin.form_fleet(by_number(v1::JoinPolicy::Open.into())).await).contains("joining is closed, not open"));
    assert!(matches!(admin.form_fleet(by_number(9)).await, Err(AdminError::Invalid(why)) if why.contains("`9`")));
    assert_eq!(nodes[2].cluster().warnings, Vec::<String>::new());
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_node_receives_the_log_while_a_change_of_voters_waits_for_it() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1)]).await;
    nodes[0].handles.admin.form_fleet(init(1)).await.unwrap();
    let change = v1::InitClusterRequest { voters: vec!["b1".to_owned()], change_voters: true, ..Default::default() };
    let retry = async || {
        let mut has_waited = false;
        while let Err(error) = nodes[0].handles.admin.form_fleet(change.clone()).await {
            // Without the log, the node would soon report a fault.
            assert!(!has_waited || !error.to_string().contains("is unavailable"), "{error}");
            has_waited |= matches!(error, AdminError::NotApplied(_));
            tokio::task::yield_now().await;
        }
    };
    // With two callers, a change is waiting at every moment.
    let (new, (), ()) =
        tokio::time::timeout(PATIENCE, async { tokio::join!(fleet.start("b1", 2), retry(), retry()) }).await.unwrap();
    eventually_vote(&new, &[&new]).await;
    nodes.into_iter().chain([new]).for_each(|node| drop(node.kill()));
}

/// The leader's view of a node is a few seconds old, so it asks again before it gives a vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_has_just_died_gets_no_vote() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(3) }).await.unwrap();
    all_healthy(&nodes).await;
    let all = nodes.iter().map(TestNode::id).collect();
    drop(nodes.remove(2).kill());
    let changed = nodes[0].handles.status.fleet.consensus.change_voters(&all).await;
    assert!(matches!(changed, Err(crate::raft::NotDone::NotYet(_))), "{changed:?}");
    assert_eq!(voters(&nodes[0]), [nodes[0].id()]);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn of_two_evictions_at_once_that_together_cost_the_majority_one_is_refused() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let leader = NodeId(nodes[0].cluster().leader);
    let (leader, others): (Vec<&TestNode>, Vec<&TestNode>) = nodes.iter().partition(|node| node.id() == leader);
    let alive = EvictionCost { alive: true, lose_quorum: false };
    let evict = async |node: &TestNode| leader[0].handles.admin.clone().evict_node(&node.name, alive).await;
    let (one, other) = tokio::join!(evict(others[0]), evict(others[1]));
    let refusal = refused(if one.is_ok() { other } else { one.and(other) });
    assert!(refusal.contains("would leave the fleet without a quorum"), "{refusal}");
    eventually("two voters that decide", async || voters(leader[0]).len() == 2 && leader[0].cluster().quorum).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_only_others_hear_is_not_taken_for_dead() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.form_fleet(init(2)).await.unwrap();
    all_healthy(&nodes).await;
    let b1 = nodes.pop().unwrap();
    let (id, view, witness) = (b1.id(), &nodes[0].handles.view, NodeId(7));
    b1.kill();
    eventually("its silence", async || !nodes[0].cluster().healthy).await;
    let tells = |input| view.ingest_watch(witness, Epoch(1), input, Instant::now()).unwrap();
    tells(WatchInput::Hello { boot_id: BootId([7; 16]) });
    tells(WatchInput::Heartbeat { hears: vec![id] });
    let why = refused(nodes[0].handles.admin.evict_node("b1", EvictionCost::default()).await);
    assert!(why.contains("is running (reachable through node 0000000000000007, but not directly)"), "{why}");
    tells(WatchInput::Heartbeat { hears: vec![] });
    assert_eq!(nodes[0].handles.admin.evict_node("b1", EvictionCost::default()).await, Ok(id));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn whoever_has_the_leader_evicted_is_told_that_it_is_done() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    nodes[0].handles.admin.form_fleet(init(3)).await.unwrap();
    all_healthy(&nodes).await;
    let leader = NodeId(nodes[0].cluster().leader);
    let leader = nodes.remove(nodes.iter().position(|node| node.id() == leader).unwrap());
    let (id, mut fatal) = (leader.id(), leader.handles.fatal.clone());
    // Like `causewayd`, the node stops as soon as it learns of its eviction.
    let ending = async {
        drop(fatal.wait_for(|fatal| *fatal == Some(Fatal::Evicted)).await.unwrap());
        leader.kill()
    };
    let name = id.to_string();
    let (evicted, _) = tokio::join!(nodes[0].handles.admin.evict_node(&name, ANY_COST), ending);
    assert_eq!(evicted, Ok(id));
    eventually_vote(&nodes[0], &[&nodes[0], &nodes[1]]).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_was_evicted_while_it_was_off_says_so_and_ends() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.form_fleet(init(2)).await.unwrap();
    all_healthy(&nodes).await;
    let killed = nodes.pop().unwrap().kill();
    eventually("its silence", async || !nodes[0].cluster().healthy).await;
    nodes[0].handles.admin.evict_node("b1", EvictionCost::default()).await.unwrap();
    let start = async |seeds: Vec<String>| {
        let began = Instant::now();
        loop {
            let config =
                |addr| Config { seeds: Seeds { static_list: seeds.clone(), ..Seeds::default() }, ..fleet.config("b1", 2, addr) };
            match fleet.try_start(config, Some(killed.addr)).await {
                Err(StartError::DataDir(_) | StartError::Raft(_)) if began.elapsed() < PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                other => return other,
            }
        }
    };
    // Its seeds report the eviction before it serves any client.
    let error = start(vec![nodes[0].addr.to_string()]).await.err().expect("evicted").to_string();
    assert!(error.contains("was evicted from the fleet"), "{error}");
    // The eviction is final, even if no seed answers.
    assert!(matches!(start(Vec::new()).await, Err(StartError::Evicted)));
    assert!(matches!(crate::check_data_dir(&fleet.data_dir("b1"), "b1"), Err(StartError::Evicted)));
    let marker = fleet.data_dir("b1").join("identity/evicted");
    fs::remove_file(&marker).unwrap();
    // Without seeds it finds the voters it knew.
    let again = start(Vec::new()).await.unwrap();
    let mut fatal = again.handles.fatal.clone();
    tokio::time::timeout(PATIENCE, fatal.wait_for(|fatal| *fatal == Some(Fatal::Evicted))).await.unwrap().unwrap();
    assert!(marker.exists());
    nodes.push(again);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_copied_region_number_keeps_a_node_out_and_the_title_of_a_region_may_change() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.form_fleet(init(2)).await.unwrap();
    all_healthy(&nodes).await;
    let copied = |addr| {
        let mut config = fleet.config("c1", 1, addr);
        config.record.region.as_mut().unwrap().code = "other".to_owned();
        config
    };
    let copy = fleet.try_start(copied, None).await.unwrap();
    eventually("why it is kept out", async || {
        copy.handles.status.not_ready_because().iter().any(|why| why.contains("region number 1 is `r1` here (node `a1`)"))
    })
    .await;
    copy.kill();

    nodes[1].handles.admin.describe_region("New York", Some(40.7), Some(-74.0));
    eventually("the new title in everybody's map", async || {
        nodes.iter().all(|node| {
            let map = node.handles.derp_map.borrow().clone().unwrap();
            let region = &map.regions[&causeway_proto::id::RegionId(2)];
            region.region_name == "New York" && region.latitude > 40.0
        })
    })
    .await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

/// The successor needs the leader's own vote, which the leader's lease would otherwise withhold.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_of_two_voters_takes_over_in_one_election_and_can_change_the_voters_at_once() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(2) }).await.unwrap();
    all_healthy(&nodes).await;
    let leader = &nodes[0].handles.status.fleet.consensus;
    let heir = &nodes[1].handles.status.fleet.consensus;
    let both = nodes.iter().map(TestNode::id).collect();
    eventually("two voters", async || leader.change_voters(&both).await.is_ok()).await;
    let term = leader.group().term;

    let take_over = async {
        let mut happenings = heir.happenings();
        while !heir.is_leader() {
            happenings.next().await;
        }
        assert_eq!(heir.group().term, term + 1);
        heir.change_voters(&[nodes[1].id()].into()).await.unwrap();
    };
    let transfer = futures::future::join(leader.hand_over_to(nodes[1].id()), take_over);
    tokio::time::timeout(Duration::from_secs(30), transfer).await.unwrap();
    for node in nodes {
        node.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_only_voter_gives_up_its_vote_and_then_its_leadership_when_it_is_replaced() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(2) }).await.unwrap();
    all_healthy(&nodes).await;
    nodes[0].handles.usability.set_faults(&["drained"]);
    let replace = causeway_rpc::reason::Reason::Replace;
    eventually("the lease", async || nodes[0].handles.admin.take_lease_for(replace).await.is_ok()).await;
    eventually("the new voter leads", async || nodes[1].handles.status.fleet.consensus.is_leader()).await;
    for node in nodes {
        node.kill();
    }
}
