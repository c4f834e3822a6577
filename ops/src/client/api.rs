//! The operator API client. If the operator has a certificate, it signs changes to the fleet, so that any node can forward them.
//! Every change that needs the leader goes through [`Operator::write`].

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use causeway_proto::id::NodeId;
use causeway_proto::time::unix_us;
use causeway_rpc::order::signed_bytes;
use causeway_rpc::policy::MESSAGE_LEN_MAX;
use causeway_rpc::v1;
use causeway_rpc::v1::maintenance_options::Action;
use causeway_rpc::v1::operator_client::OperatorClient;
use causeway_rpc::v1::order::Wish;
use causeway_rpc::wire::backup::backup_client::BackupClient;
use causeway_rpc::wire::backup::{Restoration, RestoreRequest, Restored};
use causeway_rpc::wire::monitor::Health;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use causeway_rpc::wire::networks::Report;
use causeway_rpc::wire::networks::networks_client::NetworksClient;
use causeway_rpc::wire::policy::policy_client::PolicyClient;
use causeway_rpc::wire::policy::{Applied, ApplyPolicyRequest, Draft, GetPolicyRequest, Revision};
use causeway_rpc::wire::tokens::tokens_client::TokensClient;
use causeway_rpc::wire::tokens::{ChangeTokensRequest, ListTokensRequest, TokenChange, TokenList, token_change};
use causeway_rpc::wire::tunnels::tunnels_client::TunnelsClient;
use causeway_rpc::wire::tunnels::{
    ChangeTunnelsRequest, GetTunnelsRequest, Invitation, TunnelChange, TunnelOrder, TunnelStatus, tunnel_change,
};
use prost::Message;
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs;
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use super::retry::until_applied;
use crate::base::failure::Failure;
use crate::base::{ca, text};

/// The largest response that is accepted. It must hold the DERP map of a large fleet.
pub(crate) const ANSWER_LEN_MAX: usize = 16 << 20;

/// The signature schemes to offer. They cover every supported kind of key.
const SCHEMES: [SignatureScheme; 5] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA256,
];

pub(crate) type Answer<T> = Result<Response<T>, Status>;

/// A client of the operator API. Calls that need no signature are those of the underlying [`OperatorClient`].
#[derive(Clone)]
pub(crate) struct Operator {
    client: OperatorClient<Channel>,
    /// The connection behind `client`, for the other gRPC services. `None` if the caller supplied only `client`.
    channel: Option<Channel>,
    identity: Option<Arc<CertifiedKey>>,
    /// Certificate and key files that are read only if the fleet requires signatures.
    if_required: Option<(PathBuf, PathBuf)>,
    /// How long to retry a change that was not applied.
    retry_for: Duration,
}

impl std::fmt::Debug for Operator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Operator").field("signs", &self.identity.is_some()).finish_non_exhaustive()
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

/// Loads an operator's certificate chain and private key.
///
/// # Errors
/// If a file is unreadable or invalid. The error names the flag and the file.
pub(crate) fn identity(cert: &Path, key: &Path) -> anyhow::Result<CertifiedKey> {
    let chain = text::read_pem(cert, "a certificate").context("--cert")?;
    let key_der = ca::read_private_key(key).context("--key")?;
    CertifiedKey::from_der(chain, key_der, &aws_lc_rs::default_provider())
        .with_context(|| format!("--cert {} and --key {} do not match", cert.display(), key.display()))
}

impl Operator {
    /// A client that signs if there is an `identity`.
    #[must_use]
    pub(crate) const fn new(client: OperatorClient<Channel>, identity: Option<Arc<CertifiedKey>>) -> Self {
        Self { client, channel: None, identity, if_required: None, retry_for: Duration::ZERO }
    }

    /// Makes the client sign its changes with `identity`.
    #[must_use]
    pub(crate) fn signing(self, identity: CertifiedKey) -> Self {
        Self { identity: Some(Arc::new(identity)), ..self }
    }

    /// Sets how long the client retries a change that was not applied.
    #[must_use]
    pub(crate) fn retrying_for(self, retry_for: Duration) -> Self {
        Self { retry_for, ..self }
    }

    /// Sends a change, and retries while the node reports that it was not applied. `send` signs each attempt, because a
    /// signature is single-use.
    async fn write<R: Clone, T, F>(&mut self, request: R, send: impl Fn(Self, R) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        until_applied(self.retry_for, || send(self.clone(), request.clone())).await
    }

    /// Raises the fleet's feature level to that of the node's release, and returns it.
    pub(crate) async fn raise_feature_level(&mut self) -> Answer<v1::RaiseFeatureLevelResponse> {
        self.write(
            v1::RaiseFeatureLevelRequest {},
            |mut this, request| async move { this.client.raise_feature_level(request).await },
        )
        .await
    }

    /// Calls `EvictNode` with a signature. A running node is refused unless `even_if_alive` is set.
    ///
    /// # Errors
    /// The status that the node returns.
    pub(crate) async fn evict_node(&mut self, request: v1::EvictNodeRequest) -> Answer<v1::EvictNodeResponse> {
        self.write(request, |mut this, request| async move {
            let signed = this.sign(Wish::EvictNode(request.clone())).await?;
            this.client.evict_node(v1::EvictNodeRequest { signed, only_if_down: true, ..request }).await
        })
        .await
    }

    /// Calls `SetDerpMapSettings`, with a signature unless it is a dry run.
    ///
    /// # Errors
    /// The status that the node returns.
    pub(crate) async fn set_derp_map_settings(
        &mut self,
        request: v1::SetDerpMapSettingsRequest,
    ) -> Answer<v1::SetDerpMapSettingsResponse> {
        self.write(request, |mut this, request| async move {
            let signed = if request.dry_run { None } else { this.sign(Wish::SetDerpMapSettings(request.clone())).await? };
            this.client.set_derp_map_settings(v1::SetDerpMapSettingsRequest { signed, ..request }).await
        })
        .await
    }

    /// Calls `ChangeWebhook`, with a signature if the request changes the URL.
    pub(crate) async fn change_webhook(&mut self, request: v1::ChangeWebhookRequest) -> Answer<v1::Webhook> {
        self.write(request, |mut this, mut request| async move {
            if let Some(url) = &request.url {
                request.signed = this.sign(Wish::ChangeWebhook(Sha256::digest(url).to_vec().into())).await?;
            }
            this.client.change_webhook(request).await
        })
        .await
    }

    /// Calls `InitCluster`, with a signature if the request changes an existing fleet.
    ///
    /// # Errors
    /// The status that the node returns.
    pub(crate) async fn init_cluster(&mut self, request: v1::InitClusterRequest) -> Answer<v1::InitClusterResponse> {
        self.write(request, |mut this, request| async move {
            let changes = request.change_access || request.change_voters;
            let signed = if changes { this.sign(Wish::InitCluster(request.clone())).await? } else { None };
            this.client.init_cluster(v1::InitClusterRequest { signed, ..request }).await
        })
        .await
    }

    /// Calls `DrainNode` with a signature.
    ///
    /// # Errors
    /// The status that the node returns.
    pub(crate) async fn drain_node(&mut self, request: v1::DrainNodeRequest) -> Answer<v1::DrainStatus> {
        self.write(request, |mut this, request| async move {
            let signed = this.sign(Wish::DrainNode(request.clone())).await?;
            let drain = Some(v1::Drain { signed, ..request.drain.unwrap_or_default() });
            this.client.drain_node(v1::DrainNodeRequest { drain, ..request }).await
        })
        .await
    }

    /// The progress of the drain of `node`, or of the connected node if that is empty.
    pub(crate) async fn drain_status(&mut self, node: &str) -> Result<v1::DrainStatus, Status> {
        self.get_drain(v1::GetDrainRequest { node: node.to_owned(), options: None }).await
    }

    /// As [`Self::drain_status`], but also lists the clients and `causeway link` processes that depend on the node.
    pub(crate) async fn dependents(&mut self, node: NodeId) -> Result<v1::DrainStatus, Status> {
        let options = Some(v1::MaintenanceOptions { action: Some(Action::ListDependents(true)) });
        self.get_drain(v1::GetDrainRequest { node: node.to_string(), options }).await
    }

    async fn get_drain(&mut self, request: v1::GetDrainRequest) -> Result<v1::DrainStatus, Status> {
        self.client.get_drain(request).await.map(Response::into_inner)
    }

    /// The connected node, as it describes itself.
    pub(crate) async fn node_status(&mut self) -> Result<v1::NodeStatus, Status> {
        self.client.get_node_status(v1::GetNodeStatusRequest {}).await.map(Response::into_inner)
    }

    /// The fleet as the connected node sees it.
    pub(crate) async fn cluster_status(&mut self) -> Result<v1::ClusterStatus, Status> {
        let mut status = self.client.get_cluster_status(v1::GetClusterStatusRequest {}).await?.into_inner();
        // Raft stores the reason of a lease only as text.
        status.leases.iter_mut().for_each(v1::Lease::normalise_reason);
        Ok(status)
    }

    /// The fleet's status and health.
    pub(crate) async fn cluster_health(&mut self) -> Result<(v1::ClusterStatus, Health), Status> {
        let mut status = self.cluster_status().await?;
        let health = status.health.take().unwrap_or_default();
        Ok((status, health))
    }

    /// Calls `ChangeTx3Certificates`, with a signature if the request changes the certificates.
    ///
    /// # Errors
    /// The status that the node returns.
    pub(crate) async fn change_tx3_certificates(
        &mut self,
        request: v1::ChangeTx3CertificatesRequest,
    ) -> Answer<v1::Tx3Certificates> {
        self.write(request, |mut this, request| async move {
            let changes = request.add || !request.remove.is_empty();
            let signed = if changes { this.sign(Wish::ChangeTx3Certificates(request.clone())).await? } else { None };
            this.client.change_tx3_certificates(v1::ChangeTx3CertificatesRequest { signed, ..request }).await
        })
        .await
    }

    /// Undrains a node. With a certificate the request is signed, so that any node may forward it.
    pub(crate) async fn undrain(&mut self, node: NodeId) -> Answer<v1::DrainStatus> {
        let mut options = None;
        if let Some(identity) = self.signer(false).await? {
            let details = self.drain_status(&node.to_string()).await?.details.unwrap_or_default();
            let undrain = v1::UndrainOrder { node_id: node.0, drain_id: details.drain_id };
            options =
                Some(v1::MaintenanceOptions { action: Some(Action::UndrainOrder(signed(&identity, undrain.encode_to_vec())?)) });
        }
        self.client.undrain_node(v1::UndrainNodeRequest { node: node.to_string(), options }).await
    }

    /// Applies a rollout action on all nodes, and returns the rollout lock that is held afterwards.
    pub(crate) async fn coordinate_rollout(&mut self, action: Action) -> Result<Option<v1::RolloutLock>, Status> {
        let options = Some(v1::MaintenanceOptions { action: Some(action) });
        let status = self.get_drain(v1::GetDrainRequest { node: String::new(), options }).await?;
        Ok(status.details.and_then(|details| details.rollout))
    }

    /// Sets the channel over which the client reaches the other gRPC services of the operator API.
    pub(crate) fn with_channel(self, channel: Channel) -> Self {
        Self { channel: Some(channel), ..self }
    }

    fn channel(&self) -> Result<Channel, Status> {
        self.channel.clone().ok_or_else(|| Status::internal("this client reaches only the Operator service"))
    }

    pub(crate) fn networks(&self) -> Result<NetworksClient<Channel>, Status> {
        self.channel().map(NetworksClient::new)
    }

    pub(crate) fn monitor(&self) -> Result<MonitorClient<Channel>, Status> {
        Ok(MonitorClient::new(self.channel()?).max_decoding_message_size(ANSWER_LEN_MAX))
    }

    pub(crate) fn policy_client(&self) -> Result<PolicyClient<Channel>, Status> {
        // A plan can name every key of the deny lists, and every earlier removal.
        Ok(PolicyClient::new(self.channel()?).max_decoding_message_size(3 * MESSAGE_LEN_MAX))
    }

    /// The current revision of the policy, or the `previous` one.
    pub(crate) async fn policy(&self, previous: bool) -> Result<Revision, Status> {
        self.policy_client()?.get_policy(GetPolicyRequest { previous }).await.map(Response::into_inner)
    }

    /// Commits a policy, with a signature if there is a certificate.
    pub(crate) async fn apply_policy(&mut self, draft: Draft) -> Result<Applied, Status> {
        self.write(draft, |mut this, draft| async move {
            let signed = this.sign(Wish::ApplyPolicy(Sha256::digest(draft.encode_to_vec()).to_vec().into())).await?;
            Ok(this.policy_client()?.apply_policy(ApplyPolicyRequest { draft: Some(draft), signed }).await?.into_inner())
        })
        .await
    }

    pub(crate) fn backup_client(&self) -> Result<BackupClient<Channel>, Status> {
        Ok(BackupClient::new(self.channel()?).max_decoding_message_size(MESSAGE_LEN_MAX))
    }

    /// Restores sealed items, with a signature if there is a certificate.
    pub(crate) async fn restore(&mut self, restoration: Restoration) -> Result<Restored, Status> {
        self.write(restoration, |mut this, restoration| async move {
            let signed = this.sign(Wish::Restore(Sha256::digest(restoration.encode_to_vec()).to_vec().into())).await?;
            this.backup_client()?
                .restore(RestoreRequest { restoration: Some(restoration), signed })
                .await
                .map(Response::into_inner)
        })
        .await
    }

    pub(crate) async fn tokens(&self) -> Result<TokenList, Status> {
        TokensClient::new(self.channel()?).list_tokens(ListTokensRequest {}).await.map(Response::into_inner)
    }

    /// Creates or revokes a token, with a signature if there is a certificate.
    pub(crate) async fn change_tokens(&mut self, action: token_change::Action) -> Result<TokenList, Status> {
        self.write(action, |mut this, action| async move {
            let change = TokenChange { action: Some(action) };
            let signed = this.sign(Wish::ChangeTokens(Sha256::digest(change.encode_to_vec()).to_vec().into())).await?;
            let request = ChangeTokensRequest { change: Some(change), signed };
            TokensClient::new(this.channel()?).change_tokens(request).await.map(Response::into_inner)
        })
        .await
    }

    /// Makes the client stop signing its changes.
    pub(crate) fn unsigned(self) -> Self {
        Self { identity: None, ..self }
    }

    /// The fleet's tunnel settings. `with_active` also asks every node for its tunnels.
    pub(crate) async fn tunnels(&self, with_active: bool) -> Result<TunnelStatus, Status> {
        TunnelsClient::new(self.channel()?).get_tunnels(GetTunnelsRequest { with_active }).await.map(Response::into_inner)
    }

    /// Changes the fleet's tunnel settings, with a signature if there is a certificate.
    pub(crate) async fn change_tunnels(&mut self, action: tunnel_change::Action) -> Result<TunnelStatus, Status> {
        self.send_tunnel_change(action, false).await
    }

    /// Sets the expiry of the invitation with this name and hash.
    pub(crate) async fn set_expiry(&mut self, invitation: Invitation) -> Result<TunnelStatus, Status> {
        self.send_tunnel_change(tunnel_change::Action::Invite(invitation), true).await
    }

    async fn send_tunnel_change(&mut self, action: tunnel_change::Action, extends: bool) -> Result<TunnelStatus, Status> {
        self.write(action, |mut this, action| async move {
            let change = Some(TunnelChange { action: Some(action) });
            let mut request = ChangeTunnelsRequest { change, extends, ..Default::default() };
            if let Some(identity) = this.signer(false).await? {
                let (fleet_id, signed_at_us) = this.order_context().await?;
                let order = TunnelOrder { fleet_id, signed_at_us, change: request.change.clone() };
                request.signed = signed(&identity, order.encode_to_vec())?.encode_to_vec().into();
            }
            TunnelsClient::new(this.channel()?).change_tunnels(request).await.map(Response::into_inner)
        })
        .await
    }

    /// Sets the certificate and key files to sign with if the fleet turns out to require signatures.
    pub(crate) fn signing_if_required(self, files: Option<(PathBuf, PathBuf)>) -> Self {
        Self { if_required: files, ..self }
    }

    /// The identity to sign with, if any. `is_required` says that the request needs a signature on any fleet.
    pub(crate) async fn signer(&mut self, is_required: bool) -> Result<Option<Arc<CertifiedKey>>, Status> {
        if self.identity.is_none()
            && let Some((cert, key)) = &self.if_required
            && (is_required || self.client.get_cluster_status(v1::GetClusterStatusRequest {}).await?.get_ref().signed_changes)
        {
            let unusable = |error| Status::invalid_argument(format!("CAUSEWAY_CERT and CAUSEWAY_KEY: {error:#}"));
            self.identity = Some(Arc::new(identity(cert, key).map_err(unusable)?));
        }
        Ok(self.identity.clone())
    }

    /// Signs the change `wish` for this fleet and the current time. Returns `None` without an operator certificate.
    async fn sign(&mut self, wish: Wish) -> Result<Option<v1::SignedOrder>, Status> {
        let is_required = matches!(&wish, Wish::InitCluster(request) if request.signed_changes == Some(true));
        let Some(identity) = self.signer(is_required).await? else { return Ok(None) };
        let (fleet_id, signed_at_us) = self.order_context().await?;
        signed(&identity, v1::Order { fleet_id, signed_at_us, wish: Some(wish) }.encode_to_vec()).map(Some)
    }

    /// The fleet and the time that a signature is bound to.
    async fn order_context(&mut self) -> Result<(String, u64), Status> {
        let fleet_id = self.node_status().await?.fleet_id;
        Ok((fleet_id, unix_us(SystemTime::now())))
    }
}

/// Reads the answer to a call of the `Networks` service.
pub(crate) async fn receive(answer: Answer<Streaming<Report>>) -> Result<Report, Failure> {
    Ok(Report::receive(answer?.into_inner()).await?)
}

fn signed(identity: &CertifiedKey, order: Vec<u8>) -> Result<v1::SignedOrder, Status> {
    let signer = identity.key.choose_scheme(&SCHEMES);
    let signer = signer.ok_or_else(|| Status::invalid_argument("--key: unsupported key type; use ECDSA, Ed25519 or RSA"))?;
    let signature = signer.sign(&signed_bytes(&order)).map_err(|error| Status::internal(format!("--key: {error}")))?;
    let certificates = identity.cert.iter().map(|der| der.to_vec().into()).collect();
    Ok(v1::SignedOrder { order: order.into(), signature: signature.into(), certificates })
}
