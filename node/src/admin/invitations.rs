//! Relates the fleet's tunnel invitations to its networks: warns about those that need attention, and revokes those whose network
//! is removed.
//!
//! An invitation is revoked only if a node has observed the removal. One whose network was removed under an earlier release stays
//! valid, because an upgrade must not lock out a client.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_control::{Admin, Handles, Invited, Status};
use causeway_proto::checks::{Code, Finding};
use causeway_rpc::invitations::ENDED_WITH_NETWORK;
use causeway_rpc::wire::tunnels::node_tunnels_client::NodeTunnelsClient;
use causeway_rpc::wire::tunnels::{Invitation, InvitationTerms, ListNetworkIdsRequest, TunnelStatus};

use super::fanout::LOOKUP;
use super::policy::{Enforced, Enforcer};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::server::protocol::context::NodeContext;

/// The interval between checks. Neither an election nor another node's reload triggers a notification here, so this bounds the
/// time to notice them.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The ID of the network that each valid invitation was last seen in, by the hash of its secret.
type Witnessed = HashMap<Bytes, String>;

#[derive(Clone)]
pub(crate) struct Invitations {
    admin: Admin,
    enforcer: Arc<Enforcer>,
}

impl std::fmt::Debug for Invitations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Invitations").finish_non_exhaustive()
    }
}

impl Invitations {
    /// Starts to follow the networks, and registers a handle with `node`.
    pub(crate) fn start(control: &Handles, enforcer: Arc<Enforcer>, node: &NodeContext) {
        let invitations = Self { admin: control.admin.clone(), enforcer };
        node.handles.register(invitations.clone());
        let following = invitations.follow_networks(control.status.clone());
        node.tasks.spawn_on(&node.control, node.tasks.cancel.clone().run_until_cancelled_owned(following));
    }

    /// The invitations and this node's networks. `None` until the node has the state of a fleet.
    pub(crate) fn status(&self) -> Option<TunnelStatus> {
        self.status_under(&self.enforcer.enforced())
    }

    fn status_under(&self, enforced: &Enforced) -> Option<TunnelStatus> {
        Some(TunnelStatus { network_ids: enforced.network_ids().into_iter().collect(), ..stored(&self.admin)? })
    }

    /// The health findings about invitations. They are only warnings, so they never make a node or the fleet unhealthy.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let status = self.status().unwrap_or_default();
        if !status.enabled {
            return Vec::new();
        }
        let expiring = status.expiry_warning().map(|warning| Code::InvitationExpiring.of_fleet(warning));
        let orphaned = status.orphan_warning().map(|warning| Code::InvitationOrphaned.of_fleet(warning));
        expiring.into_iter().chain(orphaned).collect()
    }

    /// Revokes the invitations of removed networks. Every node tracks the removals, so that a new leader can finish the work of
    /// a failed one.
    async fn follow_networks(self, node: Status) {
        let mut records = self.admin.tunnels();
        let mut rules = self.enforcer.subscribe();
        let mut witnessed = Witnessed::new();
        loop {
            let enforced = self.enforcer.enforced();
            // Act only on the latest policy, because a node that replays its Raft log also sees networks that were removed in the
            // past.
            if self.enforcer.store.is_latest(&enforced.revision)
                && let Some(status) = self.status_under(&enforced)
                && !status.network_ids.is_empty()
            {
                let mut due = witness(&status, &mut witnessed);
                if !due.is_empty() && !enforced.sets_admission {
                    self.spare_those_served_elsewhere(&mut due).await;
                }
                self.end(due).await;
            }
            tokio::select! {
                () = records.changed() => {}
                _ = rules.changed() => {}
                () = node.tick(RECHECK_INTERVAL) => {}
            }
        }
    }

    /// Removes from `due` the invitations whose network another node may still serve.
    ///
    /// Without a policy, a network exists for as long as any node's configuration file may define it.
    async fn spare_those_served_elsewhere(&self, due: &mut Vec<(String, Invitation)>) {
        let ask = |_, channel| async move { NodeTunnelsClient::new(channel).list_network_ids(ListNetworkIdsRequest {}).await };
        for (_, answer) in self.enforcer.others.ask_members(LOOKUP, ask).await {
            due.retain(|(network, _)| answer.as_ref().is_ok_and(|networks| !networks.get_ref().ids.contains(network)));
        }
    }

    async fn end(&self, due: Vec<(String, Invitation)>) {
        for (network, invitation) in due {
            match self.admin.set_expiry_as_leader(&invitation).await {
                Ok(true) => {
                    tracing::info!(name = invitation.name, network, "ended an invitation, because its network was removed")
                }
                Ok(false) => return,
                Err(error) => return tracing::debug!(name = invitation.name, %error, "failed to end an invitation; retrying"),
            }
        }
    }
}

/// The part of the status that Raft holds. `None` until the node has the state of a fleet.
pub(crate) fn stored(admin: &Admin) -> Option<TunnelStatus> {
    let settings = admin.tunnels().current()?;
    let terms = |(name, Invited { hash, expires_at_us, relay_digest })| {
        (name, InvitationTerms { expires_at_us, relay_digest, secret_hash: hash.to_vec().into() })
    };
    Some(TunnelStatus {
        enabled: settings.enabled,
        invitations: settings.invitations.keys().cloned().collect(),
        terms: settings.invitations.into_iter().map(terms).collect(),
        now_us: wall_clock_us(),
        ..TunnelStatus::default()
    })
}

/// Updates `witnessed`. For each invitation whose network has been removed, returns that network's ID and the record that revokes
/// the invitation.
fn witness(status: &TunnelStatus, witnessed: &mut Witnessed) -> Vec<(String, Invitation)> {
    let before = std::mem::take(witnessed);
    let mut due = Vec::new();
    for name in status.valid() {
        let secret_hash = status.terms[name].secret_hash.clone();
        let Some(network) = before.get(&secret_hash).or_else(|| status.network_of(name)) else { continue };
        witnessed.insert(secret_hash.clone(), network.clone());
        if !status.network_ids.values().any(|id| id == network) {
            due.push((network.clone(), Invitation { name: name.clone(), secret_hash, expires_at_us: Some(ENDED_WITH_NETWORK) }));
        }
    }
    due
}
