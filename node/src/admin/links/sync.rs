//! Synchronises the nodes' copies of the records about each `causeway link`.

use std::sync::Arc;

use causeway_control::PeerChannel;
use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::LinkRecords;
use causeway_rpc::wire::peer::link_sync_client::LinkSyncClient;
use causeway_rpc::wire::peer::link_sync_server::{LinkSync, LinkSyncServer};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::records::Records;
use crate::admin::fanout::{BULK, OtherNodes};
use crate::admin::replication;

const MESSAGE_LEN_MAX: usize = 64 << 20;

pub(crate) struct Replica {
    records: watch::Sender<Records>,
    others: OtherNodes,
}

impl Replica {
    pub(super) fn new(records: watch::Sender<Records>, others: OtherNodes) -> Self {
        Self { records, others }
    }

    pub(super) fn server(self: Arc<Self>) -> LinkSyncServer<Self> {
        LinkSyncServer::from_arc(self).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    pub(super) async fn run(self: Arc<Self>) {
        let exchange = |peer, channel| self.exchange_with(peer, channel);
        replication::run(&self.others, self.records.subscribe(), |records| records.requests, exchange).await;
    }

    async fn exchange_with(&self, peer: NodeId, channel: PeerChannel) -> Result<(), Status> {
        let outline = self.records.borrow().outline();
        let theirs = self.call(channel, outline).await?;
        let update = self.records.borrow().update_for(&theirs);
        if update.records.iter().any(|record| record.report.is_some()) {
            let channel = self.others.peers.channel(peer, BULK.0).map_err(|error| Status::unavailable(error.to_string()))?;
            self.call(channel, update).await?;
        }
        Ok(())
    }

    async fn call(&self, channel: PeerChannel, ours: LinkRecords) -> Result<LinkRecords, Status> {
        let theirs = LinkSyncClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX).exchange(ours).await?.into_inner();
        self.records.send_modify(|records| records.merge(&theirs));
        Ok(theirs)
    }
}

impl LinkSync for Replica {
    async fn exchange(&self, request: Request<LinkRecords>) -> Result<Response<LinkRecords>, Status> {
        self.others.member_behind(&request)?;
        self.records.send_modify(|records| records.merge(request.get_ref()));
        Ok(Response::new(self.records.borrow().update_for(request.get_ref())))
    }
}
