//! Usage counts that have not been written to the database yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use sha2::{Digest, Sha256};

use crate::dataplane::networks::{Client, Machine, Meter, Reading};

/// The most entries kept while the database cannot be written. Further clients are aggregated into one entry per network.
const ENTRIES_MAX: usize = 500_000;

/// A hash of the client, and the ID of its network. This is stored on disk, so its derivation must never change.
pub(super) type ClientId = (u64, u32);

/// The hash of the entry that aggregates the clients for which there is no room.
pub(super) const OTHERS: u64 = 0;

/// A DERP client's last disconnect from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LastSeen {
    pub(crate) key: NodePublic,
    pub(crate) at_us: u64,
    pub(crate) reason: String,
    pub(crate) network: String,
    pub(crate) machine: Machine,
}

pub(super) fn hash_of(client: &Client) -> u64 {
    let hasher = Sha256::new().chain_update(client.protocol()).chain_update("\n");
    let hasher = match client {
        Client::Derp(key) => hasher.chain_update(key.as_bytes()),
        Client::Other { id, user, .. } => hasher.chain_update(&**id).chain_update("\n").chain_update(&**user),
    };
    truncate(hasher)
}

/// The hash under which a DERP client's traffic counts while it belongs to a user other than its first.
pub(super) fn hash_with_user(client: u64, user: &str) -> u64 {
    truncate(Sha256::new().chain_update(client.to_be_bytes()).chain_update(user))
}

fn truncate(hasher: Sha256) -> u64 {
    hasher.finalize().first_chunk().map_or(OTHERS, |bytes| u64::from_be_bytes(*bytes))
}

/// A client, a day, and the user that the client belonged to.
type EntryKey = (ClientId, u32, Box<str>);

/// What one client did on one day.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// One of the client's meters, used only to identify the client.
    pub(super) meter: Arc<Meter>,
    /// The client's machine and user names at the time.
    pub(super) machine: Option<Machine>,
    /// The bytes sent and received.
    pub(super) bytes: [u64; 2],
    /// The number of DERP connections that the client opened, minus those that it closed.
    pub(super) connections: i64,
    /// The time and reason of the client's last disconnect.
    pub(super) closed: Option<(u64, &'static str)>,
}

#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) entries: BTreeMap<EntryKey, Entry>,
    /// The node's egress by day.
    pub(super) egress: BTreeMap<u32, u64>,
}

impl Batch {
    pub(super) fn add(&mut self, day: u32, meter: &Arc<Meter>, Reading { bytes, has_opened, has_closed }: Reading) {
        let (connections, closed) = match meter.client {
            Client::Derp(_) => (i64::from(has_opened) - i64::from(has_closed.is_some()), has_closed),
            Client::Other { .. } if bytes == [0; 2] => return,
            Client::Other { .. } => (0, None),
        };
        let machine = meter.refresh_names();
        let user = machine.as_ref().map(|machine| machine.user.clone()).unwrap_or_default();
        self.merge(
            ((hash_of(&meter.client), meter.network.id.0), day, user),
            Entry { meter: Arc::clone(meter), machine, bytes, connections, closed },
        );
    }

    pub(super) fn add_egress(&mut self, days: BTreeMap<u32, u64>) {
        for (day, bytes) in days {
            *self.egress.entry(day).or_default() += bytes;
        }
    }

    /// Takes back a batch that could not be written.
    pub(super) fn put_back(&mut self, older: Self) {
        let newer = std::mem::replace(self, older);
        newer.entries.into_iter().for_each(|(key, entry)| self.merge(key, entry));
        self.add_egress(newer.egress);
    }

    fn merge(&mut self, mut key: EntryKey, new: Entry) {
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(&key) {
            (key.0.0, key.2) = (OTHERS, Box::default());
        }
        let merge = |entry: &mut Entry| {
            entry.bytes = [entry.bytes[0] + new.bytes[0], entry.bytes[1] + new.bytes[1]];
            entry.connections += new.connections;
            entry.closed = entry.closed.max(new.closed);
        };
        self.entries.entry(key).and_modify(merge).or_insert(new);
    }

    pub(super) fn last_seen(&self, key: &NodePublic) -> Option<LastSeen> {
        let hash = hash_of(&Client::Derp(*key));
        let entries = self.entries.range(((hash, 0), 0, Box::default())..).take_while(|(((of, _), ..), _)| *of == hash);
        let seen = entries.filter_map(|(_, Entry { meter, machine, closed, .. })| {
            let ((at_us, reason), machine) = ((*closed)?, machine.clone().unwrap_or_default());
            Some(LastSeen { key: *key, at_us, reason: reason.to_owned(), network: meter.network.key.clone(), machine })
        });
        seen.max_by_key(|seen| seen.at_us)
    }
}
