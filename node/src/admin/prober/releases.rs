//! Which nodes recognise a prober's login. An older release would refuse it, or take it for a client's.

use std::collections::HashMap;
use std::time::Duration;

use causeway_control::{ChannelUse, PeerChannels};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::monitor::GetHealthRequest;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use futures::future::join_all;
use tokio::time::timeout;

use super::targets::Process;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Releases {
    own: NodeId,
    peers: PeerChannels,
    known: HashMap<Process, bool>,
}

impl Releases {
    pub(super) fn new(own: NodeId, peers: PeerChannels) -> Self {
        Self { own, peers, known: HashMap::new() }
    }

    /// Asks those of `processes` that have not answered before, and forgets all others.
    pub(super) async fn update(&mut self, processes: Vec<Process>) {
        self.known.retain(|process, _| processes.contains(process));
        let new = processes.into_iter().filter(|process| process.node != self.own && !self.known.contains_key(process));
        let answers = join_all(new.map(|process| ask(&self.peers, process))).await;
        self.known.extend(answers.into_iter().flatten());
    }

    pub(super) fn recognises_probers(&self, process: &Process) -> bool {
        process.node == self.own || self.known.get(process) == Some(&true)
    }
}

/// The prober came in the same release as the Monitor service. `None` if the node does not answer.
async fn ask(peers: &PeerChannels, process: Process) -> Option<(Process, bool)> {
    let mut monitor = MonitorClient::new(peers.channel(process.node, ChannelUse::Fleet).ok()?);
    match timeout(ANSWER_TIMEOUT, monitor.get_health(GetHealthRequest {})).await.ok()? {
        Ok(_) => Some((process, true)),
        Err(status) => (status.code() == tonic::Code::Unimplemented).then_some((process, false)),
    }
}
