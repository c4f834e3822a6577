//! Whether tunnels are enabled, and who is invited.
//!
//! Both are stored in the replicated list of secrets, which nodes from feature level 4 keep without interpreting it. They hold only
//! hashes and are not sealed, so they also outlive the random mesh key of a standalone node.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::change_request::Change;
use tokio::sync::watch;

use super::secrets::TX3;
use super::{Fleet, PROPOSE_TIMEOUT};
use crate::raft::fleet_state::FleetState;
use crate::raft::state_machine::FleetView;

pub(super) const SETTING: &str = "tunnels";
const ENABLED: &str = "enabled";
pub(super) const INVITATION: &str = "invitation";
pub(super) const INVITATIONS_MAX: usize = 1000;

/// The fleet's tunnel settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelSettings {
    /// Whether invitations are accepted.
    pub enabled: bool,
    /// By name, including those that have expired.
    pub invitations: BTreeMap<String, Invited>,
}

/// A stored invitation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Invited {
    /// The hash of its secret.
    pub hash: [u8; 32],
    /// In microseconds since the Unix epoch.
    pub expires_at_us: Option<u64>,
    /// The digest of the relay key that it pins. Empty on a standalone node, whose key is in a file.
    pub relay_digest: String,
}

impl Invited {
    /// An expiry follows the hash. Release 0.2.0 ignores such a record, so it never accepts an expired invitation.
    fn decode(record: &[u8], relay_digest: &str) -> Option<Self> {
        let (hash, expiry) = record.split_first_chunk()?;
        let expires_at_us = if expiry.is_empty() { None } else { Some(u64::from_be_bytes(expiry.try_into().ok()?)) };
        Some(Self { hash: *hash, expires_at_us, relay_digest: relay_digest.to_owned() })
    }
}

impl TunnelSettings {
    /// Records keep the order of their creation, so an invitation pins the last key before it. One from a standalone node precedes
    /// all keys, and pins the first.
    fn of(state: &FleetState) -> Self {
        let mut settings = Self::default();
        let mut key = state.secrets.iter().find(|record| record.kind == TX3).map_or("", |record| &record.name);
        for record in &state.secrets {
            match record.kind.as_str() {
                TX3 => key = &record.name,
                SETTING => settings.enabled |= record.name == ENABLED,
                INVITATION => {
                    settings
                        .invitations
                        .extend(Invited::decode(&record.sealed, key).map(|invited| (record.name.clone(), invited)));
                }
                _ => {}
            }
        }
        settings
    }

    fn reflects(&self, action: &Action) -> bool {
        match action {
            Action::Enabled(enabled) => self.enabled == *enabled,
            Action::Invite(new) => self.invitations.get(&new.name).is_some_and(|stored| stored.hash[..] == new.secret_hash),
            Action::Revoke(name) => !self.invitations.contains_key(name),
        }
    }
}

/// Whether a record in the list of secrets is one of this module's.
pub(super) fn is_tunnel_record(record: &v1::Secret) -> bool {
    [SETTING, INVITATION].contains(&record.kind.as_str())
}

/// The change of the fleet that carries out `action`.
pub(crate) fn change_for(action: &Action) -> Change {
    let put =
        |kind: &str, name: &str, sealed| Change::Secret(v1::Secret { kind: kind.to_owned(), name: name.to_owned(), sealed });
    let remove = |kind: &str, name: &str| Change::DropSecret(v1::DropSecret { kind: kind.to_owned(), name: name.to_owned() });
    match action {
        Action::Enabled(true) => put(SETTING, ENABLED, bytes::Bytes::new()),
        Action::Enabled(false) => remove(SETTING, ENABLED),
        Action::Invite(new) => {
            let expiry = new.expires_at_us.into_iter().flat_map(u64::to_be_bytes);
            put(INVITATION, &new.name, new.secret_hash.iter().copied().chain(expiry).collect())
        }
        Action::Revoke(name) => remove(INVITATION, name),
    }
}

/// Follows the tunnel settings.
#[derive(Debug, Clone)]
pub struct TunnelWatch(watch::Receiver<Arc<FleetView>>);

impl TunnelWatch {
    pub(crate) fn new(fleet: &Fleet) -> Self {
        Self(fleet.consensus.machine().subscribe())
    }

    /// Waits for a limited time until this node has applied `action`.
    pub(crate) async fn wait_until_applied(mut self, action: &Action) {
        let applied = self.0.wait_for(|view| TunnelSettings::of(&view.fleet).reflects(action));
        drop(tokio::time::timeout(PROPOSE_TIMEOUT, applied).await);
    }

    /// Returns `None` until the node has the state of a fleet.
    #[must_use]
    pub fn current(&self) -> Option<TunnelSettings> {
        let state = Arc::clone(&self.0.borrow().fleet);
        (!state.fleet_id.is_empty()).then(|| TunnelSettings::of(&state))
    }

    /// Waits until the settings may have changed. Cancel safe.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // The control plane has stopped.
            std::future::pending::<()>().await;
        }
    }
}
