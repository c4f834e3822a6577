//! `/debug/clients/`: filters, sorts and pages the connections, with the parameters and JSON of derper 1.106.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_proto::key::NodePublic;
use serde::Serialize;

use crate::base::config::Cidr;
use crate::dataplane::clients::ClientConnection;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// A parsed request.
#[derive(Debug)]
pub(in crate::server) struct Query {
    /// The query parameters without the cursor, for building the URL of the next page.
    parameters: Vec<(String, String)>,
    network: Option<Cidr>,
    key: Option<NodePublic>,
    apps: Vec<String>,
    sort: Sort,
    is_descending: bool,
    limit: usize,
    /// The page starts after this value and, among equal values, after this connection.
    after: Option<(Value, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    Key,
    Address,
    Connection,
    ConnectedAt,
    Counter { is_sent: bool, is_packets: bool },
}

/// What a connection is sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Key(NodePublic),
    Address(SocketAddr),
    Number(u64),
}

/// One page.
#[derive(Debug, Serialize)]
pub(crate) struct Listing {
    pub(crate) query: String,
    /// Matching connections and keys on all pages.
    pub(crate) conns: usize,
    pub(crate) keys: usize,
    /// Matching connections after this page.
    pub(crate) remaining: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    pub(crate) clients: Vec<Client>,
}

/// One connection. `rx` is from the client, `tx` to it; bytes are those of packet payloads.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Client {
    pub(crate) conn_num: u64,
    pub(crate) key: String,
    pub(crate) remote: SocketAddr,
    pub(crate) connected_at: String,
    /// Nanoseconds.
    connected: u128,
    active: bool,
    dup: bool,
    /// Always false: a node never disables a duplicate connection.
    disabled: bool,
    pub(crate) home: bool,
    mesh_peer: bool,
    not_ideal: bool,
    prober: bool,
    version: i64,
    pub(crate) app_name: String,
    pub(crate) rx_pkts: u64,
    pub(crate) rx_bytes: u64,
    pub(crate) tx_pkts: u64,
    pub(crate) tx_bytes: u64,
    senders: u64,
    /// `network`, `machine` and `user` are additions to derper's JSON.
    pub(crate) network: String,
    pub(crate) machine: String,
    pub(crate) user: String,
}

impl Query {
    pub(in crate::server) fn parse(query: &str, now: SystemTime) -> Result<Self, String> {
        let mut parameters: Vec<(String, String)> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let text =
            |name: &str| parameters.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| &**value);
        let has_all = parameters.iter().any(|(key, _)| key == "all");
        if ["ip", "cidr", "key"].into_iter().filter_map(text).count() + usize::from(has_all) > 1 {
            return Err("only one of all, ip, cidr and key may be given".to_owned());
        }
        let network = match text("ip") {
            Some(ip) => Some(parsed("ip", &parsed::<IpAddr>("ip", ip, "an IP address")?.to_canonical().to_string(), "")?),
            None => text("cidr").map(|cidr| parsed("cidr", cidr, "ADDRESS/BITS")).transpose()?,
        };
        let key = text("key").map(|key| parsed("key", key, "nodekey: and 64 hex digits")).transpose()?;
        let sort = text("sort").unwrap_or("key");
        let (is_descending, sort) = (sort.starts_with('-'), Sort::parse(sort.strip_prefix('-').unwrap_or(sort))?);
        let limit =
            text("limit").map(|limit| parsed::<std::num::NonZero<usize>>("limit", limit, "a positive number")).transpose()?;
        let after_connection = text("afterconn").map(|id| parsed("afterconn", id, "a connection number")).transpose()?;
        let after = text("after").map(|after| sort.cursor(after, is_descending, now)).transpose()?;
        let after = after.map(|value| (value, after_connection.unwrap_or(if is_descending { 0 } else { u64::MAX })));
        let apps = parameters.iter().filter(|(key, _)| key == "app").map(|(_, name)| name.clone()).collect();
        parameters.retain(|(key, _)| !matches!(key.as_str(), "after" | "afterconn"));
        let limit = limit.map_or(LIMIT_DEFAULT, |limit| limit.get().min(LIMIT_MAX));
        Ok(Self { parameters, network, key, apps, sort, is_descending, limit, after })
    }

    pub(super) fn list(&self, mut connections: Vec<Arc<ClientConnection>>, now: SystemTime) -> Listing {
        connections.retain(|connection| self.matches(connection));
        let keys = connections.iter().map(|connection| connection.facts().key).collect::<HashSet<_>>().len();
        let order = |a: &(Value, u64), b: &(Value, u64)| if self.is_descending { b.cmp(a) } else { a.cmp(b) };
        // Counters change, so each is read once.
        let positioned = connections.iter().map(|connection| ((self.sort.value(connection), connection.id()), connection));
        let mut page: Vec<_> = positioned.filter(|(at, _)| self.after.is_none_or(|after| order(at, &after).is_gt())).collect();
        let remaining = page.len().saturating_sub(self.limit);
        if remaining > 0 {
            page.select_nth_unstable_by(self.limit, |(a, _), (b, _)| order(a, b));
            page.truncate(self.limit);
        }
        page.sort_unstable_by(|(a, _), (b, _)| order(a, b));
        Listing {
            query: self.describe(),
            conns: connections.len(),
            keys,
            remaining,
            next: page.last().filter(|_| remaining > 0).map(|(last, _)| self.link_after(*last)),
            clients: page.iter().map(|(_, connection)| Client::new(connection, now)).collect(),
        }
    }

    fn matches(&self, connection: &ClientConnection) -> bool {
        self.network.is_none_or(|network| network.contains(connection.facts().remote.ip()))
            && self.key.is_none_or(|key| key == connection.facts().key)
            && (self.apps.is_empty() || self.apps.iter().any(|app| **app == *connection.software.app_name))
    }

    fn describe(&self) -> String {
        let subject = match (self.network, self.key) {
            (Some(Cidr(network)), _) => format!("clients from {network}"),
            (_, Some(key)) => format!("connections for {}", key.to_text()),
            _ => "all clients".to_owned(),
        };
        if self.apps.is_empty() { subject } else { format!("{subject} with app {}", self.apps.join(" or ")) }
    }

    fn link_after(&self, (value, connection): (Value, u64)) -> String {
        let after = match value {
            Value::Key(key) => key.to_text(),
            Value::Address(address) => address.to_string(),
            Value::Number(number) => number.to_string(),
        };
        let mut link = form_urlencoded::Serializer::new(String::new());
        link.extend_pairs(&self.parameters).append_pair("after", &after).append_pair("afterconn", &connection.to_string());
        format!("?{}", link.finish())
    }
}

impl Sort {
    fn parse(name: &str) -> Result<Self, String> {
        Ok(match name {
            "key" => Self::Key,
            "ip" => Self::Address,
            "conn" => Self::Connection,
            "connected" => Self::ConnectedAt,
            "rx" | "tx" | "rxpkts" | "txpkts" => {
                Self::Counter { is_sent: name.starts_with("tx"), is_packets: name.ends_with("pkts") }
            }
            _ => return Err(invalid("sort", name, "key, ip, conn, connected, rx, tx, rxpkts or txpkts, optionally after a -")),
        })
    }

    fn value(self, connection: &ClientConnection) -> Value {
        match self {
            Self::Key => Value::Key(connection.facts().key),
            Self::Address => Value::Address(remote(connection)),
            Self::Connection => Value::Number(connection.id()),
            Self::ConnectedAt => Value::Number(connection.connected_us.saturating_mul(1_000)),
            Self::Counter { is_sent, is_packets } => {
                let count = if is_sent { &connection.traffic().packets_sent } else { &connection.traffic().packets_received };
                Value::Number(if is_packets { count.packets() } else { count.bytes() })
            }
        }
    }

    /// Parses `after`. An address without a port skips all its ports, and a duration means connections of that age.
    fn cursor(self, after: &str, is_descending: bool, now: SystemTime) -> Result<Value, String> {
        match (self, after.parse::<IpAddr>(), humantime::parse_duration(after)) {
            (Self::Key, ..) => parsed("after", after, "a key").map(Value::Key),
            (Self::Address, Ok(ip), _) => Ok(Value::Address(SocketAddr::new(ip, if is_descending { 0 } else { u16::MAX }))),
            (Self::Address, ..) => parsed("after", after, "an address").map(Value::Address),
            (Self::ConnectedAt, _, Ok(age)) => {
                let at = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(age);
                Ok(Value::Number(u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)))
            }
            _ => parsed("after", after, "a number").map(Value::Number),
        }
    }
}

impl Client {
    fn new(connection: &ClientConnection, now: SystemTime) -> Self {
        let (facts, traffic) = (connection.facts(), connection.traffic());
        let connected_at = UNIX_EPOCH + Duration::from_micros(connection.connected_us);
        let machine = connection.meter.machine().unwrap_or_default();
        Self {
            conn_num: connection.id(),
            key: facts.key.to_text(),
            remote: remote(connection),
            connected_at: humantime::format_rfc3339_micros(connected_at).to_string(),
            connected: now.duration_since(connected_at).unwrap_or_default().as_nanos(),
            active: connection.is_active(),
            dup: connection.shares_key(),
            disabled: false,
            home: connection.is_preferred(),
            mesh_peer: facts.is_derper,
            not_ideal: facts.is_not_ideal,
            prober: facts.is_prober,
            version: connection.software.protocol_version,
            app_name: connection.software.app_name.to_string(),
            rx_pkts: traffic.packets_received.packets(),
            rx_bytes: traffic.packets_received.bytes(),
            tx_pkts: traffic.packets_sent.packets(),
            tx_bytes: traffic.packets_sent.bytes(),
            senders: traffic.unique_senders(),
            network: connection.meter.network.name(),
            machine: machine.name.into(),
            user: machine.user.into(),
        }
    }
}

fn remote(connection: &ClientConnection) -> SocketAddr {
    let remote = connection.facts().remote;
    SocketAddr::new(remote.ip().to_canonical(), remote.port())
}

fn parsed<T: FromStr>(name: &str, text: &str, expected: &str) -> Result<T, String> {
    text.parse().map_err(|_| invalid(name, text, expected))
}

fn invalid(name: &str, text: &str, expected: &str) -> String {
    format!("invalid {name} {text:?}: expected {expected}")
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use proptest::prelude::*;
    use tokio_util::sync::CancellationToken;

    use super::super::DebugPages;
    use super::*;
    use crate::base::telemetry::exporter::{Exporter, registry};
    use crate::dataplane::clients::{ClientFacts, Registration, Software};

    /// Client `n` of 1 to 5 has the key `n`, the address 192.0.2.`6 - n`, the app name `even` or none, and sent `n / 2` packets.
    fn five_clients() -> (DebugPages, Vec<Registration>) {
        let pages = DebugPages::idle(Exporter::new(registry()));
        let connect = |n: u8| {
            let facts = ClientFacts::ordinary(NodePublic::from_bytes([n; 32]), SocketAddr::from(([192, 0, 2, 6 - n], 1)));
            let software = Software {
                app_name: if n.is_multiple_of(2) { "even" } else { "" }.into(),
                protocol_version: 2,
                ..Software::default()
            };
            let client = pages
                .parts
                .registry
                .register_with(
                    facts,
                    software,
                    pages.parts.registry.networks().exempt(crate::dataplane::networks::Client::Derp(facts.key)),
                    CancellationToken::new(),
                    Instant::now(),
                )
                .expect("room");
            client.connection().traffic().packets_received.add(usize::from(n / 2), 100);
            client
        };
        let clients = (1..=5).map(connect).collect();
        (pages, clients)
    }

    #[test]
    fn following_next_lists_each_matching_client_once_and_in_order() {
        let (pages, _clients) = five_clients();
        let key = NodePublic::from_bytes([4; 32]).to_text();
        for (query, expected) in [
            ("all", "12345"),
            ("all=1&sort=-key", "54321"),
            ("sort=ip", "54321"),
            ("sort=ip&after=192.0.2.2", "321"),
            ("sort=-conn", "54321"),
            ("sort=connected", "12345"),
            ("sort=-rxpkts", "54321"),
            ("sort=rx&after=100", "45"),
            ("ip=::ffff:192.0.2.1", "5"),
            ("cidr=192.0.2.4/30", "12"),
            ("app=even", "24"),
            ("app=", "135"),
            (&format!("key={key}"), "4"),
        ] {
            let (mut listed, mut next) = (String::new(), Some(format!("?{query}&limit=2")));
            while let Some(link) = next {
                let page = pages.clients(&link[1..]).expect("valid");
                listed.extend(page.clients.iter().filter_map(|client| client.key.chars().next_back()));
                next = page.next;
            }
            assert_eq!(listed, expected, "{query}");
        }
        let page = serde_json::to_value(pages.clients("app=even&limit=1").expect("valid")).expect("JSON");
        assert_eq!([&page["conns"], &page["keys"], &page["remaining"], &page["clients"][0]["rxBytes"]], [2, 2, 1, 100]);
    }

    #[test]
    fn invalid_parameters_are_named() {
        for (query, named) in
            [("all&ip=::1", "only one"), ("ip=a", "ip"), ("sort=age", "sort"), ("limit=0", "limit"), ("after=1", "after")]
        {
            assert!(Query::parse(query, UNIX_EPOCH).expect_err(query).contains(named), "{query}");
        }
    }

    proptest! {
        #[test]
        fn no_query_panics(query in "((all|ip|cidr|key|app|sort|limit|after|afterconn)=(-?(ip|connected|rx)|[0-9.:/%hy]{0,24})&){0,4}") {
            drop(Query::parse(&query, SystemTime::now()).map(|query| query.list(Vec::new(), UNIX_EPOCH)));
        }
    }
}
