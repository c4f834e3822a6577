//! Queries the seeds when a node starts, before it serves anything. The node refuses to start only if the answers prove that the
//! fault is its own.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::{FindPredecessorRequest, Predecessor};
use futures::StreamExt;
use tokio::time::Instant;

use super::encounter::{Action, Presented};
use super::join::{INTRODUCTIONS_MAX, Met, introduce, remember, wrong_mesh_key};
use super::{CALL_TIMEOUT, Fleet, Incarnation, Own, clocks, peer_client, within};
use crate::base::config::WallClock;
use crate::base::peers::{PeerChannel, PeerChannels};
use crate::base::reports::DialError;
use crate::fleet::directory::Directory;
use crate::fleet::error::StartError;
use crate::presence::clock::PeerClocks;
use crate::watch::WATCH_SILENCE_MAX;

/// How long the seeds have to answer. A seed that is itself starting accepts connections, but does not answer yet.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between queries about a previous process of this node, which may have just died.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long peers may still forward the reports of this node's previous process after it has died.
const FORWARDING_TIME: Duration = Duration::from_secs(1);

/// A node that is starting.
pub(crate) struct Starting<'a> {
    pub(crate) seeds: &'a BTreeSet<String>,
    pub(crate) own: &'a Own,
    /// Whether the node has never run Raft.
    pub(crate) is_new: bool,
    pub(crate) clock: &'a WallClock,
    pub(crate) peers: &'a PeerChannels,
    pub(crate) directory: &'a Directory,
}

/// The combined answers of the seeds.
#[derive(Default)]
pub(crate) struct Answers {
    /// The newest process of this node that any seed has seen.
    pub(crate) highest: Option<Incarnation>,
    clock_offsets_us: Vec<(NodeId, i64)>,
    refusals: Vec<DialError>,
    all_answered: bool,
}

impl Answers {
    fn note_process(&mut self, seen: Option<Incarnation>) {
        self.highest = self.highest.into_iter().chain(seen).max_by_key(|seen| (seen.epoch, seen.boot_id));
    }

    /// Adds the epochs and clocks of further nodes.
    pub(crate) fn extend(&mut self, more: Self) {
        self.note_process(more.highest);
        self.clock_offsets_us.extend(more.clock_offsets_us);
    }

    /// Whether at least one seed has reported this node's last known epoch, and the clocks of all seeds that answered agree with
    /// this node's.
    pub(crate) fn are_conclusive(&self) -> bool {
        self.highest.is_some() && self.clock_offsets_us.iter().all(|(_, offset)| offset.unsigned_abs() <= clocks::OFFSET_MAX_US)
    }

    pub(crate) fn peer_clocks(&self) -> PeerClocks {
        let mut clocks = PeerClocks::default();
        self.clock_offsets_us.iter().for_each(|(peer, offset)| clocks.set_offset(*peer, *offset));
        clocks
    }

    /// Whether no seed answered, and at least one seed whose own certificate is trusted here rejected this node's mesh key.
    pub(crate) fn refuse_our_key(&self) -> bool {
        self.clock_offsets_us.is_empty() && self.refusals.contains(&DialError::MeshKey(None))
    }

    /// Whether a member of `fleet` has refused this node as evicted. If so, the eviction is recorded in the data directory.
    pub(crate) fn show_eviction(&self, fleet: &Fleet) -> bool {
        let is_final = |seed| fleet.encounter(seed, Presented::Eviction) == Action::Exit;
        self.refusals.iter().any(|refusal| matches!(refusal, DialError::EvictedBy(seed) if is_final(*seed)))
    }

    /// Whether every seed refused this node. A silent seed does not count, since it may be a node of this fleet that is
    /// starting too.
    const fn is_refused_by_all(&self) -> bool {
        self.all_answered && self.clock_offsets_us.is_empty()
    }
}

impl Starting<'_> {
    /// Introduces this node to the seeds.
    ///
    /// # Errors
    /// [`StartError::AlreadyRunning`].
    pub(crate) async fn ask_seeds(&self) -> Result<Answers, StartError> {
        let seeds: Vec<(String, PeerChannel)> =
            self.seeds.iter().map(|seed| (seed.clone(), self.peers.seed_channel(seed))).collect();
        // Check before the introductions, which would make peers drop the previous process in favour of this one.
        if self.own.epoch.0 > 1 && is_predecessor_alive(seeds.iter().map(|(_, channel)| channel.clone()).collect()).await {
            return Err(StartError::AlreadyRunning);
        }
        let asked = futures::stream::iter(seeds).map(async |(seed, channel)| {
            match introduce(channel, self.own.introduction(self.clock, String::new()), self.clock).await {
                Ok(met) => Ok(met),
                Err(status) => Err(self.peers.diagnose(&seed, None, &status).await),
            }
        });
        let (mut asked, mut answers) = (asked.buffer_unordered(INTRODUCTIONS_MAX), Answers::default());
        let gather = async {
            while let Some(met) = asked.next().await {
                let Ok(Met { answer, clock_offset_us }) = met.map_err(|error| answers.refusals.push(error)) else { continue };
                let peer = answer.node.as_ref().and_then(|node| node.record.as_ref()).map_or(0, |record| record.node_id);
                answers.clock_offsets_us.push((NodeId(peer), clock_offset_us));
                let seen = answer.caller_seen.as_ref().and_then(|seen| Incarnation::from_message(seen.epoch, &seen.boot_id).ok());
                answers.note_process(seen);
                remember(self.directory, &answer);
            }
        };
        let all_answered = tokio::time::timeout(ANSWER_TIMEOUT, gather).await.is_ok();
        Ok(Answers { all_answered, ..answers })
    }

    /// Decides whether the node may start.
    ///
    /// # Errors
    /// [`StartError::WrongMeshKey`].
    pub(crate) fn judge(&self, answers: &Answers) -> Result<(), StartError> {
        match answers.refusals.iter().find_map(|refusal| wrong_mesh_key(self.peers, refusal)) {
            // Only a new node refuses to start. A member cannot distinguish its fleet from an evicted node that kept an old key,
            // so it reports the mismatch later, once it knows which node has the key.
            Some(error) if answers.is_refused_by_all() && self.is_new => return Err(error),
            Some(_) => tracing::warn!("ignoring a seed that has another mesh key"),
            None => {}
        }
        Ok(())
    }
}

/// Whether another process with this node's identity can be dialled and still sends reports, according to the first seed that knows of one.
async fn is_predecessor_alive(seeds: Vec<PeerChannel>) -> bool {
    let mut answers = futures::stream::iter(seeds)
        .map(find_predecessor)
        .buffer_unordered(INTRODUCTIONS_MAX)
        .filter_map(|answer| std::future::ready(answer.filter(|(_, predecessor)| is_reporting(predecessor))))
        .boxed();
    let Ok(Some((seed, first))) = tokio::time::timeout(ANSWER_TIMEOUT, answers.next()).await else {
        return false;
    };
    // Peers take a moment to notice that a process has died, and its last reports may still be in transit. So it counts as alive
    // only if new reports keep arriving.
    let keeps_reporting = async {
        let (mut last, mut reports, began) = (first, 0, Instant::now());
        while is_reporting(&last) {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some((_, next)) = find_predecessor(seed.clone()).await else { break };
            reports += u32::from(next.sequence > last.sequence);
            if next.reachable && next.sequence > last.sequence && reports >= 2 && began.elapsed() > FORWARDING_TIME {
                return true;
            }
            last = next;
        }
        false
    };
    tokio::time::timeout(WATCH_SILENCE_MAX, keeps_reporting).await.unwrap_or(false)
}

const fn is_reporting(predecessor: &Predecessor) -> bool {
    predecessor.reachable && predecessor.sequence > 0
}

async fn find_predecessor(seed: PeerChannel) -> Option<(PeerChannel, Predecessor)> {
    let answer = within(CALL_TIMEOUT, peer_client(seed.clone()).find_predecessor(FindPredecessorRequest {})).await;
    answer.ok().map(|answer| (seed, answer))
}
