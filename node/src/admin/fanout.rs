//! Sends a request to all other nodes concurrently, for calls that one node answers for the whole fleet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_control::presence::PresenceView;
use causeway_control::{ChannelUse, Handles, NodeEntry, NodeSet, PeerChannel, PeerChannels, PeerIdentity};
use causeway_proto::id::NodeId;
use causeway_rpc::convert;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

/// Which connection a call to another node uses, and how long a node may take.
pub(crate) type Pace = (ChannelUse, Duration);

pub(crate) const LOOKUP: Pace = (ChannelUse::Fleet, Duration::from_secs(2));

/// The connection and time limit for large transfers. They use the Raft snapshot connection, where they delay no heartbeat.
pub(crate) const BULK: Pace = (ChannelUse::RaftSnapshot, Duration::from_secs(20));

#[derive(Clone, Debug)]
pub(crate) struct OtherNodes {
    nodes: watch::Receiver<Arc<NodeSet>>,
    view: Arc<PresenceView>,
    pub(crate) peers: PeerChannels,
}

impl OtherNodes {
    pub(crate) fn new(control: &Handles) -> Self {
        Self { nodes: control.nodes.clone(), view: Arc::clone(&control.view), peers: control.peers.clone() }
    }

    /// All known nodes, this one included.
    pub(crate) fn all(&self) -> Arc<NodeSet> {
        Arc::clone(&self.nodes.borrow())
    }

    /// Whether this node has a working connection to `node`.
    pub(crate) fn is_up(&self, node: &NodeEntry) -> bool {
        self.view.hears(node.id())
    }

    /// Returns the node that sent `request` to the mesh port, or fails if it is not a member. Holding the mesh key does not make
    /// a node a member.
    pub(crate) fn member_behind<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = request.extensions().get::<PeerIdentity>().map(|peer| peer.node_id);
        let member = caller.filter(|id| self.all().get(*id).is_some_and(|node| node.admitted));
        member.ok_or_else(|| Status::permission_denied("the calling node is not a member of its fleet"))
    }

    /// Groups these DERP keys by the nodes that claim them.
    pub(crate) fn by_holder(&self, keys: &[Bytes]) -> BTreeMap<NodeId, Vec<Bytes>> {
        let mut held: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
        for bytes in keys {
            for claim in convert::node_public("keys", bytes).map(|key| self.view.claims(&key.into())).unwrap_or_default() {
                held.entry(claim.node).or_default().push(bytes.clone());
            }
        }
        held
    }

    /// Each other node's answer, or why there is none. A node that is known to be down is not waited for.
    pub(crate) async fn ask<T, F>(
        &self,
        pace: Pace,
        ask: impl Fn(NodeId, PeerChannel) -> F,
    ) -> Vec<(NodeEntry, Result<T, String>)>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let nodes = self.all().others().cloned().collect();
        self.ask_each(nodes, pace, ask).await
    }

    /// As [`Self::ask`], without the nodes that have not joined the fleet.
    pub(crate) async fn ask_members<T, F>(
        &self,
        pace: Pace,
        ask: impl Fn(NodeId, PeerChannel) -> F,
    ) -> Vec<(NodeEntry, Result<T, String>)>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let members = self.all().others().filter(|node| node.admitted).cloned().collect();
        self.ask_each(members, pace, ask).await
    }

    async fn ask_each<T, F>(
        &self,
        nodes: Vec<NodeEntry>,
        pace: Pace,
        ask: impl Fn(NodeId, PeerChannel) -> F,
    ) -> Vec<(NodeEntry, Result<T, String>)>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let ((channel, deadline), mut calls) = (pace, Vec::new());
        for node in nodes {
            let open = self.is_up(&node).then(|| self.peers.channel(node.id(), channel).ok()).flatten();
            let call = open.map(|channel| ask(node.id(), channel));
            let call = async move { call.ok_or_else(|| Status::unavailable("unreachable"))?.await };
            calls.push(async move { (node, answer_within(deadline, call).await) });
        }
        join_all(calls).await
    }
}

/// A node's answer, or why there is none.
pub(crate) async fn answer_within<T>(deadline: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, String> {
    match timeout(deadline, call).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(status)) if status.code() == Code::Unimplemented => Err("it runs an older release".to_owned()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no response within {} s", deadline.as_secs())),
    }
}
