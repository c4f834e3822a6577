//! Implements the `FindClients` RPC: looks up clients in this node's connections, its rosters (each network's lists of machines)
//! and its usage records.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::networks::{self, Client, FindClientsRequest, Report};

use super::NetworksService;
use crate::admin::usage::LastSeen;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::networks::{Expiry, Machine, Network};
use crate::server::admission::Admission;

fn is_same(typed: &str, name: &str) -> bool {
    typed.eq_ignore_ascii_case(name) || !typed.is_ascii() && typed.to_lowercase() == name.to_lowercase()
}

impl NetworksService {
    /// Searches the rosters, and then the usage records: each for the name as typed, and then as a MagicDNS name.
    pub(super) async fn find_by_name(&self, request: FindClientsRequest) -> Report {
        let typed = request.name.as_str();
        let label =
            typed.split_once('.').map(|(label, _)| label).filter(|label| !label.is_empty() && typed.parse::<IpAddr>().is_err());
        let mut report = Report::default();
        for with_last_seen in [false, true] {
            for name in std::iter::once(typed).chain(label) {
                report = self.find(FindClientsRequest { name: name.to_owned(), with_last_seen, ..request.clone() }).await;
                if with_last_seen {
                    // Ephemeral machines reuse names, so only the latest of each network counts.
                    let mut networks = HashSet::new();
                    report.clients.sort_by_key(|client| Reverse((client.connected, client.last_seen_us)));
                    report.clients.retain(|client| networks.insert(client.network.clone()));
                }
                if !report.clients.is_empty() {
                    return report;
                }
            }
        }
        report
    }

    /// The matching clients. Blocks if the request asks when clients were last seen.
    pub(super) fn clients(&self, request: &FindClientsRequest) -> Vec<Client> {
        let keys: Vec<NodePublic> =
            request.keys.iter().filter_map(|key| Some(NodePublic::from_bytes(key[..].try_into().ok()?))).collect();
        let mut clients = if !request.name.is_empty() && request.with_last_seen {
            let recorded = self.usage.named(|name| is_same(&request.name, name)).into_iter();
            recorded.map(|(node, seen)| self.connected(&seen.key).unwrap_or_else(|| self.recorded(node, seen))).collect()
        } else if !request.name.is_empty() {
            self.named(&request.name)
        } else if keys.is_empty() {
            self.registry.keys().iter().filter_map(|key| self.connected(key)).collect()
        } else {
            keys.iter().filter_map(|key| self.connected(key).or_else(|| self.absent(key, request))).collect()
        };
        clients.retain(|client| {
            let user = client.machine.as_ref().map_or("", |machine| &machine.user);
            (client.connected || !request.connected_only)
                && (request.network.is_empty() || client.network == request.network)
                && (request.user.is_empty() || is_same(&request.user, user))
        });
        clients
    }

    fn named(&self, name: &str) -> Vec<Client> {
        let (mut clients, address) = (Vec::new(), name.parse::<IpAddr>().ok());
        let matches =
            |machine: &Machine| is_same(name, &machine.name) || address.is_some_and(|ip| machine.addresses.contains(&ip));
        for network in self.registry.networks().all() {
            let mut seen = HashSet::new();
            for roster in network.rosters() {
                for (key, machine) in roster.iter().filter(|(key, machine)| matches(machine) && seen.insert(**key)) {
                    let connected = self.registry.with_active(key, |connection| connection.network == network.id) == Some(true);
                    clients.push(Client { connected, ..self.describe(key, &network, machine) });
                }
            }
        }
        clients
    }

    /// Describes a connected client, with the names from its own network only.
    fn connected(&self, key: &NodePublic) -> Option<Client> {
        let meter =
            self.registry.with_active(key, |connection| (!connection.facts().is_derper).then(|| connection.meter.clone()))??;
        Some(Client { connected: true, ..self.describe(key, &meter.network, &meter.machine().unwrap_or_default()) })
    }

    fn absent(&self, key: &NodePublic, request: &FindClientsRequest) -> Option<Client> {
        if request.connected_only {
            return None;
        }
        let networks = self.registry.networks();
        let Some((node, seen)) = request.with_last_seen.then(|| self.usage.last_seen(key)).flatten() else {
            let mut all = std::iter::once(Arc::clone(networks.default_network())).chain(networks.all());
            return all.find_map(|network| Some(self.describe(key, &network, &network.machine(key)?)));
        };
        Some(self.recorded(node, seen))
    }

    fn recorded(&self, node: String, seen: LastSeen) -> Client {
        let (networks, key) = (self.registry.networks(), &seen.key);
        let machine = networks.by_key(&seen.network).and_then(|network| network.machine(key)).unwrap_or(seen.machine);
        let client = self.describe(key, &networks.of_tenant(&seen.network), &machine);
        Client {
            node,
            network: networks.name_of(seen.network),
            last_seen_us: seen.at_us,
            disconnect_reason: seen.reason,
            ..client
        }
    }

    /// When the machine's login expires, if that is known. An open default network admits the machines that have expired in other
    /// networks, so their expiry explains why they are there.
    fn expiry(&self, key: &NodePublic, network: &Network, machine: &Machine) -> Option<Expiry> {
        let reported = |network: &Network| network.link_report()?.machines.get(key)?.expiry;
        let own = if network.was_reported(key) == Some(true) { reported(network) } else { machine.expiry };
        if own.is_some() || network.id != NetworkId::DEFAULT || !self.admission.admits_strangers() {
            return own;
        }
        self.registry.networks().all().iter().find_map(|other| reported(other))
    }

    fn describe(&self, key: &NodePublic, network: &Network, machine @ Machine { id, name, user, .. }: &Machine) -> Client {
        let expiry = self.expiry(key, network, machine);
        let unlisted = network.link_report().is_some_and(|report| !report.machines.contains_key(key));
        let key = key.as_bytes().to_vec().into();
        Client {
            machine: Some(networks::Machine {
                key,
                id: id.to_string(),
                name: name.to_string(),
                user: user.to_string(),
                ..Default::default()
            }),
            expired_in: expiry.map(|expiry| expiry.passed_in(wall_clock_us()).unwrap_or_default().to_owned()),
            unlisted,
            network: network.name(),
            peers: network.peers(),
            node: self.name.clone(),
            ..Client::default()
        }
    }
}
