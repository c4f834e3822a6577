//! Looks up the names of client keys, and the keys of names.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_proto::network::clean_name;
use causeway_rpc::wire::monitor;
use causeway_rpc::wire::networks::{self, Client, FindClientsRequest, Report};
use serde::Serialize;

use super::api::{Operator, receive};
use super::monitor::complete_key;
use super::names::key_text;
use crate::base::failure::Failure;
use crate::base::output::{Table, timestamp};
use crate::base::short_key::ShortKey;
use crate::base::values::{AnyKeyArg, ClientArg, KeyArg};

/// The maximum number of machines that the error for an ambiguous name lists.
const CANDIDATES_MAX: usize = 20;

/// The names by which the fleet knows a DERP client. Any field may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) user: String,
    pub(crate) network: String,
}

impl Identity {
    fn of(client: &Client) -> Self {
        let (name, user) = client.machine.as_ref().map_or(("", ""), |machine| (&machine.name, &machine.user));
        Self { name: clean_name(name), user: clean_name(user), network: clean_name(&client.network) }
    }

    /// A description such as `laptop (user ann, network acme)`. Empty if nothing is known.
    pub(crate) fn text(&self) -> String {
        let details = [("user", &self.user), ("network", &self.network)].into_iter().filter(|(_, value)| !value.is_empty());
        let details = details.map(|(label, value)| format!("{label} {value}")).collect::<Vec<_>>().join(", ");
        if details.is_empty() { self.name.clone() } else { format!("{} ({details})", self.name).trim_start().to_owned() }
    }
}

/// A node whose part of a report is missing.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Unanswered {
    node: String,
    why: String,
    /// Its records are gone, so asking again will not help.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lost: bool,
}

impl From<monitor::Unanswered> for Unanswered {
    fn from(monitor::Unanswered { node, why }: monitor::Unanswered) -> Self {
        Self { node, why, lost: false }
    }
}

impl Unanswered {
    pub(crate) fn of(nodes: Vec<networks::Unanswered>) -> Vec<Self> {
        nodes.into_iter().map(|networks::Unanswered { node, why, lost }| Self { node, why, lost }).collect()
    }

    /// Formats the nodes and their errors as one line. Returns `None` if `nodes` is empty.
    pub(crate) fn list(nodes: &[Self]) -> Option<String> {
        let nodes: Vec<String> =
            nodes.iter().map(|Self { node, why, .. }| format!("{} ({})", clean_name(node), clean_name(why))).collect();
        (!nodes.is_empty()).then(|| nodes.join(", "))
    }
}

/// Fails if a report lacks the part of any node.
pub(crate) fn check_complete(unanswered: &[Unanswered]) -> Result<(), Failure> {
    let (lost, silent): (Vec<_>, Vec<_>) = unanswered.iter().cloned().partition(|node| node.lost);
    let causes = [("these nodes did not answer", silent), ("records of these nodes are missing", lost)];
    let causes: Vec<_> =
        causes.iter().filter_map(|(cause, nodes)| Some(format!("{cause}: {}", Unanswered::list(nodes)?))).collect();
    if causes.is_empty() {
        return Ok(());
    }
    Err(Failure::Unreachable(format!("the report is incomplete, because {}", causes.join(", and "))))
}

/// Where and why a client last disconnected.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct LastSeen {
    node: String,
    pub(crate) at_us: u64,
    pub(crate) reason: String,
}

impl LastSeen {
    pub(crate) fn describe(seen: Option<&Self>) -> String {
        seen.map_or_else(|| "no node remembers a connection".to_owned(), Self::text)
    }

    pub(crate) fn why(&self) -> &'static str {
        match self.reason.as_str() {
            "eof" | "eof_in_frame" => "the client closed the connection",
            "read_error" | "write_error" => "the connection broke",
            "write_stalled" | "control_lane" => "the client stopped reading",
            "not_admitted" => "its network no longer admitted it",
            "replaced" => "it opened too many connections",
            "node_drained" | "node_stopped" => "the node was drained or stopped",
            "node_crashed" => "the node crashed within 30 s of that time",
            "closed" => "the node closed the connection",
            _ => "it violated the protocol",
        }
    }

    fn text(&self) -> String {
        let why = self.why();
        format!("last seen on {} at {} UTC: {why} ({})", clean_name(&self.node), timestamp(self.at_us), clean_name(&self.reason))
    }
}

async fn find(operator: &Operator, request: FindClientsRequest) -> Result<Report, Failure> {
    receive(operator.networks()?.find_clients(request).await).await
}

fn key_of(client: &Client) -> Bytes {
    client.machine.as_ref().map(|machine| machine.key.clone()).unwrap_or_default()
}

/// The identity of each key. The node that a client is connected to takes precedence, then the one that saw it last.
fn identities(mut clients: Vec<Client>) -> HashMap<Bytes, Identity> {
    clients.sort_by_key(|client| (client.connected, client.last_seen_us));
    clients.iter().map(|client| (key_of(client), Identity::of(client))).collect()
}

/// The identities of those `keys` that are connected. They are only a convenience, so a failure just leaves them out.
pub(crate) async fn identify(operator: &Operator, keys: Vec<Bytes>) -> HashMap<Bytes, Identity> {
    identify_keys(operator, FindClientsRequest { keys, connected_only: true, ..FindClientsRequest::default() }).await
}

/// As [`identify`], also for keys that are not connected, and without waiting for other nodes.
pub(crate) async fn identify_quickly(operator: &Operator, keys: Vec<Bytes>) -> HashMap<Bytes, Identity> {
    identify_keys(operator, FindClientsRequest { keys, this_node_only: true, ..FindClientsRequest::default() }).await
}

async fn identify_keys(operator: &Operator, request: FindClientsRequest) -> HashMap<Bytes, Identity> {
    if request.keys.is_empty() {
        return HashMap::new();
    }
    identities(find(operator, request).await.unwrap_or_default().clients)
}

/// The connected clients of a user or a network, and the nodes that could not be asked.
pub(crate) async fn connected(
    operator: &Operator,
    user: String,
    network: String,
) -> Result<(HashMap<Bytes, Identity>, Vec<Unanswered>), Failure> {
    let report =
        find(operator, FindClientsRequest { user, network, connected_only: true, ..FindClientsRequest::default() }).await?;
    Ok((identities(report.clients), Unanswered::of(report.unanswered)))
}

/// The state of a machine's login at its control server.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Login {
    #[default]
    Unknown,
    Valid,
    ExpiredIn(String),
    /// The control server does not list the machine.
    Unlisted,
}

impl Login {
    /// Combines the nodes' reports. The login counts as expired only if no node reports it as valid, because a node that was down
    /// may have missed a new login. Only the client's own network counts, because another network's link may list any key.
    fn of(clients: &[Client]) -> Self {
        let network = clients.iter().max_by_key(|client| (client.connected, client.last_seen_us)).map(|client| &client.network);
        let mut in_network = clients.iter().filter(|client| Some(&client.network) == network);
        match in_network.clone().filter_map(|client| client.expired_in.as_deref()).min() {
            None if in_network.any(|client| client.unlisted) => Self::Unlisted,
            None => Self::Unknown,
            Some("") => Self::Valid,
            Some(server) => Self::ExpiredIn(clean_name(server)),
        }
    }
}

/// What the nodes remember of a client.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) identity: Option<Identity>,
    pub(crate) last_seen: Option<LastSeen>,
    pub(crate) login: Login,
    pub(crate) unanswered: Vec<Unanswered>,
}

/// Fetches a client's history. Empty if the connected node cannot provide it.
pub(crate) async fn history(operator: &Operator, key: Bytes) -> History {
    let request = FindClientsRequest { keys: vec![key.clone()], with_last_seen: true, ..FindClientsRequest::default() };
    let Report { clients, unanswered, .. } = find(operator, request).await.unwrap_or_default();
    let last = clients.iter().filter(|client| client.last_seen_us > 0).max_by_key(|client| client.last_seen_us);
    let last_seen =
        last.map(|last| LastSeen { node: last.node.clone(), at_us: last.last_seen_us, reason: last.disconnect_reason.clone() });
    History {
        login: Login::of(&clients),
        identity: identities(clients).remove(&key),
        last_seen,
        unanswered: Unanswered::of(unanswered),
    }
}

/// Resolves a machine name, a shortened key or a full key from the command line to a client key.
pub(crate) async fn resolve(operator: &Operator, client: ClientArg) -> Result<AnyKeyArg, Failure> {
    let typed = match client {
        ClientArg::Key(key) => return Ok(key),
        ClientArg::Name(typed) => typed,
    };
    // Try the key's log form before machine names, because a client can choose a name that looks like another client's key.
    if ShortKey::from_log(&typed).is_some() {
        let unknown = || format!("no connected or refused client has the key {typed}: give the machine's name or its whole key");
        let key = complete_key(operator, &typed).await?.ok_or_else(|| Failure::NotFound(unknown()))?;
        return Ok(AnyKeyArg { key: KeyArg(key), space: None });
    }
    let named =
        async |name: &str| find(operator, FindClientsRequest { name: name.to_owned(), ..FindClientsRequest::default() }).await;
    let mut report = Report::default();
    if let Some((network, name)) = typed.split_once('/').filter(|(_, name)| !name.is_empty()) {
        report = named(name).await?;
        report.clients.retain(|client| client.network == network);
    }
    // If NETWORK/NAME matched nothing, the slash may be part of the machine's name.
    if report.clients.is_empty() {
        report = named(&typed).await?;
    }
    if report.clients.is_empty()
        && let Some(key) = complete_key(operator, &typed).await?
    {
        return Ok(AnyKeyArg { key: KeyArg(key), space: None });
    }
    let key = choose(&typed, report)?;
    let key = key[..].try_into().map_err(|_| anyhow::anyhow!("the node sent a key of {} bytes", key.len()))?;
    Ok(AnyKeyArg { key: KeyArg(NodePublic::from_bytes(key)), space: None })
}

/// Returns the key of the only machine in `report`. If nodes report different keys for it, as just after a key change, the
/// connected key wins.
fn choose(typed: &str, Report { mut clients, unanswered, .. }: Report) -> Result<Bytes, Failure> {
    clients.sort_by_key(|client| client.connected);
    let machine_of = |client: &Client| {
        let id = client.machine.as_ref().map(|machine| machine.id.clone()).filter(|id| !id.is_empty());
        (client.network.clone(), id.unwrap_or_else(|| key_text(&key_of(client))))
    };
    let machines: BTreeMap<_, &Client> = clients.iter().map(|client| (machine_of(client), client)).collect();
    let mut keys: Vec<Bytes> = machines.values().map(|client| key_of(client)).collect();
    keys.sort_unstable();
    keys.dedup();
    match &keys[..] {
        [key] => Ok(key.clone()),
        [] => {
            if let Some(nodes) = Unanswered::list(&Unanswered::of(unanswered)) {
                return Err(Failure::Unreachable(format!(
                    "a machine named {typed:?} may be known to a node that did not answer: {nodes}"
                )));
            }
            let hint = "expected a name from `causeway presence ls`, a tailnet address, the start of a connected or refused key, or `nodekey:` and 64 hex digits";
            Err(Failure::NotFound(format!("no machine is named {typed:?}: {hint}")))
        }
        _ => {
            let mut table = Table::new(["NAME", "USER", "CONNECTED TO", "KEY"]);
            for client in machines.values().take(CANDIDATES_MAX) {
                let (Identity { name, user, network }, node) =
                    (Identity::of(client), client.connected.then(|| client.node.clone()));
                table.row([format!("{network}/{name}"), user, node.unwrap_or_default(), key_text(&key_of(client))]);
            }
            let candidates = table.to_string();
            Err(Failure::Usage(format!(
                "{typed:?} matches {} machines: use NETWORK/NAME or a key\n{}",
                keys.len(),
                candidates.trim_end()
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(network: &str, id: &str, key: u8, connected: bool) -> Client {
        let machine = networks::Machine {
            key: vec![key; 32].into(),
            id: id.to_owned(),
            name: "nas".to_owned(),
            user: "ann".to_owned(),
            ..Default::default()
        };
        Client { machine: Some(machine), network: network.to_owned(), node: "a-1".to_owned(), connected, ..Client::default() }
    }

    fn chosen(clients: &[Client]) -> Result<u8, Failure> {
        choose("nas", Report { clients: clients.to_vec(), ..Report::default() }).map(|key| key[0])
    }

    #[test]
    fn one_machine_is_not_ambiguous_while_its_key_changes() {
        assert_eq!(chosen(&[client("acme", "7", 1, true), client("acme", "7", 2, false)]).ok(), Some(1));
        assert_eq!(chosen(&[client("acme", "7", 1, false), client("acme", "", 1, false)]).ok(), Some(1));
        assert_eq!(chosen(&[]).map_err(|failure| failure.code()), Err(3));
    }

    #[test]
    fn an_ambiguous_name_lists_the_candidates() {
        let failure = chosen(&[client("acme", "7", 1, true), client("home", "7", 2, false)]).expect_err("ambiguous");
        let text = failure.to_string();
        assert!(failure.code() == 2 && ["acme/nas", "home/nas", "nodekey:0202"].iter().all(|part| text.contains(part)), "{text}");
    }
}
