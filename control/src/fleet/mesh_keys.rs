//! A change of the mesh key while the fleet runs. First every node trusts both keys. As soon as all do, each proves itself by the new one, and from
//! then on the old one can be taken away. Connections stay open meanwhile.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_rpc::wire::v1;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Fleet;
use super::bootstrap::describe_all;
use crate::identity::{FleetCa, FleetTrust, MeshTls};
use crate::reports::DialError;

/// Between looks at how far the other nodes are.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// What a node's files hold: its mesh key, and the one that comes next.
type Given = (MeshKey, Option<MeshKey>);

/// Takes up other mesh keys while the node runs.
#[derive(Debug, Clone)]
pub struct MeshKeys(watch::Sender<Given>, Arc<Mutex<Fingerprints>>);

// Part of the released API. The fingerprints are replaced whole, so a panic cannot leave them half written.
impl std::panic::UnwindSafe for MeshKeys {}
impl std::panic::RefUnwindSafe for MeshKeys {}

/// Those of the two keys. Deriving one takes a signature, so they are kept.
type Fingerprints = (String, Option<String>);

fn fingerprints((key, next): &Given) -> Fingerprints {
    let of = |key: &MeshKey| FleetCa::derive(key).fingerprint().to_owned();
    (of(key), next.as_ref().map(of))
}

impl MeshKeys {
    /// What the files hold at the start.
    #[must_use]
    pub fn new(key: MeshKey, next: Option<MeshKey>) -> Self {
        let given = (key, next);
        let fingerprints = Arc::new(Mutex::new(fingerprints(&given)));
        Self(watch::Sender::new(given), fingerprints)
    }

    pub(super) fn fingerprints(&self) -> Fingerprints {
        self.1.lock().clone()
    }

    /// The mesh key, and the one that comes next.
    #[must_use]
    pub fn given(&self) -> (MeshKey, Option<MeshKey>) {
        self.0.borrow().clone()
    }

    /// Takes up what the files hold now; whether that is something else than before.
    #[must_use]
    pub fn take_up(&self, key: &MeshKey, next: Option<&MeshKey>) -> bool {
        let given = (key.clone(), next.cloned());
        self.0.send_if_modified(|known| {
            let changed = *known != given;
            *self.1.lock() = fingerprints(&given);
            *known = given;
            changed
        })
    }
}

/// Applies changes of the node's mesh keys, and switches to the next one as soon as all nodes know it.
pub(crate) fn change_mesh_keys(fleet: Arc<Fleet>, tls: Arc<MeshTls>, cancel: CancellationToken) -> impl Future<Output = ()> {
    let given = fleet.mesh_keys.0.subscribe();
    let started_with = given.borrow().clone();
    follow_key_files(fleet, tls, given, started_with, cancel)
}

async fn follow_key_files(
    fleet: Arc<Fleet>,
    tls: Arc<MeshTls>,
    mut given: watch::Receiver<Given>,
    started_with: Given,
    cancel: CancellationToken,
) {
    let bring_into_force = async |key: &MeshKey, other: Option<&MeshKey>| {
        tls.set_trust(FleetTrust::new(key, other));
        fleet.keyring.set(key, other);
        // Shows the others the new certificate, and learns theirs.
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
                    let ignorant = fleet.ignorant_of(&tls, &authority).await;
                    // A member that refuses the old key has finished the rotation, whoever else is silent.
                    let is_overdue = tls.fingerprint() == authority.fingerprint()
                        || fleet
                            .members_with_other_key()
                            .iter()
                            .any(|(node, error)| *error == DialError::MeshKey(None) && !ignorant.contains(node));
                    if !uses_next && (is_overdue || ignorant.is_empty() && !fleet.fleet_id().is_empty()) {
                        tracing::info!(fingerprint = authority.fingerprint(), "switching to the next mesh key");
                        fleet.dir.set_next_key_in_use(Some(authority.fingerprint()));
                        bring_into_force(next, Some(&key)).await;
                        uses_next = true;
                    }
                    *fleet.mesh_key_change.lock() = Some(fleet.rotation_progress(&tls, next, &authority, &ignorant));
                    tokio::select! {
                        () = tokio::time::sleep(LOOK_PERIOD) => {}
                        _ = given.changed() => given.mark_changed(),
                    }
                }
                *fleet.mesh_key_change.lock() = None;
            } else {
                fleet.dir.set_next_key_in_use(None);
                if given.changed().await.is_err() {
                    return;
                }
            }
            (key, next) = given.borrow_and_update().clone();
            tracing::info!(fingerprint = FleetCa::derive(&key).fingerprint(), next = next.is_some(), "the mesh key has changed");
            bring_into_force(&key, next.as_ref()).await;
        }
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    /// Nodes that do not take a certificate of that authority, or do not answer.
    async fn ignorant_of(&self, tls: &MeshTls, authority: &FleetCa) -> Vec<NodeId> {
        let nodes = self.directory.nodes();
        let others = nodes.others().filter(|node| node.admitted && !tls.has_shown(node.id(), authority));
        let asked = others.map(async |node| {
            let takes = tls.is_taken_by(node.id(), &node.record.mesh_addr, authority).await;
            (!takes).then_some(node.id())
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// How far the rotation is. It asks for the last step only when nothing needs the old key any more.
    fn rotation_progress(&self, tls: &MeshTls, next: &MeshKey, authority: &FleetCa, ignorant: &[NodeId]) -> String {
        let (fingerprint, nodes) = (authority.fingerprint(), self.directory.nodes());
        let uses_next = |node: NodeId| match self.report_of(node) {
            _ if node == self.own.id() => tls.fingerprint() == fingerprint,
            Some(known) => known.condition.presented_key == fingerprint,
            None => self.is_heard(node) && tls.has_shown(node, authority),
        };
        let behind: Vec<NodeId> =
            nodes.iter().filter(|node| node.admitted && !uses_next(node.id())).map(|node| node.id()).collect();
        if !ignorant.is_empty() {
            format!("the next mesh key ({fingerprint}) is not known to {} yet, or it does not answer", self.names_of(ignorant))
        } else if !behind.is_empty() || self.fleet_id().is_empty() {
            format!("the next mesh key ({fingerprint}) is known to all nodes, and not used yet by {}", self.names_of(&behind))
        } else if self.has_secrets_to_reseal(next) {
            format!(
                "the leader is resealing the fleet's secrets with the next mesh key ({fingerprint}): keep the old key until it has finished"
            )
        } else {
            let in_use = v1::ClusterStatus::NEXT_MESH_KEY_IN_USE;
            format!("{in_use} ({fingerprint}): replace the old key with it (docs/operations/rotation.md)")
        }
    }

    /// Names the nodes that still trust the old key, if this one has finished the rotation.
    pub(crate) fn unfinished_rotation(&self) -> Option<String> {
        let ((current, _), nodes) = (self.mesh_keys.fingerprints(), self.directory.nodes());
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
