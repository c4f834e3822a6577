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

use super::{Fleet, PROPOSE_TIMEOUT};
use crate::raft::fleet_state::FleetState;
use crate::raft::state_machine::FleetView;

const SETTING: &str = "tunnels";
const ENABLED: &str = "enabled";
pub(super) const INVITATION: &str = "invitation";
pub(super) const INVITATIONS_MAX: usize = 1000;

/// The fleet's tunnel settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelSettings {
    /// Whether invitations are accepted.
    pub enabled: bool,
    /// The hash of each invitation's secret, by name.
    pub invitations: BTreeMap<String, [u8; 32]>,
}

impl TunnelSettings {
    fn of(state: &FleetState) -> Self {
        let invitations = state.secrets.iter().filter(|record| record.kind == INVITATION);
        Self {
            enabled: state.secrets.iter().any(|record| record.kind == SETTING && record.name == ENABLED),
            invitations: invitations
                .filter_map(|record| Some((record.name.clone(), record.sealed[..].try_into().ok()?)))
                .collect(),
        }
    }

    fn reflects(&self, action: &Action) -> bool {
        match action {
            Action::Enabled(enabled) => self.enabled == *enabled,
            Action::Invite(new) => self.invitations.get(&new.name).is_some_and(|hash| hash[..] == new.secret_hash),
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
        Action::Invite(new) => put(INVITATION, &new.name, new.secret_hash.clone()),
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
