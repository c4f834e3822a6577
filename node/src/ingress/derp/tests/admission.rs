//! Admission as clients meet it: at login, and while they are connected.

use std::fs;
use std::path::{Path, PathBuf};

use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::*;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::admission::cache::Lifetimes;
use crate::server::admission::config::{self, AdmissionSource};
use crate::server::admission::list::{KeyList, ListKind};
use crate::server::admission::testing::{Behaviour, Server};
use crate::server::admission::{Denial, Policy, watch};

const FORGETFUL: Lifetimes = Lifetimes { allow: Duration::ZERO, deny: Duration::ZERO, stale: Duration::ZERO };

/// A node that asks `sources`, and decides again every `recheck`.
async fn node(sources: Vec<AdmissionSource>, recheck: Duration) -> (TestNode, Arc<Policy>) {
    let config = config::Admission { sources, fail_open: false, lifetimes: FORGETFUL, recheck, networks: Default::default() };
    let policy = Policy::new(&config, Arc::default(), Handle::current(), Tasks::default());
    let node = TestNode::start_with(Arc::<Policy>::clone(&policy)).await;
    let cancel = node.server.parts.cancel.clone();
    node.tracker.spawn(watch::lists(Arc::clone(&policy), cancel.clone()));
    node.tracker.spawn(watch::clients(Arc::clone(&policy), Arc::clone(&node.server.parts.registry), cancel));
    (node, policy)
}

fn write(path: &Path, keys: &[&NodePrivate]) {
    let text: Vec<String> = keys.iter().map(|key| key.public().to_text()).collect();
    fs::write(path, text.join("\n")).unwrap();
}

fn file(dir: &tempfile::TempDir, keys: &[&NodePrivate]) -> (PathBuf, Arc<KeyList>) {
    let path = dir.path().join("keys");
    write(&path, keys);
    let list = Arc::new(KeyList::load(&path).unwrap());
    (path, list)
}

impl TestNode {
    /// Logs in; `None` if the server closes instead.
    async fn try_login(&self, key: &NodePrivate) -> Option<Client> {
        let io = self.dial(true, None).await;
        self.login_over(Box::new(io), key.clone(), ClientInfo::current()).await
    }
}

fn url(address: SocketAddr) -> AdmissionSource {
    let tls = causeway_client::Trust::insecure_for_tests().unwrap().client_config();
    AdmissionSource::VerifyUrl { url: format!("http://{address}/").parse().unwrap(), tls }
}

#[tokio::test]
async fn a_changed_list_holds_for_logins_and_closes_who_is_connected() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c] = [(); 3].map(|()| NodePrivate::generate());
    let (path, list) = file(&dir, &[&a, &b]);
    let (node, policy) = node(vec![AdmissionSource::AllowFile(list)], Duration::from_secs(3_600)).await;
    let (mut stays, mut goes) = (node.try_login(&a).await.unwrap(), node.try_login(&b).await.unwrap());
    assert!(node.try_login(&c).await.is_none());
    let mut mesh = node.derper().await;
    // A bad file changes nothing.
    fs::write(&path, "nonsense").unwrap();
    node.until("the bad list is noticed", |_| policy.metrics().reloads_that_were(false) == 1).await;
    goes.settle().await;
    write(&path, &[&a, &c]);
    assert_eq!(goes.next().await, None, "at once");
    node.until("counted", |node| node.server.metrics.ended_for("not_admitted") == 1).await;
    assert!(node.try_login(&b).await.is_none() && node.try_login(&c).await.is_some());
    stays.settle().await;
    mesh.settle().await;
    assert_eq!(policy.metrics().refused_for(Denial::NotListed), 2);
    assert_eq!(node.server.metrics.refused_for("denied"), 2);
}

#[tokio::test]
async fn connected_clients_are_decided_on_again_but_an_outage_closes_nobody() {
    let (server, address) = Server::tcp(Behaviour::allow(true)).await;
    let (node, policy) = node(vec![url(address)], Duration::from_millis(20)).await;
    let mut client = node.try_login(&NodePrivate::generate()).await.unwrap();
    let answer = |status, body: &str| Behaviour::Answer(status, body.to_owned());
    for behaviour in [
        Behaviour::Close,
        answer(503, ""),
        answer(404, "404 page not found"),
        answer(429, ""),
        answer(200, "<html>Log in</html>"),
        answer(200, r#"{"error":"no such table"}"#),
        Behaviour::Raw(b"HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n".to_vec()),
        Behaviour::Raw(b"HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\n{\"Allow\":fal".to_vec()),
    ] {
        server.behave(behaviour);
        let before = policy.metrics().rechecks();
        node.until("decided on again", |_| policy.metrics().rechecks() >= before + 3).await;
        client.settle().await;
        assert!(node.try_login(&NodePrivate::generate()).await.is_none(), "a stranger is not let in meanwhile");
    }
    server.behave(Behaviour::allow(false));
    assert_eq!(client.next().await, None);
    node.until("counted", |node| node.server.metrics.ended_for("not_admitted") == 1).await;
}

#[tokio::test]
async fn a_daemon_that_knows_nobody_yet_closes_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("tailscaled.sock");
    let daemon = Server::unix(Behaviour::Daemon("Running", 200), &socket);
    let (node, policy) = node(vec![AdmissionSource::Tailscaled(socket)], Duration::from_millis(20)).await;
    let mut client = node.try_login(&NodePrivate::generate()).await.unwrap();
    for state in ["NoState", "Starting", "NeedsLogin", "Stopped"] {
        daemon.behave(Behaviour::Daemon(state, 404));
        let before = policy.metrics().rechecks();
        node.until("decided on again", |_| policy.metrics().rechecks() >= before + 3).await;
        client.settle().await;
        assert!(node.try_login(&NodePrivate::generate()).await.is_none(), "a stranger is not let in meanwhile");
    }
    daemon.behave(Behaviour::Daemon("Running", 404));
    assert_eq!(client.next().await, None);
}

#[tokio::test]
async fn a_newly_blocked_client_is_closed_whatever_else_is_in_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let [stays, blocked, blocked_before] = [(); 3].map(|()| NodePrivate::generate());
    let (path, list) = file(&dir, &[&blocked_before]);
    let (node, policy) = node(vec![AdmissionSource::DenyFile(list)], Duration::from_secs(3_600)).await;
    let (mut stays, mut goes) = (node.try_login(&stays).await.unwrap(), node.try_login(&blocked).await.unwrap());
    // Saved by Notepad, with a truncated key on the second line.
    let text = format!("\u{feff}\"{}\", Ada\r\nnodekey:12\r\n", blocked.public().to_text());
    fs::write(&path, text).unwrap();
    assert_eq!(goes.next().await, None);
    stays.settle().await;
    assert!(node.try_login(&blocked).await.is_none() && node.try_login(&blocked_before).await.is_none());
    assert_eq!(policy.metrics().reloads_that_were(false), 1, "somebody has to look at it");
}

#[tokio::test]
async fn what_changes_while_a_login_is_decided_on_holds_for_it_too() {
    let dir = tempfile::tempdir().unwrap();
    let key = NodePrivate::generate();
    let (path, list) = file(&dir, &[]);
    let told = Arc::new(Notify::new());
    let (server, address) = Server::tcp(Behaviour::AllowWhen(Arc::clone(&told))).await;
    let (node, policy) = node(vec![AdmissionSource::DenyFile(list), url(address)], Duration::from_secs(3_600)).await;
    let change = async {
        server.asked(1).await;
        write(&path, &[&key]);
        node.until("the list is read again", |_| policy.metrics().reloads_that_were(true) == 1).await;
        told.notify_one();
    };
    let (client, ()) = futures::join!(node.try_login(&key), change);
    assert!(client.is_none());
    assert_eq!(policy.metrics().refused_for(Denial::Listed), 1);
    assert_eq!(node.server.parts.registry.key_count(), 0);
}

#[tokio::test]
async fn invalid_app_names_are_cleaned_and_denied_ones_are_refused_and_disconnected() {
    let dir = tempfile::tempdir().unwrap();
    let (path, list) = file(&dir, &[]);
    let (node, _policy) = node(vec![AdmissionSource::DenyFile(list)], Duration::from_secs(3_600)).await;
    let login = async |app_name: &str| {
        let info = ClientInfo { app_name: app_name.to_owned(), ..ClientInfo::current() };
        node.login_over(Box::new(node.dial(true, None).await), NodePrivate::generate(), info).await
    };
    for (invalid, cleaned) in [("a".repeat(33).as_str(), "a".repeat(32).as_str()), ("caf\u{e9}", "caf?"), ("a\nb", "a?b")] {
        let (key, info) = (NodePrivate::generate(), ClientInfo { app_name: invalid.to_owned(), ..ClientInfo::current() });
        let public = key.public();
        let _client = node.login(key, info).await;
        let name = node.server.parts.registry.with_active(&public, |active| active.software.app_name.clone());
        assert_eq!(name.as_deref(), Some(cleaned));
    }
    let (mut stays, mut goes) = (login(&"~".repeat(32)).await.unwrap(), login("scanner").await.unwrap());
    fs::write(&path, "app: scanner # too noisy\napp:\n").unwrap();
    assert!(KeyList::load_as(&path, ListKind::Allow).is_err(), "only a deny list names apps");
    assert_eq!(goes.next().await, None);
    assert!(login("scanner").await.is_none());
    assert_eq!(node.server.metrics.refused_for("denied_app_name"), 1);
    stays.settle().await;
    // Mesh peers are exempt, also from the empty name.
    node.derper().await.settle().await;
}
