//! What the fleet keeps that only its nodes can read: in Raft's state, sealed with a key that follows from the mesh key.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::key::MeshKey;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::change_request::Change;
use causeway_rpc::wire::v1::raft_command::Command as Kind;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::{Fleet, PROPOSE_TIMEOUT, tokens, tunnels};
use crate::error::AdminError;
use crate::identity::{Keyring, SealingKey};
use crate::raft::Consensus;
use crate::raft::state_machine::{FleetView, Replicated};

/// The kind of the certificates that the fleet's tx3 relays share.
pub(crate) const TX3: &str = "tx3";

/// Secrets of one kind.
const OF_KIND_MAX: usize = 16;
/// Longest kind or name.
const NAME_LEN_MAX: usize = 64;
/// Longest secret, sealed.
const SEALED_LEN_MAX: usize = 16 * 1024;

/// How often the leader looks whether something is sealed by a mesh key that is on its way out.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// Something that only the fleet's nodes can read.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    /// Tells it from others of its kind. Everybody may know it.
    pub name: String,
    /// What is kept.
    pub value: Zeroizing<Vec<u8>>,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The fleet's secrets of one kind.
#[derive(Debug, Clone)]
pub struct Secrets {
    fleet: Arc<Fleet>,
    kind: &'static str,
    changes: watch::Receiver<Arc<FleetView>>,
}

fn about(secret: &v1::Secret) -> String {
    format!("{}/{}", secret.kind, secret.name)
}

/// Why a secret cannot be kept, if it cannot.
pub(super) fn check(state: &Replicated, put: &v1::PutSecret) -> Result<(), String> {
    let Some(secret) = &put.secret else { return Err("there is no secret".to_owned()) };
    if [&secret.kind, &secret.name].iter().any(|text| text.is_empty() || text.len() > NAME_LEN_MAX) {
        return Err(format!("kind and name of a secret have 1 to {NAME_LEN_MAX} bytes"));
    }
    if secret.sealed.len() > SEALED_LEN_MAX {
        return Err(format!("a secret has at most {SEALED_LEN_MAX} bytes"));
    }
    let others = state.fleet.secrets.iter().filter(|other| other.kind == secret.kind && other.name != secret.name);
    let limit = match secret.kind.as_str() {
        tunnels::INVITATION => tunnels::INVITATIONS_MAX,
        tokens::TOKEN => tokens::TOKENS_MAX,
        _ => OF_KIND_MAX,
    };
    if others.count() >= limit {
        return Err(format!("the fleet keeps {limit} secrets of this kind already: remove one first"));
    }
    Ok(())
}

impl Secrets {
    pub(crate) fn new(fleet: Arc<Fleet>, kind: &'static str) -> Self {
        let changes = fleet.consensus.machine().subscribe();
        Self { fleet, kind, changes }
    }

    /// Those that this node's mesh keys open, in the order in which they came; `None` before the node is in a fleet.
    #[must_use]
    pub fn known(&self) -> Option<Vec<Secret>> {
        let state = Arc::clone(&self.changes.borrow().fleet);
        let of_kind = state.secrets.iter().filter(|secret| secret.kind == self.kind);
        let opened =
            of_kind.filter_map(|secret| Some(Secret { name: secret.name.clone(), value: self.fleet.secrets.unseal(secret)? }));
        (!state.fleet_id.is_empty()).then(|| opened.collect())
    }

    /// The names of all of them, in that order.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.fleet.consensus.machine().read(|state| {
            let of_kind = state.fleet.secrets.iter().filter(|secret| secret.kind == self.kind);
            of_kind.map(|secret| secret.name.clone()).collect()
        })
    }

    /// Waits until they may have changed. Cancel safe.
    pub async fn changed(&mut self) {
        if self.changes.changed().await.is_err() {
            // The control plane has ended.
            std::future::pending::<()>().await;
        }
    }

    /// Keeps one, unless there is one of this kind. Any node may ask for that.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if there is one; others as [`Self::put`].
    pub async fn put_first(&self, secret: &Secret) -> Result<(), AdminError> {
        self.fleet.change(Change::FirstSecret(self.sealed(secret)), None).await
    }

    /// Keeps one, in place of what has its name. It is known here then.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] names the nodes whose release does not know of secrets, or the voters if this node is none and no operator
    /// has `signed` it.
    pub async fn put(&self, secret: &Secret, signed: Option<&v1::SignedOrder>) -> Result<(), AdminError> {
        self.fleet.change(Change::Secret(self.sealed(secret)), signed).await?;
        self.wait_for(&secret.name, true).await;
        Ok(())
    }

    /// Another node may have made the change, and this one hears of it a moment later.
    async fn wait_for(&self, name: &str, is_there: bool) {
        let mut changes = self.changes.clone();
        let of_name = |secret: &v1::Secret| secret.kind == self.kind && secret.name == name;
        let heard = changes.wait_for(|view| view.fleet.secrets.iter().any(of_name) == is_there);
        // Whoever asks next finds it.
        drop(tokio::time::timeout(PROPOSE_TIMEOUT, heard).await);
    }

    /// Forgets the one with this name.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn remove(&self, name: &str, signed: Option<&v1::SignedOrder>) -> Result<(), AdminError> {
        let dropped = v1::DropSecret { kind: self.kind.to_owned(), name: name.to_owned() };
        self.fleet.change(Change::DropSecret(dropped), signed).await?;
        self.wait_for(name, false).await;
        Ok(())
    }

    fn sealed(&self, Secret { name, value }: &Secret) -> v1::Secret {
        let secret = v1::Secret { kind: self.kind.to_owned(), name: name.clone(), ..v1::Secret::default() };
        self.fleet.secrets.seal(secret, value)
    }
}

/// The leader reseals whatever an earlier mesh key sealed.
pub(crate) async fn keep_secrets_readable(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        loop {
            drop(fleet.secrets.keyring.store());
            if fleet.consensus.is_leader() {
                fleet.reseal().await;
            }
            fleet.ticker.tick(LOOK_PERIOD).await;
        }
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    async fn reseal(&self) {
        let next = self.rotation.keys().given().1.map(|next| SealingKey::derive(&next));
        for secret in self.secrets.sealed() {
            let about = about(&secret);
            let Some((value, false)) = self.secrets.keyring.unseal(&about, &secret.sealed) else { continue };
            // An earlier leader was further along in the rotation than this one.
            if next.as_ref().is_some_and(|next| next.open(&about, &secret.sealed).is_some()) {
                continue;
            }
            let put = Kind::PutSecret(v1::PutSecret { secret: Some(self.secrets.seal(secret.clone(), &value)) });
            let gone = || (!self.secrets.sealed().contains(&secret)).then(|| "it was removed or replaced".to_owned());
            if let Err(error) = self.propose_unless(gone, put).await {
                tracing::debug!(%error, "failed to reseal a secret; retrying");
            }
        }
    }
}

/// The sealed secrets in Raft's state, and this node's keys for them.
#[derive(Debug)]
pub(crate) struct SecretStore {
    consensus: Consensus,
    pub(crate) keyring: Keyring,
}

impl SecretStore {
    pub(super) const fn new(consensus: Consensus, keyring: Keyring) -> Self {
        Self { consensus, keyring }
    }

    /// Seals with `current` from now on. `other` and earlier keys still unseal.
    pub(super) fn set_keys(&self, current: &MeshKey, other: Option<&MeshKey>) {
        self.keyring.set(current, other);
    }

    /// `secret` with this value.
    pub(super) fn seal(&self, secret: v1::Secret, value: &[u8]) -> v1::Secret {
        v1::Secret { sealed: self.keyring.seal(&about(&secret), value).into(), ..secret }
    }

    pub(super) fn unseal(&self, secret: &v1::Secret) -> Option<Zeroizing<Vec<u8>>> {
        self.keyring.unseal(&about(secret), &secret.sealed).map(|(value, _)| value)
    }

    /// The stored secrets, without the tunnel settings, which are not sealed.
    fn sealed(&self) -> Vec<v1::Secret> {
        let is_sealed = |secret: &&v1::Secret| !tunnels::is_tunnel_record(secret);
        self.consensus.machine().read(|state| state.fleet.secrets.iter().filter(is_sealed).cloned().collect())
    }

    /// Whether a secret that this node can read still needs another mesh key than `key`.
    pub(super) fn needs_resealing(&self, key: &MeshKey) -> bool {
        let key = SealingKey::derive(key);
        let is_readable = |secret: &&v1::Secret| self.unseal(secret).is_some();
        self.sealed().iter().filter(is_readable).any(|secret| key.open(&about(secret), &secret.sealed).is_none())
    }

    /// A problem for each certificate that this node cannot read. The node reports an unreadable policy itself.
    pub(crate) fn unreadable(&self) -> Vec<String> {
        let unreadable = self.sealed().into_iter().filter(|secret| secret.kind == TX3 && self.unseal(secret).is_none());
        let problem = |secret: v1::Secret| {
            format!(
                "this node cannot unseal the {} certificate {}, which another mesh key sealed: start the leader once with that key as `mesh_key_file` and the current key as its next key, or remove the certificate (`causeway tx3 certificates --help`)",
                secret.kind, secret.name
            )
        };
        unreadable.map(problem).collect()
    }
}
