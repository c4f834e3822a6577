//! Rotates the mesh key while the fleet runs. First, every node trusts both keys. Once all do, each node authenticates with the
//! new key, and the old one can then be removed. Connections stay open throughout.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_rpc::v1;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Fleet;
use super::join::describe_all;
use crate::base::identity::{FleetCa, FleetTrust, MeshTls};
use crate::base::reports::DialError;
use crate::fleet::data_dir::DataDir;
use crate::fleet::verdict::Reach;

/// Interval between checks of the other nodes' progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The contents of a node's key files: its mesh key and, during a rotation, the next key.
type Given = (MeshKey, Option<MeshKey>);

/// Reloads the mesh keys while the node runs.
#[derive(Debug, Clone)]
pub struct MeshKeys(watch::Sender<Configured>);

/// The fingerprints of the mesh key and of the next one.
type Fingerprints = (String, Option<String>);

#[derive(Debug)]
struct Configured {
    keys: Given,
    /// Cached, because computing a fingerprint requires a signing operation.
    fingerprints: Fingerprints,
}

impl Configured {
    fn new(keys: Given) -> Self {
        let of = |key: &MeshKey| FleetCa::derive(key).fingerprint().to_owned();
        Self { fingerprints: (of(&keys.0), keys.1.as_ref().map(of)), keys }
    }
}

impl MeshKeys {
    /// Starts with the keys that the files hold.
    #[must_use]
    pub fn new(key: MeshKey, next: Option<MeshKey>) -> Self {
        Self(watch::Sender::new(Configured::new((key, next))))
    }

    pub(crate) fn fingerprints(&self) -> Fingerprints {
        self.0.borrow().fingerprints.clone()
    }

    /// The current mesh key and, during a rotation, the next key.
    #[must_use]
    pub fn given(&self) -> (MeshKey, Option<MeshKey>) {
        self.0.borrow().keys.clone()
    }

    /// Applies the keys that the files hold now. Returns whether they have changed.
    #[must_use]
    pub fn take_up(&self, key: &MeshKey, next: Option<&MeshKey>) -> bool {
        let new = Configured::new((key.clone(), next.cloned()));
        self.0.send_if_modified(|current| std::mem::replace(current, new).keys != current.keys)
    }
}

/// This node's mesh keys, and the progress of their rotation.
#[derive(Debug)]
pub(crate) struct KeyRotation {
    keys: MeshKeys,
    progress: Mutex<Option<v1::MeshKeyRotation>>,
    /// Records the switch to the next key, which a restart must not undo.
    dir: Arc<DataDir>,
}

impl KeyRotation {
    pub(super) fn new(keys: MeshKeys, dir: Arc<DataDir>) -> Self {
        Self { keys, progress: Mutex::default(), dir }
    }

    pub(crate) const fn keys(&self) -> &MeshKeys {
        &self.keys
    }

    /// How far the rotation is, for operators; `None` if this node has no next key.
    pub(crate) fn progress(&self) -> Option<v1::MeshKeyRotation> {
        self.progress.lock().clone()
    }
}

/// Applies changes of the node's mesh keys, and switches to the next one as soon as all nodes know it.
pub(crate) fn change_mesh_keys(fleet: Arc<Fleet>, tls: Arc<MeshTls>, cancel: CancellationToken) -> impl Future<Output = ()> {
    let given = fleet.rotation.keys.0.subscribe();
    let started_with = given.borrow().keys.clone();
    follow_key_files(fleet, tls, given, started_with, cancel)
}

async fn follow_key_files(
    fleet: Arc<Fleet>,
    tls: Arc<MeshTls>,
    mut given: watch::Receiver<Configured>,
    started_with: Given,
    cancel: CancellationToken,
) {
    let apply_keys = async |key: &MeshKey, other: Option<&MeshKey>| {
        tls.set_trust(FleetTrust::new(key, other));
        fleet.records.keyring().set(key, other);
        // Reconnect, to present the new certificate to the peers and to see theirs.
        fleet.peers.renew();
        describe_all(&fleet, &fleet.directory.nodes()).await;
    };
    let work = async {
        // The files may have changed before this task first runs.
        let (mut key, mut next) = started_with;
        loop {
            if let Some(next) = &next {
                let authority = FleetCa::derive(next);
                let mut uses_next = false;
                while !given.has_changed().unwrap_or(true) {
                    let untrusting = fleet.nodes_not_trusting(&tls, &authority).await;
                    // If a member refuses the old key, the rotation has finished there. Switch even if other members
                    // are unreachable.
                    let is_overdue = tls.fingerprint() == authority.fingerprint()
                        || fleet
                            .members_with_other_key()
                            .iter()
                            .any(|(node, error)| *error == DialError::MeshKey(None) && !untrusting.contains(node));
                    if !uses_next && (is_overdue || untrusting.is_empty() && !fleet.fleet_id().is_empty()) {
                        tracing::info!(fingerprint = authority.fingerprint(), "switching to the next mesh key");
                        fleet.rotation.dir.set_next_key_in_use(Some(authority.fingerprint()));
                        apply_keys(next, Some(&key)).await;
                        uses_next = true;
                    }
                    *fleet.rotation.progress.lock() = Some(fleet.rotation_progress(&tls, next, &authority, &untrusting));
                    tokio::select! {
                        () = tokio::time::sleep(CHECK_INTERVAL) => {}
                        _ = given.changed() => given.mark_changed(),
                    }
                }
                *fleet.rotation.progress.lock() = None;
            } else {
                fleet.rotation.dir.set_next_key_in_use(None);
                if given.changed().await.is_err() {
                    return;
                }
            }
            (key, next) = given.borrow_and_update().keys.clone();
            tracing::info!(fingerprint = FleetCa::derive(&key).fingerprint(), next = next.is_some(), "the mesh key has changed");
            apply_keys(&key, next.as_ref()).await;
        }
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    /// The members that reject a certificate from `authority`, or do not answer.
    async fn nodes_not_trusting(&self, tls: &MeshTls, authority: &FleetCa) -> Vec<NodeId> {
        let nodes = self.directory.nodes();
        let others = nodes.others().filter(|node| node.admitted && !tls.has_shown(node.id(), authority));
        let asked = others.map(async |node| {
            let takes = tls.is_taken_by(node.id(), &node.record.mesh_addr, authority).await;
            (!takes).then_some(node.id())
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Describes the progress of the rotation. Tells the operator to replace the old key only once nothing needs it any more.
    fn rotation_progress(
        &self,
        tls: &MeshTls,
        next: &MeshKey,
        authority: &FleetCa,
        untrusting: &[NodeId],
    ) -> v1::MeshKeyRotation {
        let (fingerprint, nodes) = (authority.fingerprint(), self.directory.nodes());
        let uses_next = |node: NodeId| match self.report_of(node) {
            _ if node == self.own.id() => tls.fingerprint() == fingerprint,
            Some(known) => known.condition.presented_key == fingerprint,
            None => self.reach(node) == Reach::Direct && tls.has_shown(node, authority),
        };
        let behind: Vec<NodeId> =
            nodes.iter().filter(|node| node.admitted && !uses_next(node.id())).map(|node| node.id()).collect();
        let obstacle = if !untrusting.is_empty() {
            format!("the next mesh key ({fingerprint}) is not known to {} yet, or it does not answer", self.names_of(untrusting))
        } else if !behind.is_empty() || self.fleet_id().is_empty() {
            format!("the next mesh key ({fingerprint}) is known to all nodes, and not used yet by {}", self.names_of(&behind))
        } else if self.records.needs_resealing(next) {
            format!(
                "the leader is resealing the fleet's secrets with the next mesh key ({fingerprint}): keep the old key until it has finished"
            )
        } else {
            let progress = format!(
                "every node uses the next mesh key ({fingerprint}): replace the old key with it (docs/operations/rotation.md)"
            );
            return v1::MeshKeyRotation { next_key_in_use: true, progress };
        };
        v1::MeshKeyRotation { next_key_in_use: false, progress: obstacle }
    }

    /// Names the nodes that still trust the old key, if this one has finished the rotation.
    pub(crate) fn unfinished_rotation(&self) -> Option<String> {
        let ((current, _), nodes) = (self.rotation.keys.fingerprints(), self.directory.nodes());
        let trusts_old = |node: &NodeId| self.report_of(*node).is_some_and(|known| known.condition.next_mesh_key == current);
        let behind: Vec<NodeId> = nodes.others().map(|node| node.id()).filter(trusts_old).collect();
        (!behind.is_empty()).then(|| {
            format!(
                "the old mesh key is still trusted by {}: replace it with the next key there, and reload",
                self.names_of(&behind)
            )
        })
    }
}
