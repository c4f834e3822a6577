//! The methods of [`Admin`] and [`Secrets`] that use the types of `causeway_rpc::v1`, or predate `AdminError::NotApplied`.

use causeway_proto::id::NodeId;
use causeway_rpc::reason::Reason;
use causeway_rpc::{v1, wire};

use crate::{Admin, AdminError, EvictionCost, Secret, Secrets};

impl Admin {
    /// Forms a fleet. On a formed fleet it only reports, unless `change_voters` is set.
    ///
    /// # Errors
    /// [`AdminError`], naming what is missing.
    pub async fn init_cluster(&self, request: v1::InitClusterRequest) -> Result<v1::InitClusterResponse, AdminError> {
        self.init_cluster_at_level(request, None).await
    }

    /// As [`Self::init_cluster`]. A new fleet starts at feature `level`, or at the highest that all its founders support.
    ///
    /// # Errors
    /// [`AdminError`], naming what is missing.
    pub async fn init_cluster_at_level(
        &self,
        request: v1::InitClusterRequest,
        level: Option<u32>,
    ) -> Result<v1::InitClusterResponse, AdminError> {
        self.form_fleet(wire::v1::InitClusterRequest { feature_level: level, ..request.into() })
            .await
            .map(Into::into)
            .map_err(AdminError::without_retry)
    }

    /// Takes a maintenance lease for this node. `why` is shown to operators, and may be one of the constants of [`v1::Lease`].
    ///
    /// # Errors
    /// [`AdminError::Refused`] names the node that is already out of service, and what to do.
    pub async fn take_lease(&self, why: &str) -> Result<(), AdminError> {
        self.take_lease_for(Reason::decode(why)).await.map_err(AdminError::without_retry)
    }

    /// Measures one round trip over the mesh to a node, given by name or ID.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] for an unknown node, [`AdminError::Unavailable`] if it does not answer.
    pub async fn ping(&self, node: &str) -> Result<v1::PingResponse, AdminError> {
        self.ping_node(node).await.map(Into::into)
    }

    /// The settings from which the DERP map is made.
    #[must_use]
    pub fn derp_map_settings(&self) -> v1::DerpMapSettings {
        self.map_settings().into()
    }

    /// Replaces the DERP map settings, unless `dry_run` is set, and returns the regions that this changes.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] naming the field; [`AdminError::Unavailable`] naming the voters if this node is not one.
    pub async fn set_derp_map(
        &self,
        new: v1::DerpMapSettings,
        dry_run: bool,
    ) -> Result<v1::SetDerpMapSettingsResponse, AdminError> {
        self.set_map_settings(new.into(), dry_run).await.map(Into::into).map_err(AdminError::without_retry)
    }

    /// Removes a node from the fleet permanently, even if it is running or quorum is lost. Its claims are deleted and its
    /// connections are refused. It can come back only as a new node.
    ///
    /// A voter forwards the request to the leader. Other nodes do so only if an operator has signed it.
    ///
    /// # Errors
    /// [`AdminError`]; [`AdminError::Unavailable`] names the voters if this node is not one.
    pub async fn evict(&self, node: &str) -> Result<NodeId, AdminError> {
        self.evict_accepting(node, EvictionCost { alive: true, lose_quorum: true }).await
    }

    /// As [`Self::evict`], but refuses unless the operator has `accepted` the consequences.
    ///
    /// # Errors
    /// [`AdminError::Refused`] with the numbers and the flags that accept them; others as [`Self::evict`].
    pub async fn evict_accepting(&self, node: &str, accepted: EvictionCost) -> Result<NodeId, AdminError> {
        self.evict_node(node, accepted).await.map_err(AdminError::without_retry)
    }

    /// Raises the fleet's feature level to the highest that this release supports, so that older releases can no longer join.
    /// Returns the level.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] names the nodes that do not support the level, or the voters if this node is not one.
    pub async fn raise_feature_level(&self) -> Result<u32, AdminError> {
        self.raise_level().await.map_err(AdminError::without_retry)
    }
}

impl Secrets {
    /// Stores a secret, replacing any of the same name, and waits briefly for this node to apply the change.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] names the nodes whose release does not support secrets. It names the voters if this node is
    /// not one and no operator has `signed` the change.
    pub async fn put(&self, secret: &Secret, signed: Option<&wire::v1::SignedOrder>) -> Result<(), AdminError> {
        self.store(secret, signed).await.map_err(AdminError::without_retry)
    }

    /// Deletes the secret with this name.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn remove(&self, name: &str, signed: Option<&wire::v1::SignedOrder>) -> Result<(), AdminError> {
        self.delete(name, signed).await.map_err(AdminError::without_retry)
    }
}
