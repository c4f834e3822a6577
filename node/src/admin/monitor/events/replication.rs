//! Synchronises the nodes' copies of the event log.

use causeway_control::PeerChannel;
use causeway_rpc::wire::monitor::EventPage;
use causeway_rpc::wire::monitor::event_sync_client::EventSyncClient;
use tonic::Status;

use super::{EventLog, PAGE_LEN_MAX};
use crate::admin::fanout::OtherNodes;
use crate::admin::replication;

pub(in crate::admin::monitor) async fn replicate(others: &OtherNodes, log: &EventLog) {
    replication::run(others, log.events.subscribe(), |events| events.own_sequence, |_, channel| exchange(channel, log)).await;
}

async fn exchange(channel: PeerChannel, log: &EventLog) -> Result<(), Status> {
    let mut client = EventSyncClient::new(channel).max_decoding_message_size(PAGE_LEN_MAX);
    let cursor = Some(log.events.borrow().cursor.clone());
    let theirs = client.exchange(EventPage { events: Vec::new(), cursor }).await?.into_inner();
    log.merge(theirs.events);
    let ours = log.after(&theirs.cursor.unwrap_or_default());
    if !ours.events.is_empty() {
        log.merge(client.exchange(ours).await?.into_inner().events);
    }
    Ok(())
}
