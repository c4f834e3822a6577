//! Replicates this node's owner log (its presence claims) through Raft. It proposes batches of up to 64 KB, one at a time, and
//! resumes from the position that the presence table has reached.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use rand::Rng;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{Fleet, Incarnation, PROPOSE_TIMEOUT, within};
use crate::base::config::Tracing;
use crate::base::peers::transfer_time;
use crate::presence::Command as PresenceCommand;
use crate::raft::NotDone;
use crate::raft::state_machine::FleetView;
use crate::raft::types::{Command, Reply};

/// How long operations are collected before a batch is sent.
const BATCH_WAIT: Duration = Duration::from_millis(10);
/// Minimum time between two batches that are not full. Each batch costs every node a disk sync, and the delay is harmless because
/// routing does not wait for Raft.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of the packed operations in one command. A reset may be larger.
pub(super) const BATCH_BYTES_MAX: usize = 64 << 10;
/// The range of the random delay, in ms, before a retry when no leader accepts a batch. Operations keep accumulating meanwhile.
const RETRY_MS: std::ops::Range<u64> = 100..500;
/// Delay after a refusal that only an operator can resolve.
const REFUSED_WAIT: Duration = Duration::from_secs(5);

/// What the proposer sends next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// The operations from this sequence number on.
    From(u64),
    /// A snapshot of all claims, at this sequence number or later.
    Reset(u64),
}

/// Proposes the owner log until `cancel` fires or a higher epoch of this node shows up.
pub(crate) async fn propose_own_log(fleet: Arc<Fleet>, spans: Tracing, cancel: CancellationToken) {
    cancel.run_until_cancelled(run(&fleet, spans)).await;
}

async fn run(fleet: &Fleet, spans: Tracing) {
    let mut news = fleet.owner_log.subscribe();
    let mut changes = fleet.consensus.machine().subscribe();
    let mut next = Next::From(1);
    // The first command may be empty: it announces the epoch, which invalidates the claims of the previous process.
    let mut announced = false;
    let mut batch_due = None;
    let mut history = changes.borrow().history;
    loop {
        // A recovery may have discarded claims that were acknowledged.
        if std::mem::replace(&mut history, changes.borrow().history) != history && announced {
            next = Next::Reset(0);
        }
        let last_seq = *news.borrow_and_update();
        if announced && next == Next::From(last_seq + 1) {
            let state = Arc::clone(&changes.borrow_and_update());
            if was_dropped(fleet, &state) || state.history != history {
                next = Next::Reset(0);
                continue;
            }
            // Both futures are cancel safe: the loop reads the current values again.
            tokio::select! {
                news = news.changed() => {
                    if news.is_err() {
                        return;
                    }
                    tokio::time::sleep(BATCH_WAIT).await;
                }
                _ = changes.changed() => {}
            }
            continue;
        }
        if let Some(due) = batch_due.take() {
            tokio::time::sleep_until(due).await;
            continue;
        }
        let (command, after) = next_command(fleet, next);
        if announced && after > last_seq {
            batch_due = Some(Instant::now() + BATCH_INTERVAL);
        }
        let (from, answer) = offer(fleet, command, spans).await;
        match answer {
            Ok(Reply::Applied { seq }) => {
                announced = true;
                next = Next::From((seq + 1).max(after));
            }
            Ok(Reply::Gap { expected_seq }) => next = Next::From(expected_seq),
            Ok(Reply::NeedsReset { at_least_seq }) => next = Next::Reset(at_least_seq),
            Ok(Reply::Superseded { epoch, boot_id }) => {
                fleet.incarnations.stop_if_superseded(from, Some(&Incarnation { epoch, boot_id }.to_message()), false);
                tokio::time::sleep(REFUSED_WAIT).await;
            }
            Ok(Reply::Refused(reason)) => {
                tracing::warn!(reason, "the fleet refuses this node's claims");
                tokio::time::sleep(REFUSED_WAIT).await;
            }
            Ok(Reply::Nothing) | Err(_) => {
                let wait = rand::rng().random_range(RETRY_MS);
                tokio::time::sleep(Duration::from_millis(wait)).await;
            }
        }
    }
}

/// Whether the table dropped this node's claims after a long outage and has since lifted the fence. The claims must
/// then be sent again.
fn was_dropped(fleet: &Fleet, view: &FleetView) -> bool {
    view.owners.get(&fleet.own.id()).is_some_and(|own| own.epoch == fleet.own.epoch && own.dropped && !own.fenced)
}

/// The next command, and the first sequence number that it does not cover.
pub(super) fn next_command(fleet: &Fleet, next: Next) -> (PresenceCommand, u64) {
    let log = fleet.owner_log.identity();
    if let Next::From(seq) = next
        && let Ok(batch) = fleet.owner_log.ops_from(seq, BATCH_BYTES_MAX)
    {
        let after = batch.next_seq();
        let (node, epoch, boot_id) = (log.node, log.epoch, log.boot_id);
        return (PresenceCommand::Apply { node, epoch, boot_id, first_seq: batch.first_seq, ops: batch.ops }, after);
    }
    let snapshot = fleet.owner_log.snapshot();
    let (node, epoch, boot_id) = (log.node, log.epoch, log.boot_id);
    (PresenceCommand::Reset { node, epoch, boot_id, seq: snapshot.seq, ops: snapshot.claims() }, snapshot.seq + 1)
}

/// Proposes a command locally, or forwards it to the leader. Returns the node that answered, and its answer.
async fn offer(fleet: &Fleet, command: PresenceCommand, spans: Tracing) -> (NodeId, Result<Reply, NotDone>) {
    let own = fleet.own.id();
    let admitted = fleet.consensus.machine().read(|state| state.fleet.nodes.contains_key(&own));
    if !admitted {
        return (own, Err(NotDone::Forward(None)));
    }
    let proposal = async {
        match fleet.consensus.propose(Command::presence(&command)).await {
            Err(NotDone::Forward(Some(leader))) if leader != own => (leader, offer_to(fleet, leader, &command).await),
            done => (own, done),
        }
    };
    let span = (spans.proposal)();
    let (from, answer) = proposal.instrument(span.clone()).await;
    match &answer {
        Ok(Reply::Refused(reason)) => span.record("otel.status_description", reason),
        Err(error) => span.record("otel.status_description", tracing::field::display(error)),
        Ok(_) => &span,
    };
    (from, answer)
}

async fn offer_to(fleet: &Fleet, leader: NodeId, command: &PresenceCommand) -> Result<Reply, NotDone> {
    use v1::propose_response::Outcome;
    let request = v1::ProposeRequest { command: command.encode() };
    let limit = PROPOSE_TIMEOUT + transfer_time(request.command.len());
    let answer = match fleet.client(leader) {
        Ok(mut client) => within(limit, client.propose(request)).await,
        Err(status) => Err(status),
    };
    let response = answer.map_err(|status| {
        tracing::debug!(%leader, reason = status.message(), "the leader did not take a proposal");
        NotDone::TimedOut
    })?;
    Ok(match response.outcome {
        Some(Outcome::Applied(applied)) => Reply::Applied { seq: applied.applied_seq },
        Some(Outcome::ExpectedSeq(expected_seq)) => Reply::Gap { expected_seq },
        Some(Outcome::ResetSeq(at_least_seq)) => Reply::NeedsReset { at_least_seq },
        Some(Outcome::Superseded(seen)) => {
            let process = Incarnation::from_message(seen.epoch, &seen.boot_id).map_err(|_| NotDone::TimedOut)?;
            Reply::Superseded { epoch: process.epoch, boot_id: process.boot_id }
        }
        Some(Outcome::Refused(reason)) => Reply::Refused(reason),
        Some(Outcome::Leader(leader)) => return Err(NotDone::Forward((leader != 0).then_some(NodeId(leader)))),
        None => return Err(NotDone::TimedOut),
    })
}
