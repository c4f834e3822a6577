//! Works out which clients a policy admits, as far as its text and its lists show. The nodes validate the policy.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_proto::key_list::{self, Entry, Purpose};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::wire::policy::Content;
use sha2::{Digest, Sha256};
use toml_edit::{DocumentMut, Item, TableLike, Value};
use url::Url;

use super::{Removal, Subject};

/// The kinds of source that identify clients, each with the key that enables it in a named network.
const SOURCES: [(&str, &str); 4] = [
    ("allow_file", "allow_file"),
    ("verify_url", "verify_url"),
    ("tailscaled", "tailscaled_socket"),
    ("tailscale_api", "tailscale_client_id"),
];

/// The digest of a verify URL's origin and path, or of the address of another service that a network asks. A URL may hold a secret.
pub(super) type Service = [u8; 32];

/// An entry of a list.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Client {
    Key(NodePublic),
    App(String),
}

impl Client {
    /// The entry as a list has it.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Key(key) => key.to_text(),
            Self::App(name) => format!("app:{name}"),
        }
    }
}

/// The rows of a list. An invalid one is `None`.
pub(super) fn rows(list: &str, purpose: Purpose) -> impl Iterator<Item = Option<Client>> {
    key_list::entries(list, purpose).filter_map(Entry::into_row).map(move |row| match row.app() {
        Some(name) if purpose == Purpose::Deny => Some(Client::App(name.to_owned())),
        _ => row.key.ok().map(Client::Key),
    })
}

/// The string at `key`, or an empty one.
pub(super) fn text_of<'a>(table: &'a dyn TableLike, key: &str) -> &'a str {
    table.get(key).and_then(Item::as_str).unwrap_or_default()
}

/// Calls `visit` with the ID and the table of each network, starting with the default one. Returns `None` without `[admission]`.
pub(super) fn for_each_network(toml: &mut DocumentMut, mut visit: impl FnMut(&str, &mut dyn TableLike)) -> Option<()> {
    let admission = toml.as_table_mut().get_mut("admission")?.as_table_like_mut()?;
    visit(DEFAULT_NETWORK, admission);
    let named: Vec<&mut dyn TableLike> = match admission.get_mut("networks") {
        Some(Item::ArrayOfTables(tables)) => tables.iter_mut().map(|table| table as _).collect(),
        Some(Item::Value(Value::Array(values))) => {
            values.iter_mut().filter_map(Value::as_inline_table_mut).map(|table| table as _).collect()
        }
        _ => Vec::new(),
    };
    for table in named {
        let id = Some(text_of(table, "id")).filter(|id| !id.is_empty()).unwrap_or_else(|| text_of(table, "name")).to_owned();
        visit(&id, table);
    }
    Some(())
}

/// A network that admits DERP clients, if all of its sources do.
#[derive(Debug)]
pub(super) struct Network {
    /// `None` without an allow list.
    allowed: Option<HashSet<Client>>,
    denied: HashSet<Client>,
    sources: Vec<&'static str>,
    pub(super) services: Vec<Service>,
}

impl Network {
    pub(super) fn allowed(&self) -> impl Iterator<Item = &Client> {
        self.allowed.iter().flatten()
    }

    pub(super) fn lists(&self, client: &Client) -> bool {
        self.allowed.as_ref().is_some_and(|allowed| allowed.contains(client))
    }

    pub(super) fn sources(&self) -> impl Iterator<Item = &'static str> {
        self.sources.iter().copied()
    }

    pub(super) fn has_source(&self, kind: &str) -> bool {
        self.sources.contains(&kind)
    }
}

#[derive(Debug, Default)]
pub(super) struct Access {
    is_known: bool,
    networks: BTreeMap<Arc<str>, Network>,
    /// The deny list of `[admission]`, which applies to all networks.
    denied: HashSet<Client>,
    /// For each key, the IDs of the networks that have it on their allow list, and do not deny it.
    listed: HashMap<Client, Vec<Arc<str>>>,
    /// The IDs of the networks without an allow list.
    unlisted: Vec<Arc<str>>,
    asking: HashMap<Service, Arc<str>>,
}

impl Access {
    pub(super) fn of(content: &Content) -> Self {
        let mut access = Self::default();
        let mut toml: DocumentMut = content.toml.parse().unwrap_or_default();
        let is_known = for_each_network(&mut toml, |id, table| access.add(id, table, content)).is_some();
        Self { is_known, ..access }
    }

    fn add(&mut self, id: &str, table: &dyn TableLike, content: &Content) {
        let list = |key: &str, purpose: Purpose| -> Option<HashSet<Client>> {
            Some(rows(&String::from_utf8_lossy(&content.embedded(text_of(table, key))?.data), purpose).flatten().collect())
        };
        let is_default = id == DEFAULT_NETWORK;
        let named = || table.get("sources").and_then(Item::as_array).into_iter().flatten().filter_map(Value::as_str);
        let is_used = |(kind, key): &(&str, &str)| {
            if is_default { named().any(|name| name == *kind) } else { !text_of(table, key).is_empty() }
        };
        let service = |(kind, key): (&str, &str)| -> Service {
            let text = text_of(table, key);
            let normal = |url: Url| url.origin().ascii_serialization() + url.path();
            let address = Url::parse(text).ok().filter(Url::has_host).map_or_else(|| text.to_owned(), normal);
            Sha256::digest(format!("{kind} {}", address.trim_end_matches('/'))).into()
        };
        let mut network = Network {
            allowed: list("allow_file", Purpose::Allow),
            denied: list("deny_file", Purpose::Deny).unwrap_or_default(),
            sources: SOURCES.into_iter().filter(is_used).map(|(kind, _)| kind).collect(),
            services: SOURCES.into_iter().filter(is_used).filter(|(kind, _)| *kind != "allow_file").map(service).collect(),
        };
        let is_closed = if is_default {
            self.denied = std::mem::take(&mut network.denied);
            table.get("default_network").and_then(Item::as_bool) == Some(false)
        } else {
            network.sources.is_empty()
        };
        if is_closed {
            return;
        }
        let is_denied = |client: &Client| self.denied.contains(client) || network.denied.contains(client);
        let id = Arc::<str>::from(id);
        for client in network.allowed().filter(|client| !is_denied(client)) {
            self.listed.entry(client.clone()).or_insert_with(|| Vec::with_capacity(1)).push(Arc::clone(&id));
        }
        for service in &network.services {
            self.asking.entry(*service).or_insert_with(|| Arc::clone(&id));
        }
        self.unlisted.extend(network.allowed.is_none().then(|| Arc::clone(&id)));
        self.networks.insert(id, network);
    }

    /// Whether the policy has `[admission]`.
    pub(super) const fn is_known(&self) -> bool {
        self.is_known
    }

    pub(super) fn network(&self, id: &str) -> Option<&Network> {
        self.networks.get(id)
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = (&Arc<str>, &Network)> {
        self.networks.iter()
    }

    /// The ID of the first network that asks `service`.
    pub(super) fn asking(&self, service: &Service) -> Option<&Arc<str>> {
        self.asking.get(service)
    }

    /// The removals that the deny lists show.
    pub(super) fn denials(&self) -> Vec<Removal> {
        let of_networks = self.networks.iter().map(|(id, network)| (Arc::clone(id), &network.denied));
        let mut removals = Vec::new();
        for (network, denied) in of_networks.chain([(Arc::default(), &self.denied)]) {
            let subjects = denied.iter().cloned().map(Subject::Client);
            removals.extend(subjects.map(|subject| Removal { network: Arc::clone(&network), subject }));
        }
        removals
    }

    /// Whether `removal` is one of [`Self::denials`].
    pub(super) fn shows(&self, removal: &Removal) -> bool {
        let Subject::Client(client) = &removal.subject else { return false };
        match &*removal.network {
            "" => self.denied.contains(client),
            id => self.network(id).is_some_and(|network| network.denied.contains(client)),
        }
    }

    /// Whether no list keeps `client` out of `network`.
    pub(super) fn may_admit(&self, network: &Network, client: &Client) -> bool {
        let is_allowed = network.allowed.is_none() || network.lists(client) || matches!(client, Client::App(_));
        is_allowed && !self.denied.contains(client) && !network.denied.contains(client)
    }

    pub(super) fn may_admit_anywhere(&self, client: &Client) -> bool {
        // Each search stops at the first network that does not deny the client.
        let admits = |network: &Network| self.may_admit(network, client);
        match client {
            _ if self.denied.contains(client) => false,
            Client::Key(_) => {
                self.listed.contains_key(client) || self.unlisted.iter().filter_map(|id| self.network(id)).any(admits)
            }
            Client::App(_) => self.networks.values().any(admits),
        }
    }

    /// The IDs of the networks whose allow list admits `client`.
    pub(super) fn listing(&self, client: &Client) -> &[Arc<str>] {
        self.listed.get(client).map_or(&[], Vec::as_slice)
    }

    /// Whether the default network admits `client` as it does any stranger.
    pub(super) fn is_open_to(&self, client: &Client) -> bool {
        self.network(DEFAULT_NETWORK).is_some_and(|default| default.sources.is_empty()) && !self.denied.contains(client)
    }
}
