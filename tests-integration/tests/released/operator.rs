//! A program that calls the operator API with the types of release 92525fd.
#![allow(deprecated, reason = "that release had these paths")]

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use causeway_control::Admin;
use causeway_node::operator::ConfigurationService;
use causeway_ops::connect::{DEFAULT_TIMEOUT, Target, connect};
use causeway_ops::fleet::health::{self, Asked};
use causeway_ops::fleet::members::change_voters;
use causeway_ops::operator::Operator;
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::configuration_server::ConfigurationServer;
use causeway_rpc::v1::operator_client::OperatorClient;
use causeway_tests_integration::cluster::channel_to;

const _: fn(&Admin) -> v1::DerpMapSettings = Admin::derp_map_settings;
const _: fn(ConfigurationService) -> ConfigurationServer<ConfigurationService> = ConfigurationService::server;

/// `socket` belongs to `a-1`, the only node of its fleet.
pub(crate) async fn call(socket: &Path) -> anyhow::Result<()> {
    let nodes = [Asked { name: "a-1".to_owned(), socket: socket.to_owned() }];
    let status: v1::ClusterStatus = health::wait_healthy(&nodes, DEFAULT_TIMEOUT).await?;
    let connected = connect(&Target::Socket(socket.to_owned()), DEFAULT_TIMEOUT).await?;
    let supplied = Operator::new(OperatorClient::new(channel_to(socket).await?), None);
    for mut operator in [connected, supplied] {
        let listed: v1::ListNodesResponse = operator.list_nodes(v1::ListNodesRequest::default()).await?.into_inner();
        ensure!(listed.nodes.len() == 1, "{listed:?}");
        let formed: v1::InitClusterResponse = operator.init_cluster(v1::InitClusterRequest::default()).await?.into_inner();
        ensure!(formed.already && formed.voters == status.voters, "{formed:?}");
        change_voters(&mut operator, &BTreeSet::from([NodeId(status.leader)])).await?;
        ensure!(health::fleet_ca_pem(&mut operator).await?.starts_with("-----BEGIN CERTIFICATE-----"));
    }
    Ok(())
}
