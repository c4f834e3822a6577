//! The finding `admission_unavailable`, for each kind of source.

use causeway_proto::checks::{Code, Severity};
use causeway_rpc::wire::peer;

use super::*;

impl Node {
    fn probing(text: &str) -> Self {
        let (node, tasks) = (Self::start(text), Tasks::default());
        tasks.spawn_on(&Handle::current(), watch::outages(Arc::clone(&node.policy), tasks.cancel.clone()));
        tasks.spawn_on(&Handle::current(), watch::lists(Arc::clone(&node.policy), tasks.cancel.clone()));
        node
    }
}

fn assert_finding(finding: &Finding, severity: Severity, parts: &[&str]) {
    assert_eq!((finding.code, finding.severity), (Code::AdmissionUnavailable, severity), "{finding:?}");
    assert!(parts.iter().all(|part| finding.message.contains(part)) && !finding.message.contains("sesame"), "{finding:?}");
}

fn by_api(dir: &Path, address: SocketAddr) -> String {
    let secret = dir.join("secret");
    atomic_file::replace(&secret, b"sesame", Mode::Masked(0o600)).unwrap();
    format!(
        "tailscale_api_url = 'http://{address}/'\n[[networks]]\nname = 'api'\ntailscale_client_id = 'id'\n\
         tailscale_client_secret_file = '{}'\n",
        secret.display()
    )
}

#[tokio::test]
async fn every_kind_of_source_is_reported_and_recovers_without_a_login() {
    let dir = tempfile::tempdir().unwrap();
    let [socket, list] = ["socket", "list"].map(|name| dir.path().join(name));
    let (api, api_address) = Server::tcp(Behaviour::Answer(401, r#"{"message":"revoked"}"#.into())).await;
    let (missing, missing_address) = Server::tcp(Behaviour::Answer(404, String::new())).await;
    let (forbidding, forbidding_address) = Server::tcp(Behaviour::Answer(403, String::new())).await;
    let (closing, address) = Server::tcp(Behaviour::Close).await;
    let text = [
        format!("sources = ['verify_url']\nverify_url = 'http://{address}/sesame?token=sesame'\nfail_open = true\n"),
        by_api(dir.path(), api_address),
        by_url("url", missing_address),
        by_url("strict", forbidding_address),
        format!("[[networks]]\nname = 'daemon'\ntailscaled_socket = '{}'\n", socket.display()),
        by_list("list", dir.path(), &[key()]),
        by_list("empty", dir.path(), &[]),
    ];
    let node = Node::probing(&text.concat());
    fs::remove_file(&list).unwrap();

    let expected = [
        (Severity::Failure, ["network api:", "tailscale_api", "all logins are refused", "revoked; check the OAuth client"]),
        (Severity::Failure, ["network url:", "404", "new clients are refused, and so are known ones", "check the path"]),
        (Severity::Warning, ["network strict:", "403", "has admitted no client yet", "check the path"]),
        (Severity::Failure, ["network daemon:", socket.to_str().unwrap(), "new clients are refused", "socket's directory"]),
        (Severity::Warning, ["network list:", list.to_str().unwrap(), "remain listed: 1", "correct the file"]),
        (Severity::Failure, ["network empty:", "the file is empty", "no client can log in", "correct the file"]),
        (Severity::Failure, ["network default:", &address.to_string(), "ALL clients are admitted", "start the service"]),
    ];
    for (finding, (severity, parts)) in node.findings(expected.len()).await.iter().zip(expected) {
        assert_finding(finding, severity, &parts);
    }

    api.behave(Behaviour::TailscaleApi("[]".into()));
    missing.behave(Behaviour::allow(false));
    forbidding.behave(Behaviour::allow(false));
    closing.behave(Behaviour::allow(false));
    let _daemon = Server::unix(Behaviour::Daemon("Running", 404), &socket);
    for name in ["list", "empty"] {
        by_list(name, dir.path(), &[key()]);
    }
    node.findings(0).await;
}

#[tokio::test]
async fn a_failing_device_api_keeps_its_list_and_a_rate_limit_only_warns() {
    let check = async |behaviour, severity, error| {
        let (dir, member) = (tempfile::tempdir().unwrap(), key());
        let (api, address) = Server::tcp(Behaviour::TailscaleApi(json!([{ "nodeKey": member }]).to_string())).await;
        let node = Node::probing(&format!("allow_seconds = 1\n{}", by_api(dir.path(), address)));
        assert_eq!(node.network_of(member).await.unwrap(), "api");
        api.behave(behaviour);
        assert_finding(&node.findings(1).await[0], severity, &["the last list of devices holds", error]);
        assert_eq!(node.promptly(member).await, "api");
    };
    tokio::join!(
        check(Behaviour::Answer(429, String::new()), Severity::Warning, "429"),
        check(Behaviour::Silence, Severity::Failure, "no response"),
    );
}

#[tokio::test]
async fn admission_is_verified_only_once_the_source_has_answered() {
    let (_server, address) = Server::tcp(Behaviour::allow(true)).await;
    let node = Node::start(&by_url("url", address));
    assert_eq!(node.policy.state(), peer::Admission::Pending);
    node.network_of(key()).await.unwrap();
    assert_eq!(node.policy.state(), peer::Admission::Verified);
}

#[tokio::test]
async fn a_403_is_an_outage_of_a_service_that_denied_properly_before_a_restart() {
    let (server, address) = Server::tcp(Behaviour::allow(false)).await;
    let text = format!("default_network = false\n{}", by_url("url", address));
    let (before, mut stored) = (Node::start(&text), Default::default());
    assert!(before.policy.admits_now().await && before.policy.merge_conforming_urls(&mut stored));

    server.behave(Behaviour::Answer(403, String::new()));
    let after = Node::probing(&text);
    assert!(after.policy.admits_now().await && !after.policy.merge_conforming_urls(&mut stored));
    assert!(!after.policy.admits_now().await);
    assert_finding(&after.findings(1).await[0], Severity::Failure, &["403"]);
}
