//! The actions that operators can take on the fleet through a node, such as evictions, maintenance leases and recovery.

mod backup;
mod derp_map;
pub(crate) mod policy;
pub(crate) mod secrets;
pub(crate) mod succession;
mod tokens;
mod tunnels;

use std::sync::Arc;

use causeway_proto::id::{Epoch, NodeId};
use causeway_proto::presence::{ClaimKey, ClaimKind, Rank};
use causeway_proto::text::one_line;
use causeway_proto::time::whole_us;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;

use crate::base::level::LEVEL_KNOWN;
use crate::base::peers::ChannelUse;
use crate::fleet::error::AdminError;
use crate::fleet::verdict::Reach;
use crate::fleet::{CALL_TIMEOUT, Fleet, HANDOVER_TIMEOUT, PROPOSE_TIMEOUT, init_cluster, within};
use crate::raft::NotDone;

/// Acts on the fleet for operators.
#[derive(Debug, Clone)]
pub struct Admin {
    pub(crate) fleet: Arc<Fleet>,
    /// The signed order of the operator who makes the request, if there is one.
    pub(crate) signed: Option<Arc<v1::SignedOrder>>,
}

/// The consequences of an eviction that the operator has agreed to accept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EvictionCost {
    /// Evict the node even if it is running, which disconnects its clients.
    pub alive: bool,
    /// Evict the node even if the remaining voters have no quorum, after which the fleet accepts no more changes.
    pub lose_quorum: bool,
}

/// A committed claim, as a consistent read returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedClaim {
    /// When and by which node the claim was made.
    pub rank: Rank,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// Whether the client has marked this connection as its home.
    pub home: bool,
    /// Whether the client is connected to an upstream derper that the node watches.
    pub behind_derper: bool,
    /// Raft has fenced the owner's epoch.
    pub fenced: bool,
}

impl Admin {
    /// Returns a handle whose change carries an operator's signed order. The leader accepts a signed change through any node.
    #[must_use]
    pub fn signed(&self, signed: Option<v1::SignedOrder>) -> Self {
        Self { signed: signed.map(Arc::new), ..self.clone() }
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), AdminError> {
        self.fleet.change(change, self.signed.as_deref()).await
    }

    /// Waits, as a change does, for an election that is under way and for its winner to reach a quorum.
    pub async fn await_leader(&self) {
        self.fleet.expect_leader().await;
        if let Some(leader) = self.fleet.consensus.leader() {
            drop(self.fleet.check_leader(leader, ChannelUse::Fleet).await);
        }
    }

    /// Forms a fleet. If one exists already, reports it, or changes it if `change_voters` or `change_access` is set.
    ///
    /// # Errors
    /// [`AdminError`], naming what is missing.
    pub async fn form_fleet(&self, request: v1::InitClusterRequest) -> Result<v1::InitClusterResponse, AdminError> {
        init_cluster(&self.fleet, request).await
    }

    /// Reads all committed claims on a key, highest rank first. The read is linearizable, so it takes a round trip to a quorum.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] without a quorum.
    pub async fn consistent_claims(&self, key: ClaimKey) -> Result<Vec<CommittedClaim>, AdminError> {
        let unavailable = |reason: &str| AdminError::Unavailable(format!("consistent read failed: {reason}"));
        let leader = match self.fleet.consensus.ensure_linearizable().await {
            Ok(()) => return Ok(self.claims_here(&key)),
            Err(NotDone::Forward(Some(leader))) => leader,
            Err(NotDone::Forward(None)) => return Err(unavailable("no leader is known")),
            Err(error) => return Err(unavailable(&error.to_string())),
        };
        let mut client = self.fleet.client(leader).map_err(|status| unavailable(status.message()))?;
        let request = v1::ReadPresenceRequest { key: key.bytes().to_vec().into(), space: v1::KeySpace::from(key.space()).into() };
        let answer = within(PROPOSE_TIMEOUT, client.read_presence(request)).await;
        let response = answer.map_err(|status| unavailable(&format!("the leader: {}", status.message())))?;
        response
            .claims
            .iter()
            .filter_map(|claim| Some((claim, u8::try_from(claim.kind).ok().and_then(ClaimKind::from_bits)?)))
            .map(|(claim, kind)| committed(claim, kind).ok_or_else(|| unavailable("the leader's answer is malformed")))
            .collect()
    }

    fn claims_here(&self, key: &ClaimKey) -> Vec<CommittedClaim> {
        let claims = self.fleet.consensus.machine().read(|state| state.table.claims(key));
        claims
            .iter()
            .map(|claim| CommittedClaim {
                rank: claim.rank,
                epoch: claim.epoch,
                home: claim.home,
                behind_derper: claim.behind_derper,
                fenced: claim.fenced,
            })
            .collect()
    }

    /// Changes the name and coordinates of this node's region. The change is applied locally first, and then reaches the fleet
    /// and its DERP map.
    pub fn describe_region(&self, name: &str, latitude: Option<f64>, longitude: Option<f64>) {
        self.fleet.directory.change_own_record(|record| {
            if let Some(region) = &mut record.region {
                name.clone_into(&mut region.name);
                (region.latitude, region.longitude) = (latitude, longitude);
            }
        });
    }

    /// Changes this node's entry in the DERP map.
    pub fn set_entry(&self, entry: &causeway_proto::derpmap::Node) {
        self.fleet.directory.change_own_record(|record| crate::api::derpmap::build::set_entry(record, entry));
    }

    /// Changes this node's `CertName` in the DERP map.
    pub fn set_cert_name(&self, cert_name: &str) {
        self.fleet.directory.change_own_record(|record| {
            if let Some(relay) = &mut record.relay {
                cert_name.clone_into(&mut relay.cert_name);
            }
        });
    }

    /// Resolves a node name or ID given by an operator to exactly one node.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] if there is none; [`AdminError::Invalid`] with the ids of all if several have the name.
    pub fn find(&self, name_or_id: &str) -> Result<NodeId, AdminError> {
        let nodes = self.fleet.directory.nodes();
        Ok(nodes.only(name_or_id, |node| self.fleet.reach(node) == Reach::Direct)?.id())
    }

    /// Whether the fleet has evicted a node with this name or id.
    #[must_use]
    pub fn was_evicted(&self, name_or_id: &str) -> bool {
        let id = name_or_id.parse::<NodeId>().ok();
        let is_it = |(evicted, record): (&NodeId, &v1::NodeRecord)| Some(*evicted) == id || record.name == name_or_id;
        self.fleet.consensus.machine().read(|state| state.fleet.evicted.iter().any(is_it))
    }

    /// Describes each maintenance lease that another node holds.
    #[must_use]
    pub fn maintenance_elsewhere(&self) -> Vec<String> {
        let others = self.fleet.leases().into_iter().filter(|(holder, _)| *holder != self.fleet.own.id());
        others
            .map(|(holder, lease)| format!("{} is in maintenance ({})", self.fleet.name_of(holder), one_line(&lease.why)))
            .collect()
    }

    /// Tells the other nodes that this one is shutting down, so that they do not log it as lost.
    pub fn announce_shutdown(&self) {
        self.fleet.usability.set_stopping();
    }

    /// Transfers leadership to another voter, if this node is the leader and one is available. Call it before shutdown, so that
    /// the fleet need not wait for an election.
    ///
    /// Returns after at most `HANDOVER_TIMEOUT`, whether or not the transfer has succeeded.
    pub async fn hand_over_leadership(&self) {
        if let Some(heir) = self.fleet.heir_of_leadership() {
            let handed_over = tokio::time::timeout(HANDOVER_TIMEOUT, self.fleet.consensus.hand_over_to(heir)).await;
            tracing::info!(
                %heir, in_time = handed_over.is_ok(), "transferred leadership before shutting down"
            );
        }
    }

    /// Takes a maintenance lease for this node, which may hold one already. The fleet ends it once the node accepts clients again, is
    /// evicted, or has been unreachable for ten minutes.
    ///
    /// # Errors
    /// [`AdminError::Refused`] names the node that is already out of service, and what to do.
    pub async fn take_lease_for(&self, reason: Reason<'_>) -> Result<(), AdminError> {
        self.fleet.take_lease(reason, self.signed.as_deref()).await
    }

    /// Keeps this node's maintenance lease active until the returned value is dropped. A lease normally ends once its holder has
    /// served clients for a few seconds.
    #[must_use]
    pub fn hold_lease(&self, reason: Reason<'_>) -> impl Send + use<> {
        self.fleet.usability.hold_lease(self.fleet.own_lease(reason))
    }

    /// Writes the restart marker, which lets the next process skip its startup queries if it starts right after this one has
    /// exited.
    pub fn expect_restart(&self) {
        if !self.fleet.view.clock().is_corrected()
            && let Err(error) = crate::api::restart_marker::write(self.fleet.dir.path(), self.fleet.own.epoch)
        {
            tracing::debug!(
                %error, "failed to write the restart marker; the next start asks the fleet first"
            );
        }
    }

    /// Releases this node's maintenance lease. If the lease would lead to the node's eviction, cancels that too.
    ///
    /// # Errors
    /// [`AdminError`] if the eviction could not be cancelled. It is then cancelled once the node has served clients for a few
    /// seconds.
    pub async fn release_lease(&self) -> Result<(), AdminError> {
        self.fleet.release_lease().await
    }

    /// Measures the round-trip time over the mesh to a node, given by name or ID.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] for an unknown node, [`AdminError::Unavailable`] if it does not answer.
    pub async fn ping_node(&self, node: &str) -> Result<v1::PingResponse, AdminError> {
        let id = self.find(node)?;
        if id == self.fleet.own.id() {
            return Ok(v1::PingResponse { node_id: id.0, rtt_us: 0 });
        }
        // The first answer may include dialling; the second is one round trip.
        self.ping_once(node, id).await?;
        let sent = tokio::time::Instant::now();
        self.ping_once(node, id).await?;
        Ok(v1::PingResponse { node_id: id.0, rtt_us: whole_us(sent.elapsed()) })
    }

    async fn ping_once(&self, name: &str, id: NodeId) -> Result<(), AdminError> {
        let unavailable =
            |status: tonic::Status| AdminError::Unavailable(format!("node `{name}` does not answer: {}", status.message()));
        let mut client = self.fleet.client(id).map_err(unavailable)?;
        let request = v1::DescribeRequest { caller: Some(self.fleet.introduction()) };
        within(CALL_TIMEOUT, client.describe(request)).await.map(drop).map_err(unavailable)
    }

    /// Evicts a node, unless that has a consequence which the operator has not `accepted`.
    ///
    /// # Errors
    /// [`AdminError::Refused`] with the numbers and the flags that accept them; others as for any change of the fleet.
    pub async fn evict_node(&self, node: &str, accepted: EvictionCost) -> Result<NodeId, AdminError> {
        let id = self.find(node).or_else(|error| self.fleet.find_given_up(node).ok_or(error))?;
        let sign_of_life = if accepted.alive { None } else { self.fleet.sign_of_life(id).await };
        let alive = sign_of_life.map(|is_alive| {
            let name = self.fleet.name_of(id);
            format!("{name} ({id}) {is_alive}: its clients would be disconnected, and it could return only as a new node")
        });
        let frozen = self.fleet.majority_without(id).filter(|_| !accepted.lose_quorum);
        let flags = [alive.as_ref().map(|_| "--even-if-alive"), frozen.as_ref().map(|_| "--lose-quorum")];
        let flags: Vec<&str> = flags.into_iter().flatten().collect();
        if !flags.is_empty() {
            let why: Vec<String> = alive.into_iter().chain(frozen).collect();
            return Err(AdminError::Refused(format!("{}. To proceed, add {}", why.join("; and "), flags.join(" "))));
        }
        // Use `EvictAtAnyCost` only if quorum would really be lost, because only a voter may ask for it.
        let at_any_cost = accepted.lose_quorum && self.fleet.majority_without(id).is_some();
        let change = if at_any_cost { Change::EvictAtAnyCost(id.0) } else { Change::EvictNode(id.0) };
        self.change(change).await.map(|()| id)
    }

    /// Begins a recovery from lost quorum: this node becomes the only voter, and the voters that are down are evicted. Returns
    /// the evicted voters.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if no recovery is needed, or with a description of the possible loss if `accepted` is false.
    pub fn recover(&self, accepted: bool) -> Result<Vec<NodeId>, AdminError> {
        self.fleet.recover(accepted)
    }

    /// Makes this node discard its copy of the fleet's state and join the other side of a split, or its leader if its own log is
    /// unusable. Raises [`Fatal::Rejoining`](crate::Fatal::Rejoining); the caller then starts the control plane again.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if there is nothing to join, or with the cost unless that is `accepted`.
    pub fn rejoin(&self, accepted: bool) -> Result<(), AdminError> {
        self.fleet.rejoin(accepted)
    }

    /// Waits until the recovery that [`Self::recover`] began has given the fleet a leader.
    ///
    /// # Errors
    /// [`AdminError::TimedOut`], with the cause.
    pub async fn await_recovery(&self) -> Result<(), AdminError> {
        self.fleet.await_recovery().await
    }

    /// Raises the fleet's feature level to that of this release, and returns it.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn raise_level(&self) -> Result<u32, AdminError> {
        self.change(Change::FeatureLevel(LEVEL_KNOWN)).await.map(|()| LEVEL_KNOWN.max(self.fleet.level()))
    }
}

fn committed(claim: &v1::CommittedClaim, kind: ClaimKind) -> Option<CommittedClaim> {
    let (rank, epoch, behind_derper) = (claim.rank?.into(), Epoch(claim.epoch), kind == ClaimKind::Derper);
    Some(CommittedClaim { rank, epoch, home: claim.home, behind_derper, fenced: claim.fenced })
}
