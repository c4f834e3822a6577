//! Implements the `ListClients` RPC: lists the busiest clients of this node or of the fleet.
//!
//! Rates are measured on demand, so clients cost nothing while no operator looks at them.

use std::cmp::{Ordering, Reverse};
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use causeway_rpc::wire::monitor::{Client, ClientPage, ListClientsRequest, Unanswered};
use parking_lot::Mutex;
use tokio::task::JoinError;
use tokio::time::sleep_until;
use tonic::Status;

use super::{Monitor, measurement, micros};
use crate::admin::fanout::LOOKUP;
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::{ClientConnection, Registry};
use crate::dataplane::networks::Machine;

/// The maximum of a request's offset plus its limit. It is bounded because each node sends all entries up to the end of the page.
const DEPTH_MAX: u32 = 1_000;
const DEFAULT_LIMIT: u32 = 50;
const SEARCH_LEN_MAX: usize = 256;
/// The shortest part of a key that a search matches. Fewer hex digits are more likely part of a name.
const KEY_DIGITS_MIN: usize = 4;

/// A rate is measured over at least this long.
const WINDOW_MIN: Duration = Duration::from_millis(400);
const BASELINE_INTERVAL: Duration = Duration::from_secs(2);
const BASELINE_AGE_MAX: Duration = Duration::from_secs(12);

/// Payload bytes from and to a client.
fn bytes_of(connection: &ClientConnection) -> [u64; 2] {
    [connection.traffic().packets_received.bytes(), connection.traffic().packets_sent.bytes()]
}

/// The counters of some connections at one moment.
#[derive(Debug)]
struct Baseline {
    at: Instant,
    bytes: HashMap<u64, [u64; 2]>,
}

impl Baseline {
    fn of(connections: &[Arc<ClientConnection>]) -> Self {
        let bytes = connections.iter().map(|connection| (connection.id(), bytes_of(connection))).collect();
        Self { at: Instant::now(), bytes }
    }
}

/// The last two baselines of all connections.
#[derive(Debug, Default)]
pub(super) struct Baselines(Mutex<VecDeque<Arc<Baseline>>>);

impl Baselines {
    pub(super) fn expire(&self) {
        // Skip this round rather than wait, because the lock is held for as long as a baseline is being taken.
        if let Some(mut baselines) = self.0.try_lock() {
            baselines.retain(|baseline| baseline.at.elapsed() < BASELINE_AGE_MAX);
        }
    }

    /// Returns the older baseline, from which rates are measured. Takes a new one first if that is due. Blocks.
    fn get(&self, registry: &Registry) -> Arc<Baseline> {
        let mut baselines = self.0.lock();
        if baselines.back().is_none_or(|newest| newest.at.elapsed() >= BASELINE_INTERVAL) {
            baselines.push_back(Arc::new(Baseline::of(&registry.connections())));
        }
        if baselines.len() > 2 {
            baselines.pop_front();
        }
        Arc::clone(&baselines[0])
    }
}

/// A `ListClientsRequest::search`.
pub(super) struct Search {
    /// The search text, in lower case.
    text: String,
    is_exact: bool,
    key: Option<NodePublic>,
}

impl Search {
    pub(super) fn new(request: &ListClientsRequest) -> Self {
        let text = request.search.trim();
        // The operator may have pasted a name or key that was displayed shortened, with a trailing ellipsis.
        let text = if request.exact { text } else { text.trim_end_matches('…') };
        Self { text: text.to_lowercase(), is_exact: request.exact, key: NodePublic::from_typed(text).ok() }
    }

    /// The active connections that match. A complete key takes one lookup, and yields one connection for each region that the
    /// client has dialled. One node can be listed in several regions of a failover map.
    fn find(&self, monitor: &Monitor) -> Vec<Arc<ClientConnection>> {
        let registry = &monitor.registry;
        if let Some(key) = &self.key {
            let mut connections = registry.connections_of(key);
            connections.sort_by_key(|connection| (!connection.is_active(), Reverse(connection.connected_us)));
            let mut regions = HashSet::new();
            connections.retain(|connection| {
                !connection.facts().is_derper && regions.insert(monitor.displacement(connection).map(|wanted| wanted.region_id))
            });
            return connections;
        }
        let matches = |connection: &ClientConnection| {
            self.text.is_empty() || self.matches(&connection.facts().key, &connection.meter.machine().unwrap_or_default())
        };
        registry.connections().into_iter().filter(|connection| connection.is_active() && matches(connection)).collect()
    }

    pub(super) fn matches(&self, key: &NodePublic, machine: &Machine) -> bool {
        if let Some(wanted) = &self.key {
            return key == wanted;
        }
        if self.text.parse().is_ok_and(|address| machine.addresses.contains(&address)) {
            return true;
        }
        if self.is_exact {
            return machine.name.to_lowercase() == self.text;
        }
        let digits = self.text.strip_prefix("nodekey:").or((self.text.len() >= KEY_DIGITS_MIN).then_some(&self.text));
        [&machine.name, &machine.user].iter().any(|text| text.to_lowercase().contains(&self.text))
            || digits.is_some_and(|digits| key.to_untyped_hex().contains(digits))
    }
}

/// The order of a list: by rate, then by volume, then by key.
fn busiest_first<K: Ord>(a: (f64, u64, K), b: (f64, u64, K)) -> Ordering {
    b.0.total_cmp(&a.0).then(b.1.cmp(&a.1)).then(a.2.cmp(&b.2))
}

/// The index after the last entry of the requested page.
pub(super) fn page_end(request: &ListClientsRequest) -> Result<u32, Status> {
    if request.search.len() > SEARCH_LEN_MAX {
        return Err(Status::invalid_argument(format!("field search: at most {SEARCH_LEN_MAX} bytes")));
    }
    let end = request.offset.saturating_add(if request.limit == 0 { DEFAULT_LIMIT } else { request.limit });
    if end > DEPTH_MAX {
        return Err(Status::invalid_argument(format!(
            "fields offset and limit: at most {DEPTH_MAX} together; narrow the search"
        )));
    }
    Ok(end)
}

impl Monitor {
    /// Lists this node's clients, busiest first. Includes those before the request's offset, so that the lists of several nodes
    /// can be merged.
    pub(super) async fn own_clients(self: &Arc<Self>, request: &ListClientsRequest) -> Result<ClientPage, Status> {
        let (search, count) = (Search::new(request), page_end(request)? as usize);
        let (monitor, failed) = (Arc::clone(self), |error: JoinError| Status::internal(error.to_string()));
        let baseline = match search.key {
            Some(_) => Arc::new(Baseline::of(&search.find(self))),
            None => spawn_blocking(move || monitor.baselines.get(&monitor.registry)).await.map_err(failed)?,
        };
        let active = search.key.and_then(|key| self.registry.with_active(&key, Arc::clone));
        let measurement = match &active {
            Some(connection) if request.measure => measurement::measure(&self.registry, connection).await,
            _ => None,
        };
        sleep_until((baseline.at + WINDOW_MIN).into()).await;
        let monitor = Arc::clone(self);
        let mut page = spawn_blocking(move || monitor.busiest(&baseline, &search, count)).await.map_err(failed)?;
        let measured_us = active.map(|connection| connection.connected_us);
        if let Some(client) = page.clients.iter_mut().find(|client| Some(client.connected_us) == measured_us) {
            client.measurement = measurement;
        }
        Ok(page)
    }

    pub(super) async fn fleet_clients(self: &Arc<Self>, request: &ListClientsRequest) -> Result<ClientPage, Status> {
        let end = page_end(request)? as usize;
        let ask = |_, channel| async move { Ok(MonitorClient::new(channel).list_clients(request.clone()).await?.into_inner()) };
        let pace = if request.measure { (LOOKUP.0, LOOKUP.1 + measurement::DURATION_MAX) } else { LOOKUP };
        let (own, others) = tokio::join!(self.own_clients(request), self.others.ask(pace, ask));
        let mut page = own?;
        for (node, answer) in others {
            match answer {
                Ok(theirs) => {
                    page.total = page.total.saturating_add(theirs.total);
                    page.clients.extend(theirs.clients);
                }
                Err(why) => page.unanswered.push(Unanswered { node: node.record.name, why }),
            }
        }
        fn rank(client: &Client) -> (f64, u64, &str) {
            let rate = client.sent_bytes_per_second + client.received_bytes_per_second;
            (rate, client.sent_bytes.saturating_add(client.received_bytes), &client.key)
        }
        page.clients.sort_by(|a, b| busiest_first(rank(a), rank(b)));
        page.clients = page.clients.into_iter().take(end).skip(request.offset as usize).collect();
        Ok(page)
    }

    /// The `count` busiest clients that match `search`. Blocks.
    fn busiest(&self, baseline: &Baseline, search: &Search, count: usize) -> ClientPage {
        let seconds = baseline.at.elapsed().as_secs_f64();
        let measure = |connection: Arc<ClientConnection>| {
            let (bytes, before) = (bytes_of(&connection), baseline.bytes.get(&connection.id()).copied().unwrap_or_default());
            let rates = [0, 1].map(|direction| (bytes[direction].saturating_sub(before[direction]) as f64 / seconds).ceil());
            Measured { connection, bytes, rates }
        };
        let mut found: Vec<Measured> = search.find(self).into_iter().map(measure).collect();
        let total = found.len() as u64;
        if found.len() > count {
            found.select_nth_unstable_by(count, |a, b| busiest_first(a.rank(), b.rank()));
            found.truncate(count);
        }
        ClientPage { clients: found.iter().map(|client| client.describe(self)).collect(), total, unanswered: Vec::new() }
    }
}

/// A connection with its payload byte counts and rates, each as `[from the client, to the client]`.
struct Measured {
    connection: Arc<ClientConnection>,
    bytes: [u64; 2],
    rates: [f64; 2],
}

impl Measured {
    fn rank(&self) -> (f64, u64, &[u8]) {
        (self.rates.iter().sum(), self.bytes.iter().sum(), self.connection.facts().key.as_bytes())
    }

    fn describe(&self, monitor: &Monitor) -> Client {
        let Self { connection, bytes: [sent_bytes, received_bytes], rates: [sent_rate, received_rate] } = self;
        let (facts, machine, queue) =
            (connection.facts(), connection.meter.machine().unwrap_or_default(), connection.outbox().queue());
        // The queueing delay of the last packet is stale if the client has received none lately.
        let last_wait = if *received_rate > 0.0 { queue.last_wait } else { Duration::ZERO };
        Client {
            key: facts.key.to_text(),
            name: machine.name.into(),
            user: machine.user.into(),
            network: connection.meter.network.name(),
            node: monitor.name.clone(),
            remote: facts.remote.to_string(),
            software: connection.software.app_name.to_string(),
            home: connection.is_preferred(),
            connected_us: connection.connected_us,
            sent_bytes: *sent_bytes,
            received_bytes: *received_bytes,
            sent_bytes_per_second: *sent_rate,
            received_bytes_per_second: *received_rate,
            rtt_us: micros(connection.traffic().round_trip().unwrap_or(facts.round_trip)),
            queue_delay_us: micros(queue.oldest.max(last_wait)),
            queued_bytes: queue.bytes as u64,
            drops_to: connection.outbox().drops().by_label(),
            drops_from: connection.traffic().drops.by_label(),
            measurement: None,
            displacement: monitor.displacement(connection),
        }
    }
}
