//! No caller can use up the limits of another.

use causeway_rpc::v1;
use causeway_rpc::v1::operator_client::OperatorClient;
use futures::future::try_join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{Fleet, over_socket, over_tls, synced_watch};
use crate::harness::DEADLINE;

async fn count(client: &mut OperatorClient<Channel>) -> Result<(), Status> {
    client.count_presence(v1::CountPresenceRequest::default()).await.map(drop)
}

/// An operator, another viewer and the socket, each on a new connection.
async fn others_are_served(fleet: &Fleet) {
    for role in ["operator", "viewer"] {
        count(&mut over_tls(&fleet.node, fleet.ca.client(role, &fleet.fleet_ca))).await.unwrap();
    }
    count(&mut over_socket(&fleet.node).await).await.unwrap();
}

#[tokio::test]
async fn a_caller_that_polls_too_fast_is_the_only_one_refused() {
    let fleet = Fleet::start().await;
    let mut busy = over_tls(&fleet.node, fleet.ca.client("viewer", &fleet.fleet_ca));
    let mut answered = 0;
    let refused = async {
        loop {
            match count(&mut busy).await {
                Ok(()) => answered += 1,
                Err(refusal) => return refusal,
            }
        }
    };
    let refusal = timeout(DEADLINE, refused).await.unwrap();
    assert!(answered >= 100 && refusal.code() == Code::ResourceExhausted, "{answered}: {refusal}");
    let mut other = over_tls(&fleet.node, fleet.ca.client("viewer", &fleet.fleet_ca));
    for _ in 0..100 {
        count(&mut other).await.unwrap();
    }
    fleet.node.stop().await;
}

#[tokio::test]
async fn a_caller_with_too_many_connections_is_told_so_and_others_still_connect() {
    let fleet = Fleet::start().await;
    let busy = fleet.ca.client("viewer", &fleet.fleet_ca);
    let mut watches = Vec::new();
    for _ in 0..32 {
        watches.push(synced_watch(&mut over_tls(&fleet.node, busy.clone())).await.unwrap());
    }
    let refusal = count(&mut over_tls(&fleet.node, busy)).await.unwrap_err();
    assert!(refusal.code() == Code::Unavailable && refusal.message().contains("32 connections"), "{refusal}");
    others_are_served(&fleet).await;

    for _ in 0..40 {
        watches.push(synced_watch(&mut over_socket(&fleet.node).await).await.unwrap());
    }
    others_are_served(&fleet).await;
    drop(watches);
    fleet.node.stop().await;
}

#[tokio::test]
async fn connections_that_never_shake_hands_keep_nobody_out() {
    let fleet = Fleet::start().await;
    let idle = try_join_all((0..200).map(|_| TcpStream::connect(&fleet.node.ready.listeners.operator))).await.unwrap();
    fleet.node.until_metric("causeway_ingress_refused_connections_total", |refused| refused >= 72.0).await;
    others_are_served(&fleet).await;
    drop(idle);
    fleet.node.stop().await;
}

#[tokio::test]
async fn calls_on_one_connection_do_not_wait_for_its_streams() {
    let fleet = Fleet::start().await;
    for mut client in [over_tls(&fleet.node, fleet.ca.client("viewer", &fleet.fleet_ca)), fleet.local.clone()] {
        let mut watches = Vec::new();
        for _ in 0..40 {
            watches.push(timeout(DEADLINE, synced_watch(&mut client)).await.unwrap().unwrap());
        }
    }
    fleet.node.stop().await;
}
