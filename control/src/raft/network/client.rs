//! The Raft client: implements openraft's network traits on gRPC channels.
//!
//! Log entries, snapshots, and heartbeats and votes use three separate connections. A peer that cannot be reached is reported as
//! `Unreachable`, which makes openraft back off. A call that breaks off midway is reported as `Network`.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_client::RaftClient;
use causeway_rpc::wire::peer::History;
use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{Config, EmptyNode, OptionalSend, RPCTypes, RaftNetworkFactory};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tonic::metadata::{Binary, MetadataValue};
use tonic::{Request, Status};

use super::HISTORY_METADATA;
use crate::base::peers::{ChannelUse, MESSAGE_SIZE_MAX, PeerChannel, PeerChannels, transfer_time};
use crate::base::task::spawn;
use crate::raft::codec::{entry_to, log_id_from, log_id_to, stored_membership_to, vote_from, vote_to};
use crate::raft::snapshot::SnapshotFile;
use crate::raft::types::{GROUP_ID, TypeConfig, Vote};

/// Delay between attempts to reach a failing peer.
const BACKOFF: Duration = Duration::from_millis(200);
/// Maximum number of append requests queued for the transport: enough to fill a high-latency path, and few enough to
/// notice a slow one.
const APPENDS_IN_FLIGHT_MAX: usize = 16;
/// A heartbeat stream is reopened after this many heartbeats, so that it picks up a new address or mesh key.
const HEARTBEATS_PER_STREAM: u32 = 25;
/// Size of a snapshot piece.
const SNAPSHOT_PIECE_BYTES: u64 = 1 << 20;
/// Maximum number of snapshot pieces queued for the transport.
const SNAPSHOT_PIECES_IN_FLIGHT_MAX: usize = 4;
/// A snapshot transfer that takes longer than this is aborted and restarted.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates the connections that openraft asks for.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    own: NodeId,
    sender: v1::RaftSender,
    peers: PeerChannels,
    history: MetadataValue<Binary>,
    /// How long a peer may take to answer any request, apart from the transfer of its entries.
    ///
    /// openraft's own timeouts are too short for a distant peer, especially on a new connection, which takes three round trips.
    /// openraft still accepts a reply that arrives after them.
    reply_timeout: Duration,
    tracker: TaskTracker,
    cancel: CancellationToken,
}

impl Network {
    pub(crate) fn new(
        own: NodeId,
        sender: v1::RaftSender,
        peers: PeerChannels,
        tracker: TaskTracker,
        cancel: CancellationToken,
    ) -> Self {
        Self { own, sender, peers, history: MetadataValue::from_bytes(&[]), reply_timeout: Duration::ZERO, tracker, cancel }
    }

    /// The network for one run of Raft.
    pub(crate) fn in_history(&self, history: &History, settings: &Config) -> Self {
        Self {
            history: MetadataValue::from_bytes(&history.encode_to_vec()),
            // This is the duration of the leader's lease. A later reply could not renew it.
            reply_timeout: Duration::from_millis(settings.election_timeout_max),
            ..self.clone()
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert_bin(HISTORY_METADATA, self.history.clone());
        request
    }

    fn connection(&self, target: u64, channel_use: ChannelUse) -> Connection {
        Connection { network: self.clone(), target: NodeId(target), channel_use, heartbeats: Mutex::default() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Connection {
        self.connection(target, ChannelUse::RaftLog)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Connection {
        self.connection(target, ChannelUse::RaftHeartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &EmptyNode) -> Connection {
        self.connection(target, ChannelUse::RaftSnapshot)
    }
}

/// One of openraft's connections to a peer, for one kind of traffic. The underlying channel is shared and outlives it.
#[derive(Debug)]
pub(crate) struct Connection {
    network: Network,
    target: NodeId,
    channel_use: ChannelUse,
    /// The mutex is never locked: it only makes the connection `Sync`.
    heartbeats: Mutex<Option<HeartbeatStream>>,
}

/// An append stream on which every heartbeat so far has been accepted.
#[derive(Debug)]
struct HeartbeatStream {
    requests: mpsc::Sender<v1::RaftAppendRequest>,
    replies: tonic::Streaming<v1::RaftAppendReply>,
    sent: u32,
}

impl Connection {
    fn client(&self) -> Result<RaftClient<PeerChannel>, Unreachable<TypeConfig>> {
        let channel = self.network.peers.channel(self.target, self.channel_use).map_err(|error| Unreachable::new(&error))?;
        Ok(RaftClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX).max_encoding_message_size(MESSAGE_SIZE_MAX))
    }

    async fn unary<T>(
        &self,
        action: RPCTypes,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, RPCError<TypeConfig>> {
        let timeout = self.network.reply_timeout;
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(failed(&status)),
            Err(_) => Err(self.timed_out(action, timeout)),
        }
    }

    const fn timed_out(&self, action: RPCTypes, timeout: Duration) -> RPCError<TypeConfig> {
        RPCError::Timeout(Timeout { action, id: self.network.own.0, target: self.target.0, timeout })
    }

    /// Sends a heartbeat. The stream is reused, because opening and closing one costs more than the heartbeat itself. On a
    /// timeout, the stream is dropped together with this future.
    async fn heartbeat(&mut self, request: v1::RaftAppendRequest) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let closed = || NetworkError::from_string("the peer has closed the heartbeat stream");
        let mut stream = match self.heartbeats.get_mut().take().filter(|stream| !stream.requests.is_closed()) {
            Some(stream) => stream.requests.try_send(request).map(|()| stream).map_err(|_| closed())?,
            None => {
                let (requests, later) = mpsc::channel(1);
                requests.try_send(request).map_err(|_| closed())?;
                let replies = self.client()?.append(self.network.request(ReceiverStream::new(later))).await;
                HeartbeatStream { requests, replies: replies.map_err(|status| failed(&status))?.into_inner(), sent: 0 }
            }
        };
        let reply = append_reply(stream.replies.message().await.map_err(|status| failed(&status))?.ok_or_else(closed)?)?;
        stream.sent += 1;
        *self.heartbeats.get_mut() = Some(stream).filter(|stream| reply.is_ok() && stream.sent < HEARTBEATS_PER_STREAM);
        Ok(reply)
    }

    async fn ask_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.client()?;
        let request = v1::RaftVoteRequest {
            group_id: GROUP_ID,
            vote: Some(vote_to(&rpc.vote)),
            last_log_id: rpc.last_log_id.as_ref().map(log_id_to),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
            sender: Some(self.network.sender.clone()),
        };
        let request = self.network.request(request);
        let call = async move { if pre_vote { client.pre_vote(request).await } else { client.vote(request).await } };
        let reply = self.unary(RPCTypes::Vote, call).await?;
        let vote = vote_from(reply.vote.as_ref()).map_err(|error| NetworkError::new(&error))?;
        Ok(VoteResponse::new(vote, reply.last_log_id.as_ref().map(log_id_from), reply.granted))
    }
}

/// Maps a failed call to the error that makes openraft either back off or retry at once.
fn failed(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        tonic::Code::Unavailable | tonic::Code::FailedPrecondition | tonic::Code::PermissionDenied => {
            RPCError::Unreachable(Unreachable::from_string(status.message()))
        }
        _ => RPCError::Network(NetworkError::from_string(status.message())),
    }
}

impl NetBackoff<TypeConfig> for Connection {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

impl NetVote<TypeConfig> for Connection {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(rpc, true).await
    }
}

impl NetStreamAppend<TypeConfig> for Connection {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.channel_use == ChannelUse::RaftHeartbeat {
                // A timeout is required, because openraft sends no further heartbeat to this peer until the call has ended.
                let timeout = self.network.reply_timeout;
                let replies = futures::stream::unfold((self, input), move |(this, mut input)| async move {
                    let request = append_request(&input.next().await?, &this.network.sender);
                    let reply = match tokio::time::timeout(timeout, this.heartbeat(request)).await {
                        Ok(reply) => reply,
                        Err(_) => Err(this.timed_out(RPCTypes::AppendEntries, timeout)),
                    };
                    Some((reply, (this, input)))
                });
                return Ok(replies.boxed());
            }
            let mut client = self.client()?;
            let (requests, transport) = mpsc::channel(APPENDS_IN_FLIGHT_MAX);
            let (sent_tx, sent) = tokio::sync::watch::channel(Sent::default());
            let cancel = self.network.cancel.child_token();
            let pump = pump_appends(input, self.network.sender.clone(), requests, sent_tx);
            let token = cancel.clone();
            spawn(&self.network.tracker, async move {
                token.run_until_cancelled(pump).await;
            });
            // Cancel the pump task when the reply stream is dropped. Otherwise it would keep holding openraft's request stream.
            let guard = cancel.drop_guard();
            let call = client.append(self.network.request(ReceiverStream::new(transport)));
            let replies = tokio::time::timeout(self.network.reply_timeout, call)
                .await
                .map_err(|_| NetworkError::from_string("the peer does not accept an append stream in time"))?
                .map_err(|status| failed(&status))?
                .into_inner();
            let state = AppendReplies {
                replies,
                sent,
                answered: Sent::default(),
                silence_max: self.network.reply_timeout,
                _guard: guard,
            };
            let stream: BoxStream<'s, _> = Box::pin(futures::stream::unfold(Some(state), |state| async move {
                let mut replies = state?;
                let item = replies.next().await?;
                let last = !matches!(item, Ok(Ok(_)));
                Some((item, (!last).then_some(replies)))
            }));
            Ok(stream)
        })
    }
}

/// Counts the requests that were passed to the transport.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    requests: u64,
    bytes: usize,
}

/// Moves requests from openraft into the transport, counting them.
async fn pump_appends<S>(
    mut input: S,
    sender: v1::RaftSender,
    requests: mpsc::Sender<v1::RaftAppendRequest>,
    sent: tokio::sync::watch::Sender<Sent>,
) where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    while let Some(request) = input.next().await {
        let request = append_request(&request, &sender);
        let bytes = request.encoded_len();
        if requests.send(request).await.is_err() {
            return;
        }
        sent.send_modify(|sent| *sent = Sent { requests: sent.requests + 1, bytes: sent.bytes.wrapping_add(bytes) });
    }
}

fn append_request(request: &AppendEntriesRequest<TypeConfig>, sender: &v1::RaftSender) -> v1::RaftAppendRequest {
    v1::RaftAppendRequest {
        group_id: GROUP_ID,
        vote: Some(vote_to(&request.vote)),
        prev_log_id: request.prev_log_id.as_ref().map(log_id_to),
        entries: request.entries.iter().map(entry_to).collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to),
        sender: Some(sender.clone()),
    }
}

/// The replies of an append stream, with the inactivity timeout that openraft does not provide.
struct AppendReplies {
    replies: tonic::Streaming<v1::RaftAppendReply>,
    sent: tokio::sync::watch::Receiver<Sent>,
    /// The requests that have been answered. The byte count is updated only when no request is outstanding.
    answered: Sent,
    silence_max: Duration,
    _guard: DropGuard,
}

impl AppendReplies {
    fn was_answered(&mut self) {
        self.answered.requests += 1;
        let sent = *self.sent.borrow();
        if sent.requests <= self.answered.requests {
            self.answered.bytes = sent.bytes;
        }
    }

    /// The next reply; `None` once both sides are done.
    async fn next(&mut self) -> Option<Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> {
        loop {
            let sent = *self.sent.borrow_and_update();
            let outstanding = sent.requests > self.answered.requests;
            let bytes = sent.bytes.wrapping_sub(self.answered.bytes).min(MESSAGE_SIZE_MAX);
            let silence_max = self.silence_max + transfer_time(bytes);
            let silence =
                async { if outstanding { tokio::time::sleep(silence_max).await } else { std::future::pending().await } };
            tokio::select! {
                // All three branches are cancel safe.
                reply = self.replies.message() => {
                    return match reply {
                        Ok(Some(reply)) => {
                            self.was_answered();
                            Some(append_reply(reply))
                        }
                        Ok(None) => None,
                        Err(status) => Some(Err(failed(&status))),
                    };
                }
                () = silence => {
                    return Some(Err(NetworkError::from_string("the peer does not answer append requests").into()));
                }
                changed = self.sent.changed(), if !outstanding => {
                    if changed.is_err() {
                        // No more requests will come; wait for the stream to end.
                        return match tokio::time::timeout(self.silence_max, self.replies.message()).await {
                            Ok(Ok(Some(reply))) => Some(append_reply(reply)),
                            _ => None,
                        };
                    }
                }
            }
        }
    }
}

fn append_reply(reply: v1::RaftAppendReply) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    use v1::raft_append_reply::Reply;
    match reply.reply {
        Some(Reply::Flushed(flushed)) => Ok(Ok(flushed.log_id.as_ref().map(log_id_from))),
        Some(Reply::Conflict(id)) => Ok(Err(AppendError::Conflict { log_id: log_id_from(&id), hint: None })),
        Some(Reply::HigherVote(vote)) => {
            let vote = vote_from(Some(&vote)).map_err(|error| NetworkError::new(&error))?;
            Ok(Err(AppendError::HigherVote(vote)))
        }
        None => Err(NetworkError::from_string("the peer sent an empty append reply").into()),
    }
}

impl NetSnapshot<TypeConfig> for Connection {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.client()?;
        let (pieces, transport) = mpsc::channel(SNAPSHOT_PIECES_IN_FLIGHT_MAX);
        let header = v1::RaftSnapshotHeader {
            group_id: GROUP_ID,
            vote: Some(vote_to(&vote)),
            last_log_id: snapshot.meta.last_log_id.as_ref().map(log_id_to),
            last_membership: Some(stored_membership_to(&snapshot.meta.last_membership)),
            length: snapshot.snapshot.length(),
            sender: Some(self.network.sender.clone()),
        };
        let reading = read_pieces(snapshot.snapshot, header, pieces);
        let request = self.network.request(ReceiverStream::new(transport));
        let call = async move {
            let (reply, read) = tokio::join!(client.install_snapshot(request), reading);
            read.map_err(|error| StreamingError::from(NetworkError::new(&error)))?;
            let reply = reply.map_err(|status| StreamingError::from(failed(&status)))?.into_inner();
            let vote = vote_from(reply.vote.as_ref()).map_err(|error| NetworkError::new(&error))?;
            Ok(SnapshotResponse::new(vote))
        };
        let cancel: Pin<Box<dyn Future<Output = ReplicationClosed> + Send>> = Box::pin(cancel);
        tokio::select! {
            result = tokio::time::timeout(SNAPSHOT_TIMEOUT, call) => {
                result.unwrap_or_else(|_| Err(NetworkError::from_string("the snapshot did not get through in time").into()))
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

/// Reads a snapshot file and sends it in pieces. A closed receiver is not an error here, because the gRPC call reports
/// the cause.
async fn read_pieces(
    snapshot: SnapshotFile,
    header: v1::RaftSnapshotHeader,
    pieces: mpsc::Sender<v1::RaftSnapshotPiece>,
) -> std::io::Result<()> {
    use v1::raft_snapshot_piece::Piece;
    let piece = |piece| v1::RaftSnapshotPiece { piece: Some(piece) };
    if pieces.send(piece(Piece::Header(header))).await.is_err() {
        return Ok(());
    }
    let mut at = 0;
    loop {
        let data = snapshot.piece(at, SNAPSHOT_PIECE_BYTES).await?;
        at += data.len() as u64;
        if data.is_empty() || pieces.send(piece(Piece::Data(data))).await.is_err() {
            return Ok(());
        }
    }
}

impl NetTransferLeader<TypeConfig> for Connection {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        use v1::raft_transfer_leader_reply::Refused;
        let mut client = self.client()?;
        let request = v1::RaftTransferLeaderRequest {
            group_id: GROUP_ID,
            from_leader: Some(vote_to(req.from_leader())),
            to_node_id: *req.to_node_id(),
            last_log_id: req.last_log_id().map(log_id_to),
            sender: Some(self.network.sender.clone()),
        };
        let request = self.network.request(request);
        let call = async move { client.transfer_leader(request).await };
        let reply = self.unary(RPCTypes::TransferLeader, call).await?;
        let malformed = |error| RPCError::Network(NetworkError::new::<causeway_rpc::MalformedMessage>(&error));
        Ok(match reply.refused {
            None => Ok(()),
            Some(Refused::VoteChanged(changed)) => Err(TransferLeaderError::VoteChanged {
                expected: vote_from(changed.expected.as_ref()).map_err(malformed)?,
                actual: vote_from(changed.actual.as_ref()).map_err(malformed)?,
            }),
            Some(Refused::LogNotFlushed(ids)) => Err(TransferLeaderError::LogNotFlushed {
                expected: ids.expected.as_ref().map(log_id_from),
                actual: ids.actual.as_ref().map(log_id_from),
            }),
        })
    }
}
