//! Shares admission state between nodes: each node fetches the others' approvals of clients, and raises a finding if its own
//! admission rules differ from theirs.
//!
//! Health reports carry a sequence number, so a node is asked only when it has changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_control::PeerChannel;
use causeway_proto::id::NodeId;
use causeway_rpc::policy::MESSAGE_LEN_MAX;
use causeway_rpc::wire::policy::policy_sync_client::PolicySyncClient;
use causeway_rpc::wire::policy::policy_sync_server::{PolicySync, PolicySyncServer};
use causeway_rpc::wire::policy::{
    AdmissionState, AnswerCursor, AwaitRevisionRequest, AwaitRevisionResponse, Content, Effect, PullAdmissionRequest, RuleSummary,
};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{Enforcer, TICK};
use crate::admin::fanout::{BULK, answer_within};
use crate::base::lifecycle::tasks::spawn_blocking;

/// A difference is reported once it has lasted this long, which is more than a change takes to spread.
const SETTLE_TIME: Duration = Duration::from_secs(8);
const STATE_LEN_MAX: usize = 128 << 20;
/// The most pages that one pull fetches, which is enough for 32 full admission sources.
const PAGES_MAX: usize = 1_024;
/// The most nodes that are queried concurrently.
const PULLS_MAX: usize = 16;

pub(crate) fn sync_client(channel: PeerChannel) -> PolicySyncClient<PeerChannel> {
    PolicySyncClient::new(channel).max_decoding_message_size(STATE_LEN_MAX)
}

impl Enforcer {
    fn summary(&self) -> RuleSummary {
        let enforced = self.enforced();
        let networks = if enforced.sets_admission { Vec::new() } else { self.admission.digests() };
        RuleSummary { revision: enforced.revision.number, revision_id: enforced.revision.id, networks }
    }

    /// Imports the approvals that `node` has added since `after`. Returns its sequence number and rules.
    async fn pull(&self, node: NodeId, after: u64) -> Option<(u64, RuleSummary)> {
        let mut client = sync_client(self.others.peers.channel(node, BULK.0).ok()?);
        // A change behind the cursor has a sequence number above the first page's, so the next pull fetches it.
        let AdmissionState { sequence, rules, mut next_page, .. } =
            self.pull_page(&mut client, after, AnswerCursor::default()).await?;
        for _ in 0..PAGES_MAX {
            let Some(page) = next_page else { break };
            next_page = self.pull_page(&mut client, 0, page).await?.next_page;
        }
        Some((sequence, rules?))
    }

    /// Imports the answers of one reply, and returns the rest of it.
    async fn pull_page(
        &self,
        client: &mut PolicySyncClient<PeerChannel>,
        after: u64,
        page: AnswerCursor,
    ) -> Option<AdmissionState> {
        let started = Instant::now();
        let request = PullAdmissionRequest { after, page: Some(page) };
        let mut state = answer_within(BULK.1, client.pull_admission(request)).await.ok()?.into_inner();
        let answers = std::mem::take(&mut state.answers);
        let approvals = Arc::clone(&self.admission.approvals);
        spawn_blocking(move || approvals.import(&answers, Duration::ZERO..started.elapsed())).await.ok()?;
        Some(state)
    }
}

#[derive(Default)]
struct Peer {
    epoch: u64,
    sequence: u64,
    rules: Option<RuleSummary>,
    asked_at: Option<Instant>,
    is_being_asked: bool,
}

/// Fetches the peers' approvals and compares their rules, for as long as it is polled.
pub(super) async fn follow(enforcer: &Enforcer) {
    let (mut peers, mut pulls, mut agreed_at) = (BTreeMap::<NodeId, Peer>::new(), FuturesUnordered::new(), Instant::now());
    loop {
        let (published, nodes) =
            (enforcer.status.exchange_admission_sequences(enforcer.admission.approvals.sequence()), enforcer.others.all());
        peers.retain(|id, peer| nodes.get(*id).is_some() && published.get(id).is_none_or(|(epoch, _)| *epoch == peer.epoch));
        for (id, (epoch, _)) in &published {
            peers.entry(*id).or_default().epoch = *epoch;
        }
        let has_news = |id: &NodeId, peer: &Peer| published.get(id).is_some_and(|(_, sequence)| *sequence > peer.sequence);
        let is_idle = |peer: &Peer| !peer.is_being_asked && peer.asked_at.is_none_or(|at| at.elapsed() >= TICK / 2);
        let mut due: Vec<_> = peers.iter_mut().filter(|(id, peer)| is_idle(peer) && has_news(id, peer)).collect();
        due.sort_by_key(|(_, peer)| peer.asked_at);
        for (&id, peer) in due.into_iter().take(PULLS_MAX - pulls.len()) {
            (peer.asked_at, peer.is_being_asked) = (Some(Instant::now()), true);
            let (epoch, after) = (peer.epoch, peer.sequence);
            pulls.push(async move { (id, epoch, enforcer.pull(id, after).await) });
        }

        let others = published.keys().filter_map(|id| Some((&*nodes.get(*id)?.record.name, peers.get(id)?.rules.as_ref()?)));
        let found = difference((&enforcer.enforced().local.name, &enforcer.summary()), others.collect());
        if found.is_none() {
            agreed_at = Instant::now();
        }
        enforcer.faults.lock().difference = found.filter(|_| agreed_at.elapsed() >= SETTLE_TIME);

        tokio::select! {
            () = enforcer.status.tick(TICK) => {}
            Some((id, epoch, pulled)) = pulls.next() => {
                let Some(peer) = peers.get_mut(&id).filter(|peer| peer.epoch == epoch) else { continue };
                peer.is_being_asked = false;
                if let Some((sequence, rules)) = pulled {
                    (peer.sequence, peer.rules) = (sequence, Some(rules));
                }
            }
        }
    }
}

/// How the rules of the node `own` differ from those of the latest revision, or else from those of most nodes.
fn difference<'a>(own: (&'a str, &'a RuleSummary), mut all: Vec<(&'a str, &'a RuleSummary)>) -> Option<String> {
    all.push(own);
    let holders = |rules: &RuleSummary| all.iter().filter(|(_, other)| *other == rules).count();
    let (ours, (node, theirs)) =
        (own.1, *all.iter().max_by_key(|(name, rules)| (rules.revision, holders(rules), Reverse(*name)))?);
    if ours.revision_id != theirs.revision_id {
        return Some(format!(
            "it enforces revision {} of the policy, and node `{node}` revision {}",
            ours.revision, theirs.revision
        ));
    }
    let both = ours.networks.iter().chain(&theirs.networks);
    let unlike = both.filter(|network| !ours.networks.contains(network) || !theirs.networks.contains(network));
    let names = Vec::from_iter(unlike.map(|network| &*network.name).collect::<BTreeSet<_>>());
    let what =
        if names.is_empty() { "the order of its networks".to_owned() } else { format!("these networks: {}", names.join(", ")) };
    (ours != theirs).then(|| format!("its admission rules differ from those of node `{node}` in {what}"))
}

/// The `PolicySync` service of the mesh port.
pub(crate) struct PolicySyncService(pub(crate) Arc<Enforcer>);

impl PolicySyncService {
    pub(crate) fn server(self) -> PolicySyncServer<Self> {
        PolicySyncServer::new(self).max_decoding_message_size(MESSAGE_LEN_MAX)
    }
}

impl PolicySync for PolicySyncService {
    async fn preview(&self, request: Request<Content>) -> Result<Response<Effect>, Status> {
        self.0.others.member_behind(&request)?;
        Ok(Response::new(self.0.preview(request.into_inner()).await))
    }

    async fn await_revision(&self, request: Request<AwaitRevisionRequest>) -> Result<Response<AwaitRevisionResponse>, Status> {
        self.0.reach(request.get_ref().number).await;
        Ok(Response::new(AwaitRevisionResponse {}))
    }

    async fn pull_admission(&self, request: Request<PullAdmissionRequest>) -> Result<Response<AdmissionState>, Status> {
        self.0.others.member_behind(&request)?;
        let enforcer = Arc::clone(&self.0);
        let PullAdmissionRequest { after, page } = request.into_inner();
        let state = spawn_blocking(move || {
            let exported = enforcer.admission.approvals.export(after, page.as_ref());
            AdmissionState { rules: Some(enforcer.summary()), ..exported }
        });
        state.await.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use causeway_rpc::wire::policy::NetworkDigest;

    use super::*;

    #[test]
    fn the_minority_and_older_revisions_report_themselves() {
        let with =
            |name: &str| RuleSummary { networks: vec![NetworkDigest { name: name.into(), digest: 1 }], ..Default::default() };
        let (old, new, policy) = (with("old"), with("new"), RuleSummary { revision: 2, revision_id: 7, networks: Vec::new() });
        assert!(difference(("a", &new), vec![("b", &old), ("c", &old)]).unwrap().ends_with("`b` in these networks: new, old"));
        assert_eq!(difference(("c", &old), vec![("a", &new), ("b", &old)]), None);
        assert!(difference(("a", &new), vec![("b", &old)]).is_none() && difference(("b", &old), vec![("a", &new)]).is_some());
        assert!(difference(("a", &old), vec![("b", &old), ("c", &policy)]).unwrap().ends_with("`c` revision 2"));
    }
}
