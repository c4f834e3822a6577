//! The released [`Operator`], and the functions that take or return it.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::operator_client::OperatorClient;
use rustls::sign::CertifiedKey;
use tonic::transport::Channel;

use crate::base::failure::Failure;
use crate::base::values::KeyArg;
use crate::client::api::{self, Answer};
use crate::observe::presence::{Entry, Space};
use crate::observe::trace::Trace;
use crate::operate::members;

/// A client of the operator API. Its own methods sign their requests; those of [`OperatorClient`] do not.
#[derive(Clone)]
pub struct Operator {
    client: OperatorClient<Channel>,
    identity: Option<Arc<CertifiedKey>>,
    /// What [`connect`] has set up beside the client, such as credentials from the environment.
    opened: Option<api::Operator>,
}

impl std::fmt::Debug for Operator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.live().fmt(f)
    }
}

impl Deref for Operator {
    type Target = OperatorClient<Channel>;

    fn deref(&self) -> &Self::Target {
        &self.client
    }
}

impl DerefMut for Operator {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.client
    }
}

impl Operator {
    /// A client that signs if there is an `identity`.
    #[must_use]
    pub const fn new(client: OperatorClient<Channel>, identity: Option<Arc<CertifiedKey>>) -> Self {
        Self { client, identity, opened: None }
    }

    /// The same client, which signs from now on.
    #[must_use]
    pub fn signing(self, identity: CertifiedKey) -> Self {
        Self { identity: Some(Arc::new(identity)), ..self }
    }

    /// Evicts a node. A running node is refused unless `even_if_alive` is set.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn evict_node(&mut self, request: v1::EvictNodeRequest) -> Answer<v1::EvictNodeResponse> {
        Ok(self.live().evict_node(request.into()).await?.map(Into::into))
    }

    /// Replaces the DERP map settings. A dry run is not signed.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn set_derp_map_settings(
        &mut self,
        request: v1::SetDerpMapSettingsRequest,
    ) -> Answer<v1::SetDerpMapSettingsResponse> {
        Ok(self.live().set_derp_map_settings(request.into()).await?.map(Into::into))
    }

    /// Forms or changes a fleet. Only a change is signed.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn init_cluster(&mut self, request: v1::InitClusterRequest) -> Answer<v1::InitClusterResponse> {
        Ok(self.live().init_cluster(request.into()).await?.map(Into::into))
    }

    /// Starts to drain a node.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn drain_node(&mut self, request: v1::DrainNodeRequest) -> Answer<v1::DrainStatus> {
        Ok(self.live().drain_node(request.into()).await?.map(Into::into))
    }

    /// Lists or changes the tx3 certificates. Only a change is signed.
    ///
    /// # Errors
    /// The node's refusal.
    pub async fn change_tx3_certificates(&mut self, request: v1::ChangeTx3CertificatesRequest) -> Answer<v1::Tx3Certificates> {
        Ok(self.live().change_tx3_certificates(request.into()).await?.map(Into::into))
    }

    pub(super) fn wrap(live: api::Operator) -> Self {
        Self { client: live.deref().clone().into(), identity: None, opened: Some(live) }
    }

    /// Built for each call, because the program may have replaced the client through [`DerefMut`].
    pub(super) fn live(&self) -> api::Operator {
        let client = self.client.clone().into();
        match (self.opened.clone(), self.identity.as_deref()) {
            (None, _) => api::Operator::new(client, self.identity.clone()),
            (Some(opened), None) => opened.with_client(client),
            (Some(opened), Some(identity)) => opened.with_client(client).signing(identity.clone()),
        }
    }
}

/// Makes these nodes the only voters.
///
/// # Errors
/// Says why one of them cannot vote.
pub async fn change_voters(operator: &mut Operator, voters: &BTreeSet<NodeId>) -> Result<(), Failure> {
    members::set_voters(&mut operator.live(), voters).await
}

impl Trace {
    /// Asks a node which path a packet would take.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn ask(operator: &mut Operator, src: KeyArg, dst: KeyArg) -> Result<Self, Failure> {
        Self::fetch(&mut operator.live(), src, dst).await
    }
}

impl Entry {
    /// Asks a node which nodes hold `key` of `space`.
    ///
    /// # Errors
    /// [`Failure::NotFound`] if none does; otherwise see [`Failure`].
    pub async fn ask(operator: &mut Operator, key: KeyArg, space: Space, consistent: bool) -> Result<Self, Failure> {
        Self::fetch(&mut operator.live(), key, space, consistent).await
    }
}
