//! Signed changes that a non-voter forwards.

use causeway_rpc::reason::Reason;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::v1::order::Wish;

use super::*;
use crate::AdminError;
use crate::base::identity::{Operator, Operators};

fn settings(grace_s: u32) -> v1::DerpMapSettings {
    v1::DerpMapSettings { grace_s, ..v1::DerpMapSettings::default() }
}

fn map_of(grace_s: u32) -> Wish {
    Wish::SetDerpMapSettings(v1::SetDerpMapSettingsRequest { settings: Some(settings(grace_s)), dry_run: false, signed: None })
}

/// Signs a request for the fleet of `node`, with a clock that is `late` behind.
fn sign(node: &TestNode, operator: &Operator, wish: Wish, late: Duration) -> v1::SignedOrder {
    let signed_at_us = crate::watch::micros(SystemTime::now() - late);
    operator.sign(&v1::Order { fleet_id: node.handles.status.fleet_id(), signed_at_us, wish: Some(wish) })
}

async fn set_map(node: &TestNode, signed: v1::SignedOrder, grace_s: u32) -> Result<(), AdminError> {
    node.handles.admin.signed(Some(signed)).set_map_settings(settings(grace_s), false).await.map(drop)
}

/// Changes access with a request that is signed before it is sent.
async fn access(node: &TestNode, operator: &Operator, request: v1::InitClusterRequest) -> Result<(), AdminError> {
    let request = v1::InitClusterRequest { change_access: true, ..request };
    let signed = sign(node, operator, Wish::InitCluster(request.clone()), Duration::ZERO);
    node.handles.admin.form_fleet(v1::InitClusterRequest { signed: Some(signed), ..request }).await.map(drop)
}

fn refused<T: std::fmt::Debug>(done: Result<T, AdminError>, why: &str) {
    assert!(matches!(&done, Err(AdminError::Refused(said)) if said.contains(why)), "{why}: {done:?}");
}

/// Three nodes of which the first alone votes, and whose operators' CA is `operators`.
async fn formed(fleet: &mut TestFleet, operators: &Operators) -> Vec<TestNode> {
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    let (voters, operator_ca_der) = (vec!["a1".to_owned()], operators.der.clone());
    form_at_first_level(&nodes[0], v1::InitClusterRequest { voters, operator_ca_der, ..init(3) }).await;
    all_healthy(&nodes).await;
    nodes
}

async fn raise_level(nodes: &[TestNode]) {
    eventually("the level", async || nodes[0].handles.admin.raise_level().await.is_ok()).await;
    eventually("it everywhere", async || nodes.iter().all(|node| node.handles.status.may(crate::Feature::SignedChanges))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn any_node_passes_on_what_an_operator_signed_and_nothing_else_is_believed() {
    let (mut fleet, operators) = (TestFleet::new(), Operators::new());
    let nodes = formed(&mut fleet, &operators).await;
    let [a1, b1, _] = &nodes[..] else { panic!("three nodes") };
    let alice = operators.issue("alice", &["operator"]);
    let now = Duration::ZERO;

    let early = set_map(b1, sign(b1, &alice, map_of(60), now), 60).await;
    assert!(matches!(&early, Err(AdminError::Unavailable(why)) if why.contains("does not vote")), "as older nodes do: {early:?}");
    raise_level(&nodes).await;
    let signed = sign(b1, &alice, map_of(60), now);
    assert_eq!(set_map(b1, signed.clone(), 60).await, Ok(()));
    assert_eq!(a1.handles.admin.map_settings(), settings(60));
    a1.handles.admin.set_map_settings(settings(70), false).await.unwrap();

    // Call the leader directly, as any holder of the mesh key could.
    let mut leader = b1.handles.status.fleet.client(a1.id()).unwrap();
    let mut refusal = async |signed: v1::SignedOrder, change: Change| {
        let asked = leader.change(v1::ChangeRequest { change: Some(change), signed: Some(signed) }).await;
        asked.expect_err("nobody signed that").message().to_owned()
    };
    let map = |grace_s| Change::DerpMap(settings(grace_s));
    let minutes = |count: u64| Duration::from_secs(60 * count);
    let (viewer, stranger) = (operators.issue("victor", &["viewer"]), Operators::new().issue("alice", &["operator"]));
    let other_fleet =
        v1::Order { fleet_id: "f".to_owned(), signed_at_us: crate::watch::micros(SystemTime::now()), wish: Some(map_of(60)) };
    let mut forged = sign(b1, &alice, map_of(60), now);
    forged.order = sign(b1, &stranger, map_of(61), now).order;
    for (signed, change, why) in [
        (signed, map(60), "has already been used"),
        (sign(b1, &alice, map_of(60), now), map(61), "a different change"),
        (sign(b1, &alice, map_of(60), now), Change::EvictNode(a1.id().0), "a different change"),
        (sign(b1, &alice, map_of(60), minutes(20)), map(60), "by the clock of node `a1` the request was signed 1200 s ago"),
        (sign(b1, &viewer, map_of(60), now), map(60), "lacks the role `operator`"),
        (sign(b1, &stranger, map_of(60), now), map(60), "not from the fleet's operator CA"),
        (alice.sign(&other_fleet), map(60), "another fleet"),
        (forged, map(61), "the signature does not match"),
        (v1::SignedOrder::default(), map(60), "no certificate"),
    ] {
        let said = refusal(signed, change).await;
        assert!(said.contains(why), "{why}: {said}");
    }
    assert_eq!(a1.handles.admin.map_settings(), settings(70), "nothing has changed");

    // The signature covers the typed name, whichever node the forwarder resolves it to.
    let evict =
        |even_if_alive| Wish::EvictNode(v1::EvictNodeRequest { node: "c1".to_owned(), even_if_alive, ..Default::default() });
    refused(
        b1.handles.admin.signed(Some(sign(b1, &alice, evict(false), now))).evict_node("c1", ANY_COST).await,
        "a different change",
    );
    refused(
        b1.handles.admin.signed(Some(sign(b1, &alice, evict(true), now))).evict_node("a1", ANY_COST).await,
        "a different change",
    );
    assert_eq!(a1.cluster().nodes.len(), 3);
    b1.handles.admin.signed(Some(sign(b1, &alice, evict(true), now))).evict_node("c1", ANY_COST).await.unwrap();
    eventually("the eviction", async || a1.cluster().nodes.len() == 2).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_fleet_that_asks_for_signatures_takes_no_other_change_and_keeps_its_operators() {
    let (mut fleet, old, new) = (TestFleet::new(), Operators::new(), Operators::new());
    let nodes = formed(&mut fleet, &old).await;
    let [a1, b1, _] = &nodes[..] else { panic!("three nodes") };
    let (alice, bob) = (old.issue("alice", &["operator"]), new.issue("bob", &["operator"]));
    let demand = v1::InitClusterRequest { signed_changes: Some(true), ..Default::default() };
    let unsigned = v1::InitClusterRequest { change_access: true, ..demand.clone() };
    refused(a1.handles.admin.form_fleet(unsigned).await, "--cert FILE --key FILE");
    // This change raises the feature level automatically.
    eventually("signatures are asked for", async || access(a1, &alice, demand.clone()).await.is_ok()).await;
    eventually("it everywhere", async || nodes.iter().all(|node| node.cluster().signed_changes)).await;
    refused(a1.handles.admin.set_map_settings(settings(60), false).await, "--cert FILE --key FILE");
    refused(a1.handles.admin.take_lease_for(Reason::Maintenance("a new disk")).await, "--cert FILE --key FILE");
    let drain = v1::Drain { why: "a new disk".to_owned(), ..v1::Drain::default() };
    let wish = Wish::DrainNode(v1::DrainNodeRequest { node: "b1".to_owned(), drain: Some(drain.clone()) });
    let signed = Some(sign(b1, &alice, wish, Duration::ZERO));
    assert!(b1.handles.status.is_drain_ordered(&v1::Drain { signed: signed.clone(), ..drain.clone() }));
    assert!(
        !b1.handles.status.is_drain_ordered(&v1::Drain { signed: signed.clone(), over_ms: 1, ..drain }),
        "it was changed on the way"
    );
    refused(b1.handles.admin.signed(signed.clone()).take_lease_for(Reason::Leave).await, "for a different change");
    b1.handles.admin.signed(signed).take_lease_for(Reason::Maintenance("a new disk")).await.unwrap();
    let leave = Wish::DrainNode(v1::DrainNodeRequest { node: "b1".to_owned(), drain: Some(Reason::Leave.into()) });
    b1.handles.usability.set_faults(&["drained"]);
    b1.handles.admin.signed(Some(sign(b1, &alice, leave, Duration::ZERO))).take_lease_for(Reason::Leave).await.unwrap();
    let holds = |kind| b1.cluster().leases.iter().any(|lease| lease.kind() == kind);
    eventually("the lease to leave", async || holds(v1::LeaseKind::Leave)).await;
    b1.handles.admin.release_lease().await.unwrap();
    eventually("its cancellation, without a signature", async || holds(v1::LeaseKind::Maintenance)).await;
    b1.handles.usability.set_faults(&[]);

    // Rotate the operator CA without locking out any operator.
    let change =
        |keep_operator_ca| v1::InitClusterRequest { operator_ca_der: new.der.clone(), keep_operator_ca, ..Default::default() };
    refused(access(b1, &alice, change(false)).await, "--keep-operator-ca");
    access(b1, &alice, change(true)).await.unwrap();
    eventually("both CAs", async || b1.handles.status.operator_cas() == [new.der.clone(), old.der.clone()]).await;
    set_map(b1, sign(b1, &alice, map_of(60), Duration::ZERO), 60).await.unwrap();
    set_map(b1, sign(b1, &bob, map_of(61), Duration::ZERO), 61).await.unwrap();
    refused(access(b1, &alice, change(false)).await, "--keep-operator-ca");
    access(b1, &bob, change(false)).await.unwrap();
    eventually("the new one", async || b1.handles.status.operator_cas() == [new.der.clone()]).await;
    refused(set_map(b1, sign(b1, &alice, map_of(62), Duration::ZERO), 62).await, "not from the fleet's operator CA");
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
