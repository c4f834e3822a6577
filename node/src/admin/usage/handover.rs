//! Copies each node's ledger (its usage records) to other nodes, so that usage and budgets outlast the node that counted them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::{NodeEntry, Status as ControlStatus};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::networks::networks_client::NetworksClient;
use causeway_rpc::wire::networks::{Holdings, Ledger, LedgerChunk, ListLedgersRequest, Report};
use futures::FutureExt;
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::Usage;
use super::holdings::Standing;
use super::ledgers::Catalogue;
use super::store::Store;
use crate::admin::fanout::{BULK, LOOKUP, OtherNodes};
use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};
use crate::base::lifecycle::tasks::spawn_blocking;

/// How many other nodes get each ledger.
const COPIES: usize = 2;

/// The longest time between two rounds of copying, which bounds the usage that is lost with a node.
const ROUND_PERIOD: Duration = Duration::from_secs(300);

/// How often the node checks whether a round is due earlier.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Limits the rate of rounds on request: one starts no sooner than this many times the previous round's duration after that round
/// began.
const PAUSE_FACTOR: u32 = 10;

/// The timeout for copying one ledger, which is enough for the largest.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(300);

/// How long a handover may delay a drain, and a shutdown.
const DRAIN_DEADLINE: Duration = Duration::from_secs(60);
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(1);

/// Copies ledgers between this node and the others. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Handover {
    usage: Arc<Usage>,
    fleet: OtherNodes,
    /// Held during a round.
    turn: Arc<Mutex<()>>,
}

impl Handover {
    pub(crate) fn new(usage: Arc<Usage>, fleet: OtherNodes) -> Self {
        Self { usage, fleet, turn: Arc::default() }
    }

    /// Runs a round periodically, when a node comes or goes, and on request. Never returns.
    pub(crate) async fn run(self, status: ControlStatus) {
        let (mut seen, mut retry_pause) = (Vec::new(), CHECK_PERIOD);
        let (mut earliest, mut latest) = (Instant::now(), Instant::now());
        loop {
            let nodes: Vec<_> = self.fleet.all().iter().map(|node| (node.id(), node.admitted, self.fleet.is_up(node))).collect();
            let start = Instant::now();
            if (start >= earliest && self.usage.copy_wanted.notified().now_or_never().is_some())
                || start >= latest
                || nodes != seen
            {
                if std::mem::replace(&mut seen, nodes) != seen {
                    retry_pause = CHECK_PERIOD;
                }
                let pause = if self.round().await { ROUND_PERIOD } else { retry_pause };
                retry_pause = if pause == retry_pause { (pause * 2).min(ROUND_PERIOD) } else { CHECK_PERIOD };
                (earliest, latest) = (start + start.elapsed() * PAUSE_FACTOR, Instant::now() + pause);
            }
            status.tick(CHECK_PERIOD).await;
        }
    }

    /// Records that the next node in this region replaces this one, whatever its name.
    pub(crate) fn expect_successor(&self) {
        self.usage.standing.lock().vacated_us = wall_clock_us();
        self.usage.copy_soon();
    }

    /// Hands over the final figures of a node that has no more clients.
    pub(crate) async fn after_drain(&self) {
        self.close(DRAIN_DEADLINE).await;
    }

    /// Hands over the final figures before the process exits, within the shorter deadline of a shutdown.
    pub(crate) async fn before_exit(&self) {
        self.close(SHUTDOWN_DEADLINE).await;
    }

    async fn close(&self, deadline: Duration) {
        self.usage.standing.lock().closed = true;
        if timeout(deadline, self.round()).await != Ok(true) {
            self.usage.copy_soon();
        }
    }

    /// Records that the node accepts clients again.
    pub(crate) fn reopen(&self) {
        *self.usage.standing.lock() = Standing::default();
        self.usage.copy_soon();
    }

    /// Lists the ledgers that other nodes hold, and sends them the copies that they should have. Returns false if the
    /// round should be repeated soon.
    async fn round(&self) -> bool {
        let (_turn, nodes) = (self.turn.lock().await, self.fleet.all());
        *self.usage.members.lock() = nodes.iter().map(|node| node.id().0).collect();
        let list = |_, channel| async {
            let listed = NetworksClient::new(channel).list_ledgers(ListLedgersRequest {}).await?;
            Ok(Report::receive(listed.into_inner()).await?.holdings.pop())
        };
        let (mut others, mut is_complete) = (Vec::new(), true);
        for (node, answer) in self.fleet.ask(LOOKUP, list).await {
            let held = answer.ok().flatten().filter(|held| held.own.is_some());
            is_complete &= held.is_some() || !self.fleet.is_up(&node);
            others.extend(held.map(|held| Holdings { node_id: node.id().0, ..held }));
        }
        let is_running = |node: &&NodeEntry| node.admitted && (node.id() == nodes.own() || self.fleet.is_up(node));
        let running = nodes.iter().filter(is_running).map(|node| (node.id().0, node.record.name.clone())).collect();
        let (usage, mut all) = (Arc::clone(&self.usage), others.clone());
        let flush = move || {
            usage.store()?;
            all.push(usage.holdings());
            usage.learn(&all, running);
            usage.flush(wall_clock())
        };
        let Ok(Ok(store)) = spawn_blocking(flush).await else { return false };
        // Usage reports do not query nodes outside the fleet, so copy ledgers only between admitted nodes.
        let is_admitted = |id| nodes.get(id).is_some_and(|node| node.admitted);
        others.retain(|held| is_admitted(NodeId(held.node_id)) && is_admitted(nodes.own()));

        let (Holdings { own, copies, .. }, catalogue) = (self.usage.holdings(), Catalogue::new(&others));
        let orphans = copies.into_values().filter(|ledger| ledger.version > 0 && !catalogue.is_live(ledger.id));
        let orphans = orphans.map(|ledger| (Arc::new(store.copy(ledger.id)), ledger));
        let ledgers: Vec<_> = own.map(|own| (Arc::clone(&store), own)).into_iter().chain(orphans).collect();
        let mut failed = BTreeSet::new();
        for (store, ledger) in &ledgers {
            let mut missing = COPIES;
            for keeper in keepers(ledger, &others) {
                if missing == 0 || failed.contains(&keeper.node_id) {
                    continue;
                }
                match self.send(store, ledger, keeper).await {
                    Ok(()) => missing -= 1,
                    Err(error) => {
                        tracing::info!(to = %NodeId(keeper.node_id), %error, "failed to copy usage records to another node");
                        failed.insert(keeper.node_id);
                    }
                }
            }
        }
        is_complete && failed.is_empty()
    }

    /// Brings the copy at `keeper` up to date.
    async fn send(&self, store: &Arc<Store>, ledger: &Ledger, keeper: &Holdings) -> anyhow::Result<()> {
        let (version, written_us) = keeper.copies.get(&ledger.id).map_or((0, 0), |held| (held.version, held.written_us));
        if version >= ledger.version {
            return Ok(());
        }
        // After the clock was set back, timestamps do not show what has changed.
        let since_us = if written_us > ledger.written_us { 0 } else { written_us };
        let mut node = NetworksClient::new(self.fleet.peers.channel(NodeId(keeper.node_id), BULK.0)?);
        let ((chunks, stream), store, ledger) = (mpsc::channel(1), Arc::clone(store), ledger.clone());
        let export = spawn_blocking(move || {
            let send = |chunk| chunks.blocking_send(chunk).is_ok();
            match store.export(ledger.id, since_us, send) {
                Ok(last) => _ = last.map(|last| send(LedgerChunk { complete: Some(ledger), ..last })),
                Err(error) => tracing::warn!(%error, "failed to read usage records, so other nodes get no copy"),
            }
        });
        timeout(TRANSFER_DEADLINE, node.put_ledger(ReceiverStream::new(stream))).await??;
        Ok(export.await?)
    }
}

/// The candidates for holding a copy of `ledger`, best first. Nodes of other regions come first, and rendezvous hashing breaks
/// ties.
fn keepers<'a>(ledger: &Ledger, others: &'a [Holdings]) -> Vec<&'a Holdings> {
    let mut keepers = Vec::from_iter(others);
    keepers.sort_by_cached_key(|keeper| {
        let hash = Sha256::new().chain_update(ledger.id.to_be_bytes()).chain_update(keeper.node_id.to_be_bytes()).finalize();
        (keeper.own.as_ref().map(|own| own.region_id == ledger.region_id), hash)
    });
    keepers
}
