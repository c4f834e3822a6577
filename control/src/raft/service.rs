//! The Raft server: checks each call against the peer's certificate, and passes it to openraft.

use std::pin::Pin;
use std::sync::Arc;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_rpc::v1;
use causeway_rpc::v1::raft_server::{Raft as RaftApi, RaftServer};
use causeway_rpc::wire::peer::History;
use causeway_rpc::{MalformedMessage, convert};
use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::codec::{entry_from, log_id_from, log_id_to, stored_membership_from, vote_from, vote_to};
use super::history::Branch;
use super::instance::Instance;
use super::network::HISTORY_METADATA;
use super::types::{GROUP_ID, SnapshotMeta, TypeConfig, Vote};
use super::{Consensus, NotDone, Raft};
use crate::base::peers::MESSAGE_SIZE_MAX;
use crate::base::refusals::{CallRefused, CallsRefused};

/// Returns whether a process is the newest known one of its node, and records it if so.
pub(crate) type IsNewest = Arc<dyn Fn(NodeId, Epoch, BootId) -> bool + Send + Sync>;

/// Answers the Raft calls of peers.
#[derive(Clone)]
pub(crate) struct RaftService {
    consensus: Consensus,
    gate: Gate,
    cancel: CancellationToken,
}

impl RaftService {
    pub(crate) const fn new(consensus: Consensus, refused: CallsRefused, is_newest: IsNewest, cancel: CancellationToken) -> Self {
        Self { consensus, gate: Gate { refused, is_newest }, cancel }
    }

    pub(crate) fn into_server(self) -> RaftServer<Self> {
        RaftServer::new(self).max_decoding_message_size(MESSAGE_SIZE_MAX).max_encoding_message_size(MESSAGE_SIZE_MAX)
    }
}

impl RaftService {
    /// The Raft instance that handles a call. The caller must be in the same history as this node.
    fn instance_for<T>(&self, request: &Request<T>) -> Result<Arc<Instance>, Status> {
        self.gate.refused.peer_of(request)?;
        let theirs = request.metadata().get_bin(HISTORY_METADATA).and_then(|value| History::decode(value.to_bytes().ok()?).ok());
        let theirs =
            theirs.ok_or_else(|| self.gate.refused.count(CallRefused::Malformed, Status::invalid_argument("invalid history")))?;
        let instance = self.consensus.instance();
        self.consensus.meet_history(&theirs);
        let is_ours = theirs.id() == instance.history.id();
        let refusal = || Status::failed_precondition("the two nodes are on different sides of a recovery");
        if is_ours { Ok(instance) } else { Err(self.gate.refused.count(CallRefused::OtherHistory, refusal())) }
    }

    async fn vote_request(&self, raft: &Raft, request: Request<v1::RaftVoteRequest>) -> Result<VoteRequest<TypeConfig>, Status> {
        let peer = self.gate.refused.peer_of(&request)?.node_id;
        let request = request.into_inner();
        let vote = self.gate.check(peer, request.group_id, request.vote.as_ref(), request.sender.as_ref())?;
        let mut rpc = VoteRequest::new(vote, request.last_log_id.as_ref().map(log_id_from));
        if request.leadership_transfer {
            // openraft ignores a leader's lease only if the request names that leader. The wire message names none, so use the
            // current leader.
            let current = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(stopped)?;
            rpc.leadership_transfer_from = Some(current);
        }
        Ok(rpc)
    }
}

/// The checks that every call must pass before it reaches openraft.
#[derive(Clone)]
struct Gate {
    refused: CallsRefused,
    is_newest: IsNewest,
}

impl Gate {
    /// Checks the group and the sender. A node may send Raft messages only for itself, and only from its newest process. Two
    /// processes of one data directory share a vote, so if the voters accepted both, both could lead in the same term.
    fn check(
        &self,
        peer: NodeId,
        group_id: u32,
        vote: Option<&v1::RaftBallot>,
        sender: Option<&v1::RaftSender>,
    ) -> Result<Vote, Status> {
        if group_id != GROUP_ID {
            let status = Status::failed_precondition(format!("there is no raft group {group_id} here"));
            return Err(self.refused.count(CallRefused::Malformed, status));
        }
        let malformed = |error: MalformedMessage| self.refused.count(CallRefused::Malformed, error.into());
        let vote = vote_from(vote).map_err(malformed)?;
        if vote.leader_id.node_id != peer.0 {
            let status = Status::permission_denied("a node may send only its own vote");
            return Err(self.refused.count(CallRefused::NotItself, status));
        }
        let sender = sender.ok_or_else(|| malformed(MalformedMessage::new("sender", "which process speaks")))?;
        let boot_id = convert::boot_id("sender.boot_id", &sender.boot_id).map_err(malformed)?;
        if !(self.is_newest)(peer, Epoch(sender.epoch), boot_id) {
            let status = Status::failed_precondition("a newer process of this node has been seen");
            return Err(self.refused.count(CallRefused::Superseded, status));
        }
        Ok(vote)
    }
}

fn vote_reply(reply: &openraft::raft::VoteResponse<TypeConfig>) -> Response<v1::RaftVoteReply> {
    Response::new(v1::RaftVoteReply {
        vote: Some(vote_to(&reply.vote)),
        granted: reply.vote_granted,
        last_log_id: reply.last_log_id.as_ref().map(log_id_to),
    })
}

impl From<NotDone> for Status {
    fn from(error: NotDone) -> Self {
        Self::unavailable(error.to_string())
    }
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft is not running on this node: {error}"))
}

impl RaftApi for RaftService {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<v1::RaftAppendReply, Status>> + Send>>;

    async fn append(&self, request: Request<Streaming<v1::RaftAppendRequest>>) -> Result<Response<Self::AppendStream>, Status> {
        let peer = self.gate.refused.peer_of(&request)?.node_id;
        let instance = self.instance_for(&request)?;
        // A malformed request ends the stream. Earlier requests are still answered.
        let gate = self.gate.clone();
        let requests = request.into_inner().scan((), move |(), message| append_request(&gate, message, peer));
        let (checked, raft) = (Arc::clone(&instance), instance.raft()?.clone());
        let requests =
            requests.take_while(move |request| std::future::ready(checked.reversion.admits(&raft, &checked.log, request)));
        let replies = instance.raft()?.stream_append(requests).map(|result| match result {
            Ok(result) => Ok(append_reply(result)),
            Err(fatal) => Err(stopped(fatal)),
        });
        let cancel = self.cancel.clone().cancelled_owned();
        Ok(Response::new(Box::pin(replies.take_until(cancel))))
    }

    async fn vote(&self, request: Request<v1::RaftVoteRequest>) -> Result<Response<v1::RaftVoteReply>, Status> {
        let instance = self.instance_for(&request)?;
        let raft = instance.raft()?;
        let request = self.vote_request(raft, request).await?;
        Ok(vote_reply(&raft.vote(request).await.map_err(stopped)?))
    }

    async fn pre_vote(&self, request: Request<v1::RaftVoteRequest>) -> Result<Response<v1::RaftVoteReply>, Status> {
        let instance = self.instance_for(&request)?;
        let raft = instance.raft()?;
        let request = self.vote_request(raft, request).await?;
        Ok(vote_reply(&raft.pre_vote(request).await.map_err(stopped)?))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::RaftSnapshotPiece>>,
    ) -> Result<Response<v1::RaftSnapshotReply>, Status> {
        use v1::raft_snapshot_piece::Piece;
        let peer = self.gate.refused.peer_of(&request)?.node_id;
        let instance = self.instance_for(&request)?;
        let mut pieces = request.into_inner();
        let Some(v1::RaftSnapshotPiece { piece: Some(Piece::Header(header)) }) = pieces.message().await? else {
            return Err(Status::invalid_argument("a snapshot starts with its header"));
        };
        let vote = self.gate.check(peer, header.group_id, header.vote.as_ref(), header.sender.as_ref())?;
        let last_membership = stored_membership_from(header.last_membership.unwrap_or_default())?;
        let meta = SnapshotMeta { last_log_id: header.last_log_id.as_ref().map(log_id_from), last_membership };
        let data = pieces.map(|piece| match piece?.piece {
            Some(Piece::Data(data)) => Ok(data),
            _ => Err(Status::invalid_argument("only data follows a snapshot's header")),
        });
        let file = instance.snapshots()?.receive(header.length, data).await?;
        let snapshot = openraft::Snapshot { meta, snapshot: file };
        let reply = instance.raft()?.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        Ok(Response::new(v1::RaftSnapshotReply { vote: Some(vote_to(&reply.vote)) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftTransferLeaderRequest>,
    ) -> Result<Response<v1::RaftTransferLeaderReply>, Status> {
        use v1::raft_transfer_leader_reply::Refused;
        let peer = self.gate.refused.peer_of(&request)?.node_id;
        let instance = self.instance_for(&request)?;
        let request = request.into_inner();
        let vote = self.gate.check(peer, request.group_id, request.from_leader.as_ref(), request.sender.as_ref())?;
        let last_log_id = request.last_log_id.as_ref().map(log_id_from);
        let rpc = TransferLeaderRequest::new(vote, request.to_node_id, last_log_id);
        let refused = match instance.raft()?.handle_transfer_leader(rpc).await.map_err(stopped)? {
            Ok(()) => None,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => Some(Refused::VoteChanged(v1::RaftVoteChanged {
                expected: Some(vote_to(&expected)),
                actual: Some(vote_to(&actual)),
            })),
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Some(Refused::LogNotFlushed(v1::RaftLogNotFlushed {
                expected: expected.as_ref().map(log_id_to),
                actual: actual.as_ref().map(log_id_to),
            })),
        };
        Ok(Response::new(v1::RaftTransferLeaderReply { refused }))
    }
}

fn append_request(
    gate: &Gate,
    message: Result<v1::RaftAppendRequest, Status>,
    peer: NodeId,
) -> std::future::Ready<Option<AppendEntriesRequest<TypeConfig>>> {
    let decode = |message: Result<v1::RaftAppendRequest, Status>| {
        let message = message?;
        let vote = gate.check(peer, message.group_id, message.vote.as_ref(), message.sender.as_ref())?;
        let entries = message.entries.into_iter().map(entry_from).collect::<Result<Vec<_>, _>>()?;
        Ok::<_, Status>(AppendEntriesRequest {
            vote,
            prev_log_id: message.prev_log_id.as_ref().map(log_id_from),
            entries,
            leader_commit: message.leader_commit.as_ref().map(log_id_from),
        })
    };
    std::future::ready(
        decode(message)
            .inspect_err(|status| tracing::debug!(node = %peer, reason = status.message(), "append stream ended"))
            .ok(),
    )
}

fn append_reply(result: openraft::raft::AppendResult<TypeConfig>) -> v1::RaftAppendReply {
    use v1::raft_append_reply::Reply;
    let reply = match result {
        Ok(log_id) => Reply::Flushed(v1::RaftFlushed { log_id: log_id.as_ref().map(log_id_to) }),
        Err(AppendError::Conflict { log_id, .. }) => Reply::Conflict(log_id_to(&log_id)),
        Err(AppendError::HigherVote(vote)) => Reply::HigherVote(vote_to(&vote)),
    };
    v1::RaftAppendReply { reply: Some(reply) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_process_of_the_node_itself_is_heard() {
        let newest = BootId([7; 16]);
        let is_newest: IsNewest = Arc::new(move |_, epoch, boot_id| (epoch, boot_id) == (Epoch(3), newest));
        let gate = Gate { refused: CallsRefused::default(), is_newest };
        let vote = v1::RaftBallot { term: 1, node_id: 5, committed: false };
        let sender = |epoch, boot_id: BootId| v1::RaftSender { epoch, boot_id: boot_id.0.to_vec().into() };
        let check =
            |peer, sender: Option<v1::RaftSender>| gate.check(NodeId(peer), GROUP_ID, Some(&vote), sender.as_ref()).is_ok();

        assert!(check(5, Some(sender(3, newest))));
        assert!(!check(5, Some(sender(2, newest))), "an older process");
        assert!(!check(5, Some(sender(3, BootId([8; 16])))), "its copy");
        assert_eq!(gate.refused.counted(CallRefused::Superseded), 2);
        assert!(!check(6, Some(sender(3, newest))), "another node's vote");
        assert_eq!(gate.refused.counted(CallRefused::NotItself), 1);
        assert!(!check(5, None), "it does not say which process it is");
        assert!(!check(5, Some(v1::RaftSender { epoch: 3, boot_id: vec![7].into() })), "a boot id of one byte");
        assert_eq!(gate.refused.counted(CallRefused::Malformed), 2);
    }
}
