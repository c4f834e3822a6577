//! Tests of refusals and their messages.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_makes_a_start_unsafe_is_refused_by_name() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1)]).await;

    let in_use = fleet.try_start(|addr| fleet.config("a1", 1, addr), None).await.err().expect("in use").to_string();
    assert!(in_use.contains("in use by another process"), "{in_use}");
    let no_region = |addr| {
        let mut config = fleet.config("c1", 3, addr);
        config.record.region = None;
        config
    };
    let error = fleet.try_start(no_region, None).await.err().expect("no region").to_string();
    assert!(error.contains("region"), "{error}");
    let strange_key = MeshKey::generate();
    let stranger = |addr| Config { mesh_key: strange_key.clone(), ..fleet.config("d1", 4, addr) };
    let error = fleet.try_start(stranger, None).await.err().expect("wrong mesh key").to_string();
    let fingerprints = [&strange_key, &fleet.mesh_key].map(|key| FleetCa::derive(key).fingerprint().to_owned());
    assert!(error.contains("mesh_key_file") && fingerprints.iter().all(|print| error.contains(print)), "{error}");
    // The last step of a rotation was forgotten here.
    let knows_the_next = |addr| Config { mesh_key_next: Some(fleet.mesh_key.clone()), ..stranger(addr) };
    let late = fleet.try_start(knows_the_next, None).await.expect("it tries the next key");
    assert_eq!(late.handles.mesh_tls.fingerprint(), fingerprints[1]);
    late.kill();
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_clock_went_wrong_is_named_and_keeps_nobody_out() {
    let mut fleet = TestFleet::new();
    let ahead = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let seconds_ahead = Arc::clone(&ahead);
    let clock: crate::WallClock =
        Arc::new(move || SystemTime::now() + Duration::from_secs(seconds_ahead.load(std::sync::atomic::Ordering::Relaxed)));
    let mut nodes = vec![fleet.try_start_at(|addr| fleet.config("a1", 1, addr), None, clock).await.unwrap()];
    fleet.seeds.push(nodes[0].addr.to_string());
    nodes.push(fleet.start("b1", 2).await);
    nodes.push(fleet.start("c1", 3).await);
    let voters = vec!["a1".to_owned()];
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters, ..init(3) }).await.unwrap();
    all_healthy(&nodes).await;
    ahead.store(60, std::sync::atomic::Ordering::Relaxed);
    fleet.seeds = nodes.iter().map(|node| node.addr.to_string()).collect();
    eventually("the leader's clock is corrected", async || nodes[0].handles.view.clock().corrected(100_000_000) < 50_000_000)
        .await;
    let late = fleet.start("d1", 4).await;
    eventually("the new node is admitted, and the wrong clock is named", async || {
        let named = ["node `a1` has a clock that is 60 s ahead of most of its peers: check time synchronisation (NTP)"];
        late.handles.status.not_ready_because().is_empty() && late.cluster().problems == named
    })
    .await;
    nodes.push(late);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_seed_of_another_mesh_key_stops_nobody() {
    let mut strangers = TestFleet::new();
    let stranger = strangers.start_all(&[("x1", 9)]).await;
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1)]).await;
    fleet.seeds.push(stranger[0].addr.to_string());
    nodes.push(fleet.start("b1", 2).await);
    // A seed that accepts a connection but does not answer may be a node of this fleet that is starting.
    let starting = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = starting.local_addr().unwrap();
    fleet.seeds = vec![stranger[0].addr.to_string(), silent.to_string()];
    nodes.push(fleet.start("c1", 3).await);
    let c1 = nodes[2].handles.status.clone();
    eventually("why it finds nobody is told", async || {
        c1.not_ready_because().iter().any(|reason| reason.starts_with("mesh_key_file: wrong mesh key"))
    })
    .await;
    // The seed turns out to be a node of this fleet.
    drop(starting);
    let late = fleet.config("d1", 4, silent);
    nodes.push(fleet.try_start(|_| Config { seeds: Seeds::default(), ..late }, Some(silent)).await.unwrap());
    eventually("the node no longer blames its own mesh key", async || {
        !c1.not_ready_because().iter().any(|reason| reason.starts_with("mesh_key_file"))
    })
    .await;
    nodes.into_iter().chain(stranger).for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_speaks_only_for_itself() {
    use crate::base::refusals::CallRefused;
    use causeway_proto::id::BootId;
    use causeway_proto::presence::LogOp;
    use causeway_rpc::v1::raft_client::RaftClient;

    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2)]).await;
    form_at_first_level(&nodes[0], init(2)).await;
    all_healthy(&nodes).await;
    let (a, b) = (&nodes[0], &nodes[1]);
    let channel = b.handles.peers.channel(a.id(), crate::ChannelUse::Fleet).unwrap();
    let mut fleet_api = crate::fleet::fleet_client(channel.clone());
    let command = |node, fence| {
        let (epoch, boot_id) = (Epoch(1), BootId([1; 16]));
        let command = if fence {
            crate::presence::Command::Fence { node, epoch }
        } else {
            crate::presence::Command::Apply { node, epoch, boot_id, first_seq: 1, ops: Vec::new() }
        };
        v1::ProposeRequest { command: command.encode() }
    };
    let heartbeat = v1::FleetHeartbeat { node_id: a.id().0, epoch: 9, boot_id: vec![1; 16].into(), ..Default::default() };
    let introduction = Some(a.handles.status.fleet.introduction());
    let vote = Some(v1::RaftBallot { term: 99, node_id: a.id().0, committed: false });
    let mut ballot = tonic::Request::new(v1::RaftVoteRequest { vote, ..Default::default() });
    let history = prost::Message::encode_to_vec(&b.handles.status.fleet.consensus.history());
    ballot.metadata_mut().insert_bin("causeway-history-bin", tonic::metadata::MetadataValue::from_bytes(&history));
    let denied = [
        fleet_api.propose(command(a.id(), false)).await.err(),
        fleet_api.propose(command(b.id(), true)).await.err(),
        fleet_api.heartbeat(heartbeat).await.err(),
        fleet_api.describe(v1::DescribeRequest { caller: introduction }).await.err(),
        RaftClient::new(channel).vote(ballot).await.err(),
    ];
    for status in denied {
        assert_eq!(status.expect("refused").code(), tonic::Code::PermissionDenied);
    }
    let refused = &a.handles.metrics.calls_refused;
    assert_eq!((refused.counted(CallRefused::NotItself), refused.counted(CallRefused::NotAllowed)), (4, 1));
    assert!(fleet_api.propose(v1::ProposeRequest { command: vec![0xff; 9].into() }).await.is_err());
    assert_eq!(refused.counted(CallRefused::Malformed), 1);
    let claim = LogOp::Claim { key: ClaimKey::certificate([1; 32]), clock_us: 1, home: false, behind_derper: false };
    let (node, epoch, boot_id) = (b.id(), b.handles.epoch, b.handles.boot_id);
    let early = crate::presence::Command::Apply { node, epoch, boot_id, first_seq: 1, ops: vec![claim] };
    let status = fleet_api.propose(v1::ProposeRequest { command: early.encode() }).await.expect_err("the fleet has level 1");
    assert_eq!((status.code(), refused.counted(CallRefused::NotAllowed)), (tonic::Code::FailedPrecondition, 2));
    assert!(a.cluster().healthy && a.handles.status.raft_status().term < 99);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_nobody_can_dial_is_not_admitted_and_its_address_is_named() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1)]).await;
    nodes[0].handles.admin.form_fleet(init(1)).await.unwrap();
    let closed = SocketAddr::from((causeway_test_support::own_loopback(), 1));
    nodes.push(fleet.try_start(|_| fleet.config("b1", 2, closed), None).await.unwrap());
    for node in &nodes {
        let names_it = |problem: &String| problem.contains(&closed.to_string()) && problem.contains("`advertise.mesh`");
        eventually("the address is named", async || node.cluster().problems.iter().any(names_it)).await;
    }
    assert_eq!(mapped(&nodes[0]), ["a1"]);
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_silent_seed_is_named_and_no_fleet_is_formed_without_it_unasked() {
    let closed = SocketAddr::from((causeway_test_support::own_loopback(), 1)).to_string();
    let fleet = TestFleet { seeds: vec![closed.clone()], ..TestFleet::new() };
    let node = fleet.start("a1", 1).await;
    let named = format!("the seed {closed} is unreachable (Connection refused");
    eventually("the seed is named", async || node.cluster().problems.iter().any(|problem| problem.starts_with(&named))).await;
    assert!(!node.handles.status.not_ready_because().join(" ").contains("cluster init"));
    let refusal = node.handles.admin.form_fleet(init(0)).await.unwrap_err().to_string();
    assert!(refusal.contains(&named) && refusal.ends_with("add --expect 1"), "{refusal}");
    node.handles.admin.form_fleet(init(1)).await.unwrap();
    all_healthy(std::slice::from_ref(&node)).await;
    node.kill();
}
