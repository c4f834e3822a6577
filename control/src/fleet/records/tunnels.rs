//! The tunnel settings: whether tunnels are enabled, and the invitations.
//!
//! They are stored as secrets, so a node of any release with feature level 4 replicates them even if it cannot interpret them.

use std::collections::BTreeMap;

use causeway_rpc::v1::change_request::Change;
use causeway_rpc::wire::tunnels::Invitation;
use causeway_rpc::wire::tunnels::tunnel_change::Action;

use super::record::{self, INVITATION, Record, TUNNEL_SETTING, TX3};
use super::watch::RecordWatch;
use crate::raft::fleet_state::FleetState;

const ENABLED: &str = "enabled";

/// The fleet's tunnel settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelSettings {
    /// Whether invitations are accepted.
    pub enabled: bool,
    /// The invitations by name, including those that have expired.
    pub invitations: BTreeMap<String, Invited>,
}

/// A stored invitation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Invited {
    /// The hash of its secret.
    pub hash: [u8; 32],
    /// The expiry, in microseconds since the Unix epoch.
    pub expires_at_us: Option<u64>,
    /// The digest of the relay key that it pins. Empty on a standalone node, whose key is in a file.
    pub relay_digest: String,
}

impl Invited {
    /// Decodes a record: the hash, optionally followed by an expiry. Release 0.2.0 ignores a record that has an expiry, so a node
    /// of that release never accepts an expired invitation.
    fn decode(record: &[u8], relay_digest: &str) -> Option<Self> {
        let (hash, expiry) = record.split_first_chunk()?;
        let expires_at_us = if expiry.is_empty() { None } else { Some(u64::from_be_bytes(expiry.try_into().ok()?)) };
        Some(Self { hash: *hash, expires_at_us, relay_digest: relay_digest.to_owned() })
    }
}

impl TunnelSettings {
    /// Reads the settings from the records, which are in order of creation. An invitation pins the last relay key before it. One
    /// created on a standalone node precedes all keys, and pins the first.
    fn of(state: &FleetState) -> Self {
        let mut settings = Self::default();
        let mut key = record::of_kind(state, TX3).next().map_or("", |record| &record.name);
        for record in &state.secrets {
            match record.kind.as_str() {
                TX3 => key = &record.name,
                TUNNEL_SETTING => settings.enabled |= record.name == ENABLED,
                INVITATION => {
                    if let Some(invited) = Invited::decode(&record.sealed, key) {
                        settings.invitations.insert(record.name.clone(), invited);
                    }
                }
                _ => {}
            }
        }
        settings
    }

    fn reflects(&self, action: &Action) -> bool {
        match action {
            Action::Enabled(enabled) => self.enabled == *enabled,
            Action::Invite(new) => self
                .invitations
                .get(&new.name)
                .is_some_and(|stored| stored.hash[..] == new.secret_hash && stored.expires_at_us == new.expires_at_us),
            Action::Revoke(name) => !self.invitations.contains_key(name),
        }
    }
}

/// The change of the fleet that carries out `action`.
pub(crate) fn change_for(action: &Action) -> Change {
    let put = |kind: &str, name: &str, value| Change::Secret(record::new(kind, name, value));
    let remove = |kind: &str, name: &str| Change::DropSecret(record::removal(kind, name));
    match action {
        Action::Enabled(true) => put(TUNNEL_SETTING, ENABLED, bytes::Bytes::new()),
        Action::Enabled(false) => remove(TUNNEL_SETTING, ENABLED),
        Action::Invite(new) => Change::Secret(record_of(new)),
        Action::Revoke(name) => remove(INVITATION, name),
    }
}

pub(crate) fn record_of(invitation: &Invitation) -> Record {
    let expiry = invitation.expires_at_us.into_iter().flat_map(u64::to_be_bytes);
    record::new(INVITATION, &invitation.name, invitation.secret_hash.iter().copied().chain(expiry).collect())
}

/// The reason to refuse `new` as a change of expiry: no invitation with its name and hash is stored, so writing it would restore
/// a revoked one.
pub(crate) fn objection_to_expiry(state: &FleetState, new: &Record) -> Option<String> {
    let hash = |record: &Record| Some(Invited::decode(&record.sealed, "")?.hash);
    if record::find(state, INVITATION, &new.name).is_some_and(|stored| hash(stored) == hash(new)) {
        return None;
    }
    Some("the invitation has been revoked: `causeway tunnel status` lists the current ones".to_owned())
}

/// Follows the tunnel settings.
#[derive(Debug, Clone)]
pub struct TunnelWatch(pub(crate) RecordWatch);

impl TunnelWatch {
    /// Waits for a limited time until this node has applied `action`.
    pub(crate) async fn wait_until_applied(self, action: &Action) {
        self.0.wait_until(&|state| TunnelSettings::of(state).reflects(action)).await;
    }

    /// Returns `None` until the node has the state of a fleet.
    #[must_use]
    pub fn current(&self) -> Option<TunnelSettings> {
        self.0.current().map(|state| TunnelSettings::of(&state))
    }

    /// Waits until the settings may have changed. Cancel safe.
    pub async fn changed(&mut self) {
        self.0.changed().await;
    }
}
