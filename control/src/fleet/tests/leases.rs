//! Tests of maintenance leases.

use causeway_rpc::reason::Reason;

use super::*;
use crate::AdminError;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_node_at_a_time_may_be_away_until_it_serves_again() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("a2", 1), ("b1", 2), ("b2", 2)]).await;
    let asked = v1::InitClusterRequest { voters: ["a1", "a2", "b1"].map(str::to_owned).to_vec(), ..init(4) };
    nodes[0].handles.admin.form_fleet(asked).await.unwrap();
    all_healthy(&nodes).await;
    let ask = async |node: &TestNode| node.handles.admin.take_lease_for(Reason::Maintenance("a new disk")).await;
    let holders = |node: &TestNode| node.cluster().leases.iter().map(|lease| NodeId(lease.node_id)).collect::<Vec<_>>();
    let [a1, a2, b1, b2] = &nodes[..] else { panic!("four nodes") };

    // A non-voter may request a lease for itself, but not for another node.
    eventually("a lease for a relay", async || ask(b2).await == Ok(())).await;
    b2.handles.usability.set_faults(&["drained"]);
    let forged = v1::Lease { node_id: a1.id().0, ..v1::Lease::default() };
    let forged = b2.handles.status.fleet.change(v1::change_request::Change::Lease(forged), None).await;
    assert!(matches!(&forged, Err(AdminError::Unavailable(why)) if why.contains("does not vote")), "{forged:?}");
    let refused = ask(b1).await;
    assert!(
        matches!(&refused, Err(AdminError::Refused(why)) if why.contains("`b2` is in maintenance (a new disk)")),
        "{refused:?}"
    );
    assert_eq!(ask(a1).await, Ok(()), "another region");
    a1.handles.usability.set_faults(&["drained"]);
    assert!(matches!(ask(a2).await, Err(AdminError::Refused(_))));
    for node in &nodes {
        let mut both = vec![a1.id(), b2.id()];
        both.sort_unstable();
        eventually("both are told", async || holders(node) == both).await;
    }

    // The node is back in service, so its lease ends and the next node may take one.
    b2.handles.usability.set_faults(&[]);
    eventually("the end of a lease", async || holders(b1) == [a1.id()]).await;
    assert!(matches!(ask(b1).await, Err(AdminError::Refused(why)) if why.contains("at most one voter")));
    assert_eq!(ask(b2).await, Ok(()));
    a1.handles.admin.evict_node(&b2.id().to_string(), ANY_COST).await.unwrap();
    eventually("the end with its node", async || holders(a2) == [a1.id()]).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leases_work_below_their_feature_level_and_do_not_raise_it() {
    let mut fleet = TestFleet::new();
    let mut nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("b2", 2)]).await;
    form_at_first_level(&nodes[0], v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(3) }).await;
    all_healthy(&nodes).await;
    let leaving = nodes.remove(2);
    let [a1, b1] = &nodes[..] else { panic!("two nodes") };
    let leases = |node: &TestNode| node.cluster().leases.iter().map(|lease| (lease.node_id, lease.kind())).collect::<Vec<_>>();

    b1.handles.usability.set_faults(&["drained"]);
    eventually("a lease", async || b1.handles.admin.take_lease_for(Reason::Maintenance("a new disk")).await.is_ok()).await;
    eventually("its report", async || leases(&leaving) == [(b1.id().0, v1::LeaseKind::Maintenance)]).await;
    let refused = leaving.handles.admin.take_lease_for(Reason::Leave).await;
    assert!(matches!(&refused, Err(AdminError::Refused(why)) if why.contains("`b1` is in maintenance")), "{refused:?}");
    b1.handles.usability.set_faults(&[]);

    leaving.handles.usability.set_faults(&["drained"]);
    eventually("the next lease", async || leaving.handles.admin.take_lease_for(Reason::Leave).await.is_ok()).await;
    leaving.handles.admin.release_lease().await.unwrap();
    assert_eq!(leases(&leaving), []);
    leaving.handles.admin.take_lease_for(Reason::Leave).await.unwrap();
    eventually("its report", async || leases(a1) == [(leaving.id().0, v1::LeaseKind::Leave)]).await;
    drop(leaving.kill());
    eventually("the eviction", async || a1.handles.admin.was_evicted("b2")).await;
    assert_eq!((a1.cluster().feature_level, leases(a1)), (1, Vec::new()));
    nodes.into_iter().for_each(|node| drop(node.kill()));
}
