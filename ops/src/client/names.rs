//! Node IDs, node names and keys as text.

use causeway_rpc::naming::{self, Named, NotOneNode};
use causeway_rpc::v1;

use crate::base::failure::Failure;

/// A node ID as 16 hex digits, or empty for 0.
pub(crate) fn node_id_text(id: u64) -> String {
    if id == 0 { String::new() } else { causeway_proto::id::NodeId(id).to_string() }
}

/// `nodekey:` and 64 hex digits, or plain hex if the bytes are not a key.
pub(crate) fn key_text(key: &[u8]) -> String {
    <[u8; 32]>::try_from(key).map_or_else(
        |_| data_encoding::HEXLOWER.encode(key),
        |bytes| causeway_proto::key::NodePublic::from_bytes(bytes).to_text(),
    )
}

/// The name of a kind of claim.
pub(crate) fn kind_text(kind: i32) -> &'static str {
    use causeway_rpc::v1::ClaimKind;
    match ClaimKind::try_from(kind) {
        Ok(ClaimKind::Derp) => "derp",
        Ok(ClaimKind::Tx3) => "tx3",
        Ok(ClaimKind::Turbo) => "turbo",
        Ok(ClaimKind::Quicpipe) => "quicpipe",
        Ok(ClaimKind::Derper) => "derper",
        Err(_) => "unknown",
    }
}

/// Names of the fleet's nodes, for answers that hold ids only.
#[derive(Debug)]
pub(crate) struct Names(pub(crate) Vec<v1::NodeSummary>);

impl Names {
    pub(crate) async fn fetch(operator: &mut super::api::Operator) -> Result<Self, Failure> {
        let nodes = operator.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
        Ok(Self(nodes))
    }

    /// The name of the node `id`, or the ID in hex if the node is unknown. Empty if `id` is 0.
    pub(crate) fn of(&self, id: u64) -> String {
        let records = self.0.iter().filter_map(|summary| summary.node.as_ref());
        records.clone().find(|record| record.node_id == id).map_or_else(|| node_id_text(id), |record| record.name.clone())
    }

    /// The ID of the one node with this name or ID.
    pub(crate) fn id_of(&self, name_or_id: &str) -> Result<u64, Failure> {
        match naming::find(self.0.iter().filter_map(Named::of), name_or_id) {
            Ok(id) => Ok(id.0),
            Err(NotOneNode::None(why)) => Err(Failure::NotFound(why)),
            Err(NotOneNode::Several(why)) => Err(Failure::Usage(why)),
        }
    }

    /// The one node with this name or id.
    pub(crate) fn find(&self, name_or_id: &str) -> Result<&v1::NodeSummary, Failure> {
        let id = self.id_of(name_or_id)?;
        let is_it = |summary: &&v1::NodeSummary| summary.node.as_ref().is_some_and(|record| record.node_id == id);
        self.0.iter().find(is_it).ok_or_else(|| Failure::NotFound(format!("there is no node {name_or_id:?}")))
    }
}
