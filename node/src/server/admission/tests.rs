//! Several networks, from their configuration to the rechecks of connected clients.

#![allow(clippy::unwrap_used, reason = "tests")]

mod link;
mod order;
mod outages;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::Finding;
use causeway_proto::key::NodePrivate;
use causeway_rpc::wire::networks::{Machine, NameList};
use causeway_secret_file::atomic_file::{self, Mode};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::config::AdmissionSection;
use super::testing::{Behaviour, Server};
use super::*;
use crate::base::config::{Check, Files};
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::clients::{ClientFacts, Registration, Registry, Software};
use crate::dataplane::networks::Client;
use crate::dataplane::networks::pushed::PushedNames;
use crate::testing::LoneNode;

/// Below the deadline of an admission URL, so a login that waits for a silent one fails the test.
const NOT_DELAYED: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(60);

/// The default network is open unless `text` restricts or closes it.
fn settings(text: &str) -> Result<config::Admission, String> {
    let text = &format!("open = true\n{text}");
    let mut check = Check::new(Files::Here);
    let settings = check.section("admission", &toml::from_str::<AdmissionSection>(text).map_err(|error| error.to_string())?);
    check.problems.first().map_or(Ok(settings), |problem| Err(problem.to_string()))
}

fn key() -> NodePublic {
    NodePrivate::generate().public()
}

fn by_url(name: &str, address: SocketAddr) -> String {
    format!("[[networks]]\nname = '{name}'\nverify_url = 'http://{address}/'\n")
}

/// Restricts the default network. It must precede the named ones.
fn default_by_url(address: SocketAddr) -> String {
    format!("sources = ['verify_url']\nverify_url = 'http://{address}/'\n")
}

fn times_asked(server: &Server, key: NodePublic) -> usize {
    server.requests().iter().filter(|request| request.contains(&key.to_text())).count()
}

fn by_list(name: &str, dir: &Path, keys: &[NodePublic]) -> String {
    fs::write(dir.join(name), keys.iter().map(|key| format!("{} {name}-laptop, ann\n", key.to_text())).collect::<String>())
        .unwrap();
    format!("[[networks]]\nname = '{name}'\nallow_file = '{}'\n", dir.join(name).display())
}

struct Node {
    policy: Arc<Policy>,
    registry: Arc<Registry>,
    data_dir: tempfile::TempDir,
}

impl Node {
    fn start(text: &str) -> Self {
        let (registry, tasks, runtime) = (LoneNode::default().registry, Tasks::default(), Handle::current());
        let policy = Policy::new(&settings(text).unwrap(), Arc::clone(registry.networks()), runtime.clone(), tasks.clone());
        tasks.spawn_on(&runtime, watch::services(Arc::clone(&policy), tasks.cancel.clone()));
        tasks.spawn_on(&runtime, watch::clients(Arc::clone(&policy), Arc::clone(&registry), tasks.cancel.clone()));
        Self { policy, registry, data_dir: tempfile::tempdir().unwrap() }
    }

    async fn network_of(&self, key: NodePublic) -> Result<String, Denial> {
        let id = self
            .policy
            .network_of(Applicant { key, source: Ipv4Addr::LOCALHOST.into() }, "")
            .await
            .map_err(|denied| denied.denial)?;
        Ok(self.registry.networks().get(id).unwrap().name())
    }

    async fn promptly(&self, key: NodePublic) -> String {
        timeout(NOT_DELAYED, self.network_of(key)).await.expect("the login was delayed").unwrap()
    }

    fn connect(&self, key: NodePublic, network: &str) -> Registration {
        let networks = self.registry.networks();
        let membership = networks.join(networks.find(network).unwrap(), Client::Derp(key), false).unwrap();
        let (facts, now) = (ClientFacts::ordinary(key, (Ipv4Addr::LOCALHOST, 1).into()), Instant::now().into_std());
        self.registry.register_with(facts, Software::default(), membership, CancellationToken::new(), now).unwrap()
    }

    /// Reports these machines as the link of `network` would, each with its expiry time or 0.
    fn report(&self, network: &str, machines: &[(NodePublic, u64)]) {
        let machine = |(key, at_us): &(NodePublic, u64)| Machine {
            key: key.as_bytes().to_vec().into(),
            expires_us: Some(*at_us),
            ..Machine::default()
        };
        let list = NameList { machines: machines.iter().map(machine).collect(), ..NameList::default() };
        PushedNames::new(self.data_dir.path()).replace(&self.registry.networks().find(network).unwrap(), &list).1.unwrap();
    }

    async fn findings(&self, count: usize) -> Vec<Finding> {
        let (started, mut ticks) = (Instant::now(), tokio::time::interval(Duration::from_millis(50)));
        loop {
            let findings = self.policy.findings();
            if findings.len() == count {
                return findings;
            }
            assert!(ticks.tick().await < started + DEADLINE, "{findings:#?}");
        }
    }

    fn name_of(&self, key: NodePublic, network: &str) -> Option<[String; 3]> {
        let machine = self.registry.networks().find(network)?.machine(&key)?;
        Some([machine.id, machine.name, machine.user].map(String::from))
    }
}

async fn disconnected(client: &Registration) {
    timeout(DEADLINE, client.connection().cancel().cancelled()).await.expect("the client stays connected");
}

#[tokio::test]
async fn a_client_belongs_to_the_first_network_that_admits_it() {
    let (dir, [both, second, banned, stranger]) = (tempfile::tempdir().unwrap(), [(); 4].map(|()| key()));
    fs::write(dir.path().join("deny"), banned.to_text()).unwrap();
    let ban = format!("sources = ['deny_file']\ndeny_file = '{}'\n", dir.path().join("deny").display());
    let networks = by_list("a", dir.path(), &[both, banned]) + &by_list("b", dir.path(), &[both, second]);
    let node = Node::start(&format!("{ban}{networks}"));
    assert_eq!([node.promptly(both).await, node.promptly(second).await, node.promptly(stranger).await], ["a", "b", "default"]);
    assert_eq!(node.network_of(banned).await, Err(Denial::Listed));
    assert_eq!(node.name_of(second, "b").unwrap(), ["", "b-laptop", "ann"]);

    let (member, guest) = (node.connect(second, "b"), node.connect(stranger, "default"));
    node.policy.set(&settings(&format!("default_network = false\n{ban}{networks}")).unwrap());
    disconnected(&guest).await;
    assert!(node.network_of(stranger).await.is_err() && member.connection().closed_because().is_none());
}

#[tokio::test]
async fn a_later_source_does_not_learn_the_keys_of_an_earlier_network() {
    let (dir, member, (server, address)) = (tempfile::tempdir().unwrap(), key(), Server::tcp(Behaviour::allow(true)).await);
    let node = Node::start(&(by_list("a", dir.path(), &[member]) + &by_url("b", address)));
    assert_eq!((node.promptly(member).await.as_str(), server.connections()), ("a", 0));
}

#[tokio::test]
async fn a_silent_source_delays_neither_logins_nor_revocations_of_other_networks() {
    let (dir, [listed, verified, guest]) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| key()));
    let ((silent, a), (answering, c)) = (Server::tcp(Behaviour::allow(false)).await, Server::tcp(Behaviour::allow(false)).await);
    let uncached = "allow_seconds = 0\ndeny_seconds = 0\nrecheck_seconds = 1\n";
    let node = Node::start(&[uncached, &by_url("a", a), &by_list("b", dir.path(), &[listed]), &by_url("c", c)].concat());
    assert_eq!(node.promptly(guest).await, "default");

    silent.behave(Behaviour::Silence);
    assert_eq!([node.promptly(listed).await, node.promptly(guest).await], ["b", "default"]);
    answering.behave(Behaviour::allow(true));
    assert_eq!(node.promptly(verified).await, "c");
    let revoked = node.connect(verified, "c");
    answering.behave(Behaviour::allow(false));
    timeout(NOT_DELAYED, disconnected(&revoked)).await.expect("the revocation was delayed");
}

#[tokio::test]
async fn a_client_moves_once_an_overtaken_network_admits_it() {
    let (dir, client, (server, address)) = (tempfile::tempdir().unwrap(), key(), Server::tcp(Behaviour::Close).await);
    let node = Node::start(&(by_url("a", address) + &by_list("b", dir.path(), &[client])));
    let connection = node.connect(client, &node.promptly(client).await);
    assert_eq!(connection.connection().network, NetworkId::of("b"));
    server.behave(Behaviour::allow(true));
    disconnected(&connection).await;
    assert_eq!(node.promptly(client).await, "a");
}

#[tokio::test]
async fn an_open_default_network_does_not_take_the_new_clients_of_a_slow_one() {
    let answer = Arc::new(Notify::new());
    let (server, address) = Server::tcp(Behaviour::AllowWhen(Arc::clone(&answer))).await;
    let node = Node::start(&by_url("a", address));
    let mut login = Box::pin(node.network_of(key()));
    assert!(timeout(Duration::from_millis(500), &mut login).await.is_err());
    answer.notify_one();
    assert_eq!((login.await.unwrap().as_str(), server.requests().len()), ("a", 1));
}

#[tokio::test]
async fn adding_a_network_during_an_outage_keeps_the_approvals_of_the_others() {
    let (dir, client, (server, address)) = (tempfile::tempdir().unwrap(), key(), Server::tcp(Behaviour::allow(true)).await);
    let node = Node::start(&by_url("a", address));
    assert_eq!(node.promptly(client).await, "a");
    server.behave(Behaviour::Close);
    node.policy.set(&settings(&(by_url("a", address) + &by_list("b", dir.path(), &[key()]))).unwrap());
    assert_eq!(node.promptly(client).await, "a");
}

#[tokio::test]
async fn tailscales_api_admits_and_names_the_valid_devices_of_a_tailnet() {
    let (dir, [laptop, expired, unauthorised, added]) = (tempfile::tempdir().unwrap(), [(); 4].map(|()| key()));
    let devices = json!([
        { "nodeKey": laptop, "nodeId": "n1", "name": "laptop.tail1.ts.net", "user": "ann@example.com", "expires": "0001-01-01T00:00:00Z" },
        { "nodeKey": expired, "hostname": "phone", "expires": "2020-01-01T00:00:00Z", "keyExpiryDisabled": false },
        { "nodeKey": unauthorised, "authorized": false, "expires": "" },
        { "nodeKey": null },
    ]);
    let (api, address) = Server::tcp(Behaviour::TailscaleApi(devices.to_string())).await;
    let secret = dir.path().join("secret");
    atomic_file::replace(&secret, b"wrong", Mode::Masked(0o600)).unwrap();
    let node = Node::start(&format!(
        "default_network = false\ntailscale_api_url = 'http://{address}/'\n[[networks]]\nname = 'a'\ntailscale_client_id = 'id'\n\
         tailscale_client_secret_file = '{}'",
        secret.display()
    ));
    assert!(node.network_of(laptop).await.is_err_and(Denial::is_outage));

    atomic_file::replace(&secret, b"sesame\r\n", Mode::Masked(0o600)).unwrap();
    let decisions = futures::future::join_all([laptop, expired, unauthorised].map(|key| node.network_of(key))).await;
    assert_eq!(decisions, [Ok("a".to_owned()), Err(Denial::NotListed), Err(Denial::NotListed)]);
    assert_eq!(node.name_of(laptop, "a").unwrap(), ["n1", "laptop", "ann@example.com"]);
    assert_eq!(node.name_of(expired, "a").unwrap(), ["", "phone", ""]);

    // A flood of unknown keys shares one fetch, which finds the new device and revokes the removed one.
    let (connection, requests) = (node.connect(laptop, "a"), api.requests().len());
    api.behave(Behaviour::TailscaleApi(json!([{ "nodeKey": added, "hostname": "nas" }]).to_string()));
    let logins = (0..100).map(|number| node.network_of(if number == 0 { added } else { key() }));
    assert_eq!(futures::future::join_all(logins).await.into_iter().flatten().collect::<Vec<_>>(), ["a"]);
    assert_eq!(api.requests().len(), requests + 1);
    disconnected(&connection).await;
    api.behave(Behaviour::Silence);
    assert_eq!(node.promptly(added).await, "a");
}

#[tokio::test]
async fn tailscaled_names_its_peers() {
    let (dir, peer) = (tempfile::tempdir().unwrap(), key());
    let status = json!({
        "BackendState": "Running",
        "Peer": { "any": { "ID": "n7", "PublicKey": peer, "DNSName": "nas.tail1.ts.net.", "HostName": "NAS", "UserID": 3 } },
        "User": { "3": { "LoginName": "ann@example.com" } },
    });
    let (socket, _daemon) =
        (dir.path().join("socket"), Server::unix(Behaviour::Answer(200, status.to_string()), &dir.path().join("socket")));
    let node = Node::start(&format!("[[networks]]\nname = 'a'\ntailscaled_socket = '{}'", socket.display()));
    let named = async {
        while node.name_of(peer, "a").is_none() {
            assert_eq!(node.promptly(key()).await, "a");
        }
    };
    timeout(DEADLINE, named).await.unwrap();
    assert_eq!(node.name_of(peer, "a").unwrap(), ["n7", "nas", "ann@example.com"]);
}

#[test]
fn a_wrong_network_is_refused_with_its_field() {
    for (networks, expected) in [
        ("{ verify_url = 'https://a.example/' }", "admission.networks[0].name: invalid name"),
        ("{ name = 'default' }", "admission.networks[0].name: \"default\" is the network of [admission]"),
        ("{ name = 'a' }, { name = 'a' }", "admission.networks[1].name: conflicts"),
        ("{ name = 'a', peers = ['b'] }", "admission.networks[0].peers: unknown network \"b\""),
        ("{ name = 'a', verify_url = 'http://a.example/' }", "admission.networks[0].verify_url: uses plain HTTP"),
        ("{ name = 'a', deny_file = 'deny' }", "admission.networks[0].deny_file: alone would admit"),
        ("{ name = 'a', rate_bits_per_second = 100 }", "admission.networks[0].rate_bits_per_second: 100 is too low"),
        ("{ name = 'a', tailscale_client_id = 'id' }", "admission.networks[0].tailscale_client_secret_file: must be set"),
    ] {
        let error = settings(&format!("networks = [{networks}]")).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}
