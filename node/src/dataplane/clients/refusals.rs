//! The keys whose latest login this node refused.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use parking_lot::Mutex;

use crate::dataplane::limits::slots::network_of;

const KEYS_MAX: usize = 4_096;
/// A full table is cut to this size, so that the cost of pruning is spread over many logins.
const KEYS_AFTER_PRUNING: usize = KEYS_MAX / 4 * 3;
const AGE_MAX: Duration = Duration::from_secs(3_600);

/// A key that was refused repeatedly counts as retrying for this long.
const RETRY_WINDOW: Duration = Duration::from_secs(300);
/// When a full table is pruned, this many retrying keys count as one key towards their source's share, so they are kept in
/// preference.
const RETRYING_PER_SHARE: usize = 64;

/// Why a login was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RefusalReason {
    /// The metric label.
    pub(crate) label: &'static str,
    pub(crate) cause: &'static str,
}

/// A refused login of an authenticated key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RefusedLogin {
    pub(crate) key: NodePublic,
    pub(crate) remote: SocketAddr,
    pub(crate) reason: RefusalReason,
    /// The network that refused it, if it was a particular one.
    pub(crate) network: Option<NetworkId>,
    pub(crate) at: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RefusedKey {
    pub(crate) latest: RefusedLogin,
    pub(crate) first_at: Instant,
    pub(crate) attempts: u64,
}

impl RefusedKey {
    fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.latest.at)
    }

    pub(crate) fn is_retrying(&self, now: Instant) -> bool {
        self.attempts > 1 && self.age(now) < RETRY_WINDOW
    }
}

type Table = HashMap<NodePublic, RefusedKey>;

#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<Table>);

impl Refusals {
    pub(crate) fn record(&self, latest: RefusedLogin) {
        let mut table = self.0.lock();
        let earlier = table.remove(&latest.key).filter(|earlier| earlier.age(latest.at) < AGE_MAX);
        if table.len() >= KEYS_MAX {
            prune(&mut table, latest.at);
        }
        let (first_at, attempts) = earlier.map_or((latest.at, 1), |earlier| (earlier.first_at, earlier.attempts + 1));
        table.insert(latest.key, RefusedKey { latest, first_at, attempts });
    }

    /// Removes `key` from the table, because it has logged in.
    pub(crate) fn forget(&self, key: &NodePublic) {
        self.0.lock().remove(key);
    }

    /// The refused keys: first those that are retrying, and then the newest.
    pub(crate) fn list(&self, now: Instant) -> Vec<RefusedKey> {
        ranked(&self.0.lock(), now)
    }
}

fn ranked(table: &Table, now: Instant) -> Vec<RefusedKey> {
    let mut keys: Vec<RefusedKey> = table.values().filter(|key| key.age(now) < AGE_MAX).copied().collect();
    keys.sort_by_cached_key(|key| Reverse((key.is_retrying(now), key.latest.at)));
    keys
}

/// Keeps an equal share of each source prefix, so that a flood displaces its own keys first.
fn prune(table: &mut Table, now: Instant) {
    let mut by_source: HashMap<IpAddr, usize> = HashMap::new();
    let with_share = |key: RefusedKey| {
        let position = *by_source.entry(network_of(key.latest.remote.ip())).and_modify(|position| *position += 1).or_default();
        (if key.is_retrying(now) { position / RETRYING_PER_SHARE } else { position }, key)
    };
    let mut keys: Vec<_> = ranked(table, now).into_iter().map(with_share).collect();
    keys.sort_by_key(|(share, _)| *share);
    *table = keys.into_iter().take(KEYS_AFTER_PRUNING).map(|(_, key)| (key.latest.key, key)).collect();
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Each `source` is a /24 of its own.
    fn login(source: u32, at: Instant) -> RefusedLogin {
        let (key, remote) = (NodePublic::from_bytes(rand::random()), (Ipv4Addr::from(source << 8), 1).into());
        RefusedLogin { key, remote, reason: RefusalReason { label: "listed", cause: "" }, network: None, at }
    }

    #[test]
    fn a_flood_displaces_neither_a_retrying_client_nor_another_source() {
        // The client is at source 0.
        for (client_attempts, flood_attempts, sources) in [(2, 1, 0..1), (2, 1, 0..10_000), (1, 2, 1..9)] {
            let (refusals, client) = (Refusals::default(), login(0, Instant::now()));
            let later = client.at + Duration::from_secs(1);
            (0..client_attempts).for_each(|_| refusals.record(client));
            for stranger in sources.clone().cycle().take(2 * KEYS_MAX).map(|source| login(source, later)) {
                (0..flood_attempts).for_each(|_| refusals.record(stranger));
                assert!(refusals.0.lock().len() <= KEYS_MAX);
            }
            let kept = refusals.list(later).into_iter().find(|key| key.latest.key == client.key);
            assert_eq!(kept.map(|key| key.attempts), Some(client_attempts), "{sources:?}");
        }
    }

    #[test]
    fn an_old_refusal_is_neither_listed_nor_counted() {
        let (refusals, client) = (Refusals::default(), login(0, Instant::now()));
        let at = client.at + AGE_MAX;
        refusals.record(client);
        assert!(refusals.list(at).is_empty());
        refusals.record(RefusedLogin { at, ..client });
        assert_eq!(refusals.list(at).iter().map(|key| (key.attempts, key.first_at)).collect::<Vec<_>>(), [(1, at)]);
    }
}
