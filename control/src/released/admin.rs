//! The methods of [`Admin`] that use the types of `causeway_rpc::v1`.

use causeway_rpc::reason::Reason;
use causeway_rpc::{v1, wire};

use crate::{Admin, AdminError};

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
        self.form_fleet(wire::v1::InitClusterRequest { feature_level: level, ..request.into() }).await.map(Into::into)
    }

    /// Takes a maintenance lease for this node. `why` is shown to operators, and may be one of the constants of [`v1::Lease`].
    ///
    /// # Errors
    /// [`AdminError::Refused`] names the node that is already out of service, and what to do.
    pub async fn take_lease(&self, why: &str) -> Result<(), AdminError> {
        self.take_lease_for(Reason::decode(why)).await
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
        self.set_map_settings(new.into(), dry_run).await.map(Into::into)
    }
}
