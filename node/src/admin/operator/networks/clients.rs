//! Answers `FindClients` from this node's connections, rosters and usage records.

use std::collections::HashSet;

use causeway_proto::key::NodePublic;
use causeway_rpc::wire::networks::{self, Client, FindClientsRequest};

use super::NetworksService;
use crate::dataplane::networks::{Machine, Network};

fn is_same(typed: &str, name: &str) -> bool {
    typed.eq_ignore_ascii_case(name) || !typed.is_ascii() && typed.to_lowercase() == name.to_lowercase()
}

impl NetworksService {
    /// Blocks if the request asks when clients were last seen.
    pub(super) fn clients(&self, request: &FindClientsRequest) -> Vec<Client> {
        let keys: Vec<NodePublic> =
            request.keys.iter().filter_map(|key| Some(NodePublic::from_bytes(key[..].try_into().ok()?))).collect();
        let mut clients = if !request.name.is_empty() {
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
        let mut clients = Vec::new();
        for network in self.registry.networks().all() {
            let mut seen = HashSet::new();
            for roster in network.rosters() {
                for (key, machine) in roster.iter().filter(|(key, machine)| is_same(name, &machine.name) && seen.insert(**key)) {
                    let connected = self.registry.with_active(key, |connection| connection.network == network.id) == Some(true);
                    clients.push(Client { connected, ..self.describe(key, &network, machine) });
                }
            }
        }
        clients
    }

    /// Only the client's own network can name it.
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
        let Some(seen) = request.with_last_seen.then(|| self.usage.last_seen(key)).flatten() else {
            return networks.all().iter().find_map(|network| Some(self.describe(key, network, &network.machine(key)?)));
        };
        let machine = networks.find(&seen.network).and_then(|network| network.machine(key)).unwrap_or(seen.machine);
        let client = self.describe(key, &networks.of_tenant(&seen.network), &machine);
        Some(Client { network: seen.network, last_seen_us: seen.at_us, disconnect_reason: seen.reason, ..client })
    }

    fn describe(&self, key: &NodePublic, network: &Network, Machine { id, name, user }: &Machine) -> Client {
        let key = key.as_bytes().to_vec().into();
        Client {
            machine: Some(networks::Machine { key, id: id.to_string(), name: name.to_string(), user: user.to_string() }),
            network: network.name(),
            peers: network.peers(),
            node: self.name.clone(),
            ..Client::default()
        }
    }
}
