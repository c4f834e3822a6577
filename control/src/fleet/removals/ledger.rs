//! Stores the removals that a policy does not show, after the policy's content.

use std::collections::HashSet;
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_rpc::policy::POLICY_LEN_MAX;
use causeway_rpc::wire::policy::{Content, RemovalGroup, Removals, StoredRemovals};
use prost::Message;

use super::access::Client;
use super::{Removal, Subject};

const VERSION: u32 = 1;
const KEY_LEN: usize = 32;
/// The largest ledger: about 260,000 keys, which is more than a policy can list.
const LEN_MAX: usize = 8 << 20;
/// The largest policy with its ledger. It must fit into a backup's message.
const STORED_LEN_MAX: usize = POLICY_LEN_MAX + (2 << 20);
/// An upper bound on the tags and lengths of a group.
const GROUP_OVERHEAD: usize = 16;

/// Removals, oldest first.
#[derive(Debug, Default)]
pub(in crate::fleet) struct Ledger(pub(super) Vec<Removal>);

impl Ledger {
    /// Reads the ledger of a stored revision. `None` if a release without ledgers has committed it.
    pub(in crate::fleet) fn decode(stored: &[u8]) -> Option<Self> {
        let mut removals = Vec::new();
        for RemovalGroup { network, keys, apps, sources, whole, services } in
            StoredRemovals::decode(stored).ok()?.removals?.groups
        {
            let network = Arc::<str>::from(network);
            let keys = keys.as_chunks::<KEY_LEN>().0.iter().map(|key| Client::Key(NodePublic::from_bytes(*key)));
            let clients = keys.chain(apps.into_iter().map(Client::App)).map(Subject::Client);
            let services = services.iter().filter_map(|service| service[..].try_into().ok()).map(Subject::Service);
            let sources = sources.into_iter().map(Subject::Source);
            let subjects = clients.chain(sources).chain(services).chain(whole.then_some(Subject::Network));
            removals.extend(subjects.map(|subject| Removal { network: Arc::clone(&network), subject }));
        }
        Some(Self(removals))
    }

    /// Adds the removals of `earlier`, as the oldest.
    pub(in crate::fleet) fn inherit(&mut self, earlier: Self) {
        self.0.splice(..0, earlier.0);
    }

    /// Encodes `content`, followed by as many of the newest removals as fit.
    pub(in crate::fleet) fn encode_after(&self, content: &Content) -> Vec<u8> {
        let mut stored = content.encode_to_vec();
        let kept = self.newest(LEN_MAX.min(STORED_LEN_MAX.saturating_sub(stored.len())));
        let groups = kept.chunk_by(|one, next| one.network == next.network).map(group).collect();
        // Concatenated messages decode as one.
        stored.extend(StoredRemovals { removals: Some(Removals { version: VERSION, groups }) }.encode_to_vec());
        stored
    }

    /// The newest distinct removals that fit into `room` bytes, oldest first.
    fn newest(&self, mut room: usize) -> Vec<&Removal> {
        let (mut seen, mut kept) = (HashSet::new(), Vec::<&Removal>::new());
        for removal in self.0.iter().rev().filter(|removal| seen.insert(*removal)) {
            let starts_group = kept.last().is_none_or(|last| last.network != removal.network);
            let group_len = if starts_group { GROUP_OVERHEAD + removal.network.len() } else { 0 };
            let len = match &removal.subject {
                Subject::Client(Client::Key(_)) => KEY_LEN,
                Subject::Client(Client::App(name)) | Subject::Source(name) => name.len() + 2,
                Subject::Service(service) => service.len() + 2,
                Subject::Network => 0,
            };
            let Some(left) = room.checked_sub(group_len + len) else {
                tracing::warn!(kept = kept.len(), "the record of removals is full, so the oldest no longer need `--readmit`");
                break;
            };
            room = left;
            kept.push(removal);
        }
        kept.reverse();
        kept
    }
}

/// Encodes removals of one network.
fn group(removals: &[&Removal]) -> RemovalGroup {
    let network = removals.first().map(|removal| removal.network.to_string()).unwrap_or_default();
    let (mut group, mut keys) = (RemovalGroup { network, ..RemovalGroup::default() }, Vec::new());
    for removal in removals {
        match &removal.subject {
            Subject::Client(Client::Key(key)) => keys.extend_from_slice(key.as_bytes()),
            Subject::Client(Client::App(name)) => group.apps.push(name.clone()),
            Subject::Source(kind) => group.sources.push(kind.clone()),
            Subject::Service(service) => group.services.push(service.to_vec().into()),
            Subject::Network => group.whole = true,
        }
    }
    RemovalGroup { keys: keys.into(), ..group }
}
