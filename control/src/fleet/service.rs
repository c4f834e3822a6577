//! The `Fleet` gRPC service that peers call. A peer may act only for itself: the node in its message must be the node in its
//! certificate.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::presence::PACKED_OP_LEN;
use causeway_rpc::convert;
use causeway_rpc::not_applied::not_applied;
use causeway_rpc::v1;
use causeway_rpc::v1::fleet_server::{Fleet as FleetApi, FleetServer};
use tonic::{Code, Request, Response, Status};

use super::change::{Proposed, is_for_voters};
use super::proposal_rates::ProposalRates;
use super::proposer::BATCH_BYTES_MAX;
use super::{CALL_TIMEOUT, Fleet, Incarnation, clocks, now, within};
use crate::AUDIT_TARGET;
use crate::base::identity::PeerIdentity;
use crate::base::level::Feature;
use crate::base::peers::MESSAGE_SIZE_MAX;
use crate::base::refusals::{CallRefused, CallsRefused};
use crate::fleet::directory::Directory;
use crate::fleet::verdict::Reach;
use crate::presence::Command as PresenceCommand;
use crate::raft::NotDone;
use crate::raft::committed_claim;
use crate::raft::fleet_state::check_record;
use crate::raft::types::{Command, Reply};

/// Maximum number of nodes listed in the answer to an introduction.
const NAMED_NODES_MAX: usize = 256;

/// Serves [`Fleet`] to peers.
#[derive(Debug)]
pub(crate) struct FleetService {
    fleet: Arc<Fleet>,
    refused: CallsRefused,
    proposal_rates: ProposalRates,
}

impl FleetService {
    pub(crate) fn new(fleet: Arc<Fleet>, refused: CallsRefused) -> Self {
        Self { fleet, refused, proposal_rates: ProposalRates::default() }
    }

    pub(crate) fn into_server(self) -> FleetServer<Self> {
        FleetServer::new(self).max_decoding_message_size(super::REQUEST_LEN_MAX).max_encoding_message_size(MESSAGE_SIZE_MAX)
    }

    /// Checks an introduction against the connection's identity and records it. The result includes the caller's
    /// previously known process.
    fn meet(&self, peer: PeerIdentity, caller: Option<v1::Introduction>) -> Result<Caller, Status> {
        let malformed = |status| self.refused.count(CallRefused::Malformed, status);
        let caller = caller.ok_or_else(|| malformed(Status::invalid_argument("field caller: must be set")))?;
        let process = Incarnation::from_message(caller.epoch, &caller.boot_id).map_err(malformed)?;
        let record = caller.record.clone().unwrap_or_default();
        if record.node_id != peer.node_id.0 || record.public_key.as_ref() != peer.public_key.as_slice() {
            return Err(self.not_itself("a node may introduce only itself"));
        }
        if !self.fleet.sight(&caller) {
            let status = Status::failed_precondition("this node belongs to another fleet: give each fleet a mesh key of its own");
            return Err(self.refused.count(CallRefused::OtherFleet, status));
        }
        check_record(&record).map_err(|reason| malformed(Status::invalid_argument(format!("field record: {reason}"))))?;
        // A member must be able to update its record, whatever its clock says.
        let is_member = self.fleet.consensus.machine().read(|state| state.fleet.nodes.contains_key(&peer.node_id));
        let clock_off = clocks::refusal(&record.name, caller.clock_us, self.fleet.fleet_time_us()).filter(|_| !is_member);
        introduce(&self.fleet.directory, record.clone()).map_err(malformed)?;
        let before = if peer.node_id == self.fleet.own.id() {
            self.fleet.own.incarnation()
        } else {
            // Record the process from the watch stream first, because a process that ran without Raft may be known only from
            // there.
            let watched = self.fleet.view.cursor(peer.node_id);
            self.fleet.incarnations.observe(peer.node_id, Incarnation { epoch: watched.epoch, boot_id: watched.boot_id });
            self.fleet.incarnations.observe(peer.node_id, process)
        };
        Ok(Caller { record, before, clock_off })
    }

    /// Dials a new node, and returns a refusal if the leader cannot reach it. Its clients would get no packets from other
    /// nodes.
    async fn dial_back(&self, record: &v1::NodeRecord) -> Option<String> {
        let (fleet, node) = (&self.fleet, NodeId(record.node_id));
        let is_member = fleet.consensus.machine().read(|state| state.fleet.nodes.contains_key(&node));
        if !fleet.consensus.is_leader() || is_member || fleet.reach(node) >= Reach::Indirect {
            return None;
        }
        let request = v1::DescribeRequest { caller: Some(fleet.introduction()) };
        let status = within(CALL_TIMEOUT, fleet.client(node).ok()?.describe(request)).await.err()?;
        let error = fleet.peers.diagnose(&record.mesh_addr, Some(node), &status).await;
        Some(format!(
            "the leader cannot connect to it at {} ({error}): check its firewall and `advertise.mesh`",
            record.mesh_addr
        ))
    }

    fn not_itself(&self, what: &'static str) -> Status {
        self.refused.count(CallRefused::NotItself, Status::permission_denied(what))
    }

    /// Checks that `peer` may make this proposal. Returns the delay that the rate limit imposes.
    fn admit_proposal(&self, peer: PeerIdentity, command: &PresenceCommand) -> Result<Duration, Status> {
        if command.node() != peer.node_id {
            return Err(self.not_itself("a node changes only its own claims"));
        }
        let (PresenceCommand::Apply { ops, .. } | PresenceCommand::Reset { ops, .. }) = command else {
            let status = Status::permission_denied("only the leader may fence nodes or drop their claims");
            return Err(self.refused.count(CallRefused::NotAllowed, status));
        };
        if !self.fleet.may(Feature::KeySpaces) && ops.iter().any(|op| op.key().client().is_none()) {
            let status = Status::failed_precondition("the fleet's feature level allows claims only on DERP client keys");
            return Err(self.refused.count(CallRefused::NotAllowed, status));
        }
        if self.fleet.view.clock().too_far_ahead(ops, self.fleet.now_us()) {
            let status = Status::invalid_argument("a claim is more than 1 h ahead of the leader's clock");
            return Err(self.refused.count(CallRefused::TooFarAhead, status));
        }
        if !self.fleet.consensus.machine().read(|state| state.fleet.nodes.contains_key(&peer.node_id)) {
            let status = Status::failed_precondition("the fleet has not admitted this node");
            return Err(self.refused.count(CallRefused::NotAdmitted, status));
        }
        // A reset is bounded by the limit on a node's claims, so charge it no more than one full batch.
        let ops = ops.len().min(BATCH_BYTES_MAX / PACKED_OP_LEN);
        self.proposal_rates.delay(peer.node_id, ops).ok_or_else(|| {
            let status = Status::resource_exhausted("this node exceeds the rate limit for presence changes");
            self.refused.count(CallRefused::TooFast, status)
        })
    }
}

/// A node that introduced itself.
struct Caller {
    record: v1::NodeRecord,
    /// The newest process of that node that was known before this call.
    before: Incarnation,
    /// A description of its clock skew. `None` if the skew is within the limit.
    clock_off: Option<String>,
}

fn introduce(directory: &Directory, record: v1::NodeRecord) -> Result<NodeId, Status> {
    directory.introduce(record, true, now()).map_err(|reason| Status::invalid_argument(format!("field record: {reason}")))
}

impl FleetApi for FleetService {
    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Result<Response<v1::DescribeResponse>, Status> {
        let peer = self.refused.peer_of(&request)?;
        let caller = request.into_inner().caller;
        let before = match self.meet(peer, caller) {
            Ok(caller) => caller.before,
            // Answer with only this node's introduction and fleet ID, so that the caller also recognises a foreign fleet.
            Err(status) if status.code() == Code::FailedPrecondition => {
                let (node, fleet_id) = (Some(self.fleet.introduction()), self.fleet.fleet_id());
                return Ok(Response::new(v1::DescribeResponse { node, fleet_id, ..Default::default() }));
            }
            Err(status) => return Err(status),
        };
        Ok(Response::new(v1::DescribeResponse {
            node: Some(self.fleet.introduction()),
            fleet_id: self.fleet.fleet_id(),
            pristine: self.fleet.consensus.is_pristine().await,
            caller_seen: Some(before.to_message()),
            nodes: self.fleet.directory.named_to_peers(NAMED_NODES_MAX),
        }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        use v1::join_response::Outcome;
        let peer = self.refused.peer_of(&request)?;
        let caller = request.into_inner().caller;
        let known = caller.as_ref().map_or(0, |caller| caller.feature_level);
        let Caller { record, before, clock_off } = self.meet(peer, caller)?;
        // Only the leader refuses. Other nodes redirect the caller to it.
        if let Some(difference) = clock_off.filter(|_| self.fleet.consensus.is_leader()) {
            return Err(self.refused.count(CallRefused::ClockOff, Status::failed_precondition(difference)));
        }
        if let Some(reason) = self.dial_back(&record).await {
            return Ok(Response::new(v1::JoinResponse { outcome: Some(Outcome::Refused(reason)) }));
        }
        let was_formed = !self.fleet.fleet_id().is_empty();
        let outcome = match self.fleet.admit(record, known).await {
            // The fleet is not formed yet. An empty outcome makes the caller retry.
            Ok(Reply::Refused(_)) if !was_formed => None,
            Ok(Reply::Refused(reason)) => Some(Outcome::Refused(reason)),
            Ok(_) => {
                let fleet_id = self.fleet.fleet_id();
                Some(Outcome::Admitted(v1::JoinAdmitted { fleet_id, caller_seen: Some(before.to_message()) }))
            }
            Err(NotDone::Forward(leader)) => {
                let nodes = self.fleet.directory.nodes();
                leader.and_then(|leader| nodes.get(leader)).map(|node| Outcome::Leader(node.record.clone()))
            }
            Err(error) => return Err(Status::unavailable(error.to_string())),
        };
        Ok(Response::new(v1::JoinResponse { outcome }))
    }

    async fn heartbeat(&self, request: Request<v1::FleetHeartbeat>) -> Result<Response<v1::FleetHeartbeatReply>, Status> {
        let peer = self.refused.peer_of(&request)?;
        let heartbeat = request.into_inner();
        if heartbeat.node_id != peer.node_id.0 {
            return Err(self.not_itself("a node may send only its own heartbeat"));
        }
        let process = Incarnation::from_message(heartbeat.epoch, &heartbeat.boot_id)
            .map_err(|status| self.refused.count(CallRefused::Malformed, status))?;
        let before = self.fleet.incarnations.observe(peer.node_id, process);
        if process.epoch > before.epoch || process == before {
            self.fleet.fences.heartbeat(peer.node_id, process.epoch, now());
        }
        let admitted = self.fleet.consensus.machine().read(|state| state.fleet.nodes.contains_key(&peer.node_id));
        self.fleet.key_spaces.set(peer.node_id, admitted && heartbeat.all_spaces_wanted);
        Ok(Response::new(v1::FleetHeartbeatReply {
            clock_us: self.fleet.now_us(),
            caller_seen: Some(before.to_message()),
            is_leader: self.fleet.consensus.is_leader(),
            admitted,
        }))
    }

    async fn propose(&self, request: Request<v1::ProposeRequest>) -> Result<Response<v1::ProposeResponse>, Status> {
        let peer = self.refused.peer_of(&request)?;
        let packed = request.into_inner().command;
        let command = PresenceCommand::decode(&packed).map_err(|error| {
            let status = Status::invalid_argument(format!("field command: {error}"));
            self.refused.count(CallRefused::Malformed, status)
        })?;
        tokio::time::sleep(self.admit_proposal(peer, &command)?).await;
        // Propose the original bytes, because the sender may support kinds of claims that this node does not.
        let outcome = self.fleet.consensus.propose(Command::new(v1::raft_command::Command::Presence(packed))).await;
        Ok(Response::new(v1::ProposeResponse { outcome: Some(propose_outcome(outcome)?) }))
    }

    async fn read_presence(
        &self,
        request: Request<v1::ReadPresenceRequest>,
    ) -> Result<Response<v1::ReadPresenceResponse>, Status> {
        self.refused.peer_of(&request)?;
        self.fleet.check_presence_reader(&request)?;
        let request = request.into_inner();
        let key = convert::claim_key("key", request.space, &request.key)?;
        self.fleet.consensus.ensure_linearizable().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let claims = self.fleet.consensus.machine().read(|state| state.table.claims(&key));
        let claims = claims.iter().map(|claim| committed_claim(key.space(), claim)).collect();
        Ok(Response::new(v1::ReadPresenceResponse { claims }))
    }

    async fn form(&self, request: Request<v1::FormRequest>) -> Result<Response<v1::FormResponse>, Status> {
        self.refused.peer_of(&request)?;
        self.fleet.form(request.into_inner()).await.map(Response::new)
    }

    async fn get_leader_status(&self, request: Request<v1::GetLeaderStatusRequest>) -> Result<Response<v1::RaftStatus>, Status> {
        self.refused.peer_of(&request)?;
        let status = self.fleet.consensus.status();
        if status.leader_told { Ok(Response::new(status)) } else { Err(Status::unavailable("it is not the leader")) }
    }

    async fn change(&self, request: Request<v1::ChangeRequest>) -> Result<Response<v1::ChangeResponse>, Status> {
        let peer = self.refused.peer_of(&request)?;
        let malformed = || self.refused.count(CallRefused::Malformed, Status::invalid_argument("field change: must be set"));
        let v1::ChangeRequest { change, signed } = request.into_inner();
        let change = change.ok_or_else(malformed)?;
        let order = self.fleet.order_for(&change, signed.as_ref());
        let order = order.map_err(|error| self.refused.count(CallRefused::NotAllowed, error.into()))?;
        if order.is_none() && is_for_voters(&change, peer.node_id) && !self.fleet.is_voter(peer.node_id) {
            let status = Status::permission_denied("only voters may forward unsigned changes");
            return Err(self.refused.count(CallRefused::NotAllowed, status));
        }
        let (details, by) = (self.fleet.describe_change(&change), peer.node_id);
        tracing::info!(change = details, %by, "a node forwarded a change");
        let who = order.as_ref().map(|order| format!("certificate {:?} through node {by}", order.who));
        let done = match self.fleet.propose_change(change, order).await {
            Ok(Proposed::Done) => Ok(Response::new(v1::ChangeResponse {})),
            Ok(Proposed::NotLeader(_)) => Err(not_applied("the fleet's leader has just changed: try again")),
            Err(error) => Err(error.into()),
        };
        if let Some(who) = who {
            let result = done.as_ref().map_or_else(|status| format!("failed: {}", status.message()), |_| "done".to_owned());
            tracing::info!(target: AUDIT_TARGET, who, action = "change", details, result, "an operator's action");
        }
        done
    }
}

fn propose_outcome(outcome: Result<Reply, NotDone>) -> Result<v1::propose_response::Outcome, Status> {
    use v1::propose_response::Outcome;
    Ok(match outcome {
        Ok(Reply::Applied { seq }) => Outcome::Applied(v1::ProposeApplied { applied_seq: seq }),
        Ok(Reply::Gap { expected_seq }) => Outcome::ExpectedSeq(expected_seq),
        Ok(Reply::NeedsReset { at_least_seq }) => Outcome::ResetSeq(at_least_seq),
        Ok(Reply::Superseded { epoch, boot_id }) => Outcome::Superseded(Incarnation { epoch, boot_id }.to_message()),
        Ok(Reply::Refused(reason)) => Outcome::Refused(reason),
        Ok(Reply::Nothing) => return Err(Status::internal("a command had no result")),
        Err(NotDone::Forward(leader)) => Outcome::Leader(leader.map_or(0, |leader| leader.0)),
        Err(error) => return Err(Status::unavailable(error.to_string())),
    })
}
