//! Changes who may join and operate a fleet.

use causeway_rpc::v1;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::base::failure::Failure;
use crate::client::api::Operator;

/// Who may join a fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinPolicy {
    /// Any node that has the mesh key may join.
    Open,
    /// Only a node that has a join token may join.
    Closed,
}

/// A request that sets the join policy, both as an enum and as the text that older releases read.
pub(crate) fn joining(join: Option<JoinPolicy>) -> v1::InitClusterRequest {
    let joining = join.map_or(v1::JoinPolicy::Unspecified, Into::into);
    v1::InitClusterRequest { join_policy: joining.word(), joining: joining.into(), ..Default::default() }
}

/// Changes who may join and operate the fleet; what the request leaves out stays.
pub(crate) async fn change_access(operator: &mut Operator, request: v1::InitClusterRequest) -> Result<(), Failure> {
    let request = v1::InitClusterRequest { change_access: true, ..request };
    operator.init_cluster(request).await?;
    Ok(())
}
