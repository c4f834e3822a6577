//! Access ends when it is withdrawn, also on connections that are open.

use std::time::{Duration, SystemTime};

use bytes::{BufMut, Bytes};
use causeway_rpc::v1;
use causeway_rpc::v1::operator_client::OperatorClient;
use futures::{SinkExt, StreamExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tower::{Service, ServiceExt};

use super::{Fleet, OperatorCa, channel_over_tls, connect_tls, synced_watch};
use crate::harness::DEADLINE;

fn set_grace(grace_s: u32) -> v1::SetDerpMapSettingsRequest {
    v1::SetDerpMapSettingsRequest { settings: Some(v1::DerpMapSettings { grace_s, ..Default::default() }), ..Default::default() }
}

fn trust_only(ca: &OperatorCa) -> v1::InitClusterRequest {
    v1::InitClusterRequest { change_access: true, operator_ca_der: ca.der.to_vec().into(), ..Default::default() }
}

async fn end_of(mut watch: Streaming<v1::PresenceChange>) -> Status {
    timeout(DEADLINE, watch.message()).await.expect("the watch ends").unwrap_err()
}

/// Sends a whole change, but leaves its stream open. Awaiting the result closes the stream, and returns the node's status.
async fn unfinished_change(mut channel: Channel, change: v1::SetDerpMapSettingsRequest) -> impl Future<Output = Option<Status>> {
    let mut message = vec![0];
    message.put_u32(u32::try_from(change.encoded_len()).unwrap());
    change.encode(&mut message).unwrap();
    let (mut sender, frames) = futures::channel::mpsc::channel(1);
    sender.send(Frame::data(Bytes::from(message))).await.unwrap();
    let request = http::Request::post("http://node/causeway.v1.Operator/SetDerpMapSettings")
        .header("content-type", "application/grpc")
        .body(tonic::body::Body::new(StreamBody::new(frames.map(Ok::<_, Status>))));
    let response = channel.ready().await.unwrap().call(request.unwrap());
    async move {
        drop(sender);
        Status::from_header_map(response.await.unwrap().headers())
    }
}

#[tokio::test]
async fn the_removal_of_a_ca_ends_the_access_of_its_open_connections() {
    let mut fleet = Fleet::start().await;
    let channel = channel_over_tls(&fleet.node, fleet.ca.client("operator", &fleet.fleet_ca));
    let mut bob = OperatorClient::new(channel.clone());
    let watch = synced_watch(&mut bob).await.unwrap();
    let unfinished = unfinished_change(channel, set_grace(66)).await;
    bob.set_derp_map_settings(set_grace(60)).await.unwrap();
    let mut silent = connect_tls(&fleet.node, fleet.ca.client("viewer", &fleet.fleet_ca)).await;

    // While the fleet trusts both CAs, nothing ends.
    let new_ca = OperatorCa::new();
    fleet.local.init_cluster(v1::InitClusterRequest { keep_operator_ca: true, ..trust_only(&new_ca) }).await.unwrap();
    let mut alice = super::over_tls(&fleet.node, new_ca.client("operator", &fleet.fleet_ca));
    let mut alices_watch = synced_watch(&mut alice).await.unwrap();
    bob.set_derp_map_settings(set_grace(61)).await.unwrap();

    alice.init_cluster(trust_only(&new_ca)).await.unwrap();
    let (unfinished, restored) = tokio::join!(unfinished, bob.init_cluster(trust_only(&fleet.ca)));
    for refusal in [unfinished.unwrap(), restored.unwrap_err(), end_of(watch).await] {
        assert_eq!(refusal.code(), Code::Unauthenticated, "{refusal}");
        assert!(refusal.message().contains("no longer trusts"), "{refusal}");
    }
    bob.count_presence(v1::CountPresenceRequest::default()).await.unwrap_err();
    // The node closes a connection that has never sent a request, too.
    drop(timeout(DEADLINE, silent.read_to_end(&mut Vec::new())).await.expect("the connection is closed"));

    assert_eq!(alice.get_derp_map_settings(v1::GetDerpMapSettingsRequest {}).await.unwrap().into_inner().grace_s, 61);
    let (_client, _) = crate::relay::client(&fleet.node, false).await;
    assert_eq!(alices_watch.message().await.unwrap().unwrap().change, "claimed");
    fleet.node.until_log(&["closing an operator's connection", "somebody", "no longer trusts"]).await;
    fleet.node.until_log(&[" audit: ", "InitCluster", "denied"]).await;
    fleet.node.stop().await;
}

#[tokio::test]
async fn the_expiry_of_a_certificate_ends_the_access_of_its_open_connections() {
    let fleet = Fleet::start().await;
    // On a busy machine, the shorter lifetimes may end before the watch has started.
    for seconds in [2, 8, 24] {
        let expiry = SystemTime::now() + Duration::from_secs(seconds);
        let mut bob = super::over_tls(&fleet.node, fleet.ca.client_until("operator", &fleet.fleet_ca, expiry));
        let Ok(watch) = synced_watch(&mut bob).await else { continue };
        let end = end_of(watch).await;
        assert!(end.code() == Code::Unauthenticated && end.message().contains("expired"), "{end}");
        assert!(SystemTime::now() > expiry, "it ended early");
        bob.set_derp_map_settings(set_grace(60)).await.unwrap_err();
        return fleet.node.stop().await;
    }
    panic!("no watch has started:\n{}", fleet.node.log());
}
