#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::SocketAddr;
use std::sync::Arc;

use causeway_client::Trust;
use causeway_proto::key::NodePrivate;
use tokio::runtime::Handle;

use super::*;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::admission::approvals::Approvals;
use crate::server::admission::cache::Lifetimes;
use crate::server::admission::metrics::AdmissionMetrics;
use crate::server::admission::testing::{Behaviour, Server};

const HOME: &str = "203.0.113.1";
const HEADSCALE: Behaviour = Behaviour::ControlServer { only_from: None };

fn node(address: SocketAddr, approvals: &Arc<Approvals>) -> Cached<VerifyUrl> {
    let url = format!("http://{address}/verify?token=sesame").parse().unwrap();
    let tls = Trust::insecure_for_tests().unwrap().client_config();
    let lifetimes = Lifetimes { allow: Duration::ZERO, deny: Duration::ZERO, stale: Duration::from_secs(3600) };
    let stored = approvals.of(&["url"], lifetimes.stale).with_key_only_flag();
    let source = VerifyUrl::new(url, false, tls, Handle::current(), Tasks::default());
    Cached::new(source, lifetimes, AdmissionMetrics::default(), stored)
}

async fn test(node: &Cached<VerifyUrl>) -> Option<bool> {
    let result = is_headscale(node, &key_url(node.source().url()).unwrap()).await;
    result.inspect(|result| record(node, *result))
}

fn at_home() -> Applicant {
    Applicant { key: NodePrivate::generate().public(), source: HOME.parse().unwrap() }
}

async fn admits_elsewhere(node: &Cached<VerifyUrl>, client: Applicant) -> bool {
    node.decide(Applicant { source: [198, 51, 100, 1].into(), ..client }).await == Decision::Allow
}

#[tokio::test]
async fn headscales_approvals_hold_at_any_address_on_every_node_until_a_denial() {
    let (server, address) = Server::tcp(HEADSCALE).await;
    let (approvals, [phone, deleted]) = (Arc::default(), [at_home(), at_home()]);
    let first = node(address, &approvals);
    for client in [phone, deleted] {
        assert_eq!(first.decide(client).await, Decision::Allow);
    }
    assert_eq!(test(&first).await, Some(true));
    assert!(server.requests().iter().all(|request| request.starts_with("POST") || !request.contains("sesame")));
    server.behave(Behaviour::allow(false));
    assert_ne!(first.decide(deleted).await, Decision::Allow);

    // Another node, or this one after a restart.
    let copy = Arc::<Approvals>::default();
    copy.import(&approvals.export(0, None).answers, Duration::ZERO..Duration::ZERO);
    let second = node(address, &copy);
    for outage in [Behaviour::Close, Behaviour::Answer(502, String::new()), Behaviour::Answer(404, String::new())] {
        server.behave(outage);
        for node in [&first, &second] {
            assert_eq!(test(node).await, None);
            assert!(admits_elsewhere(node, phone).await);
            assert!(!admits_elsewhere(node, deleted).await && !admits_elsewhere(node, at_home()).await);
        }
    }
}

#[tokio::test]
async fn another_service_keeps_its_approvals_by_address_also_in_headscales_place() {
    for other in [Behaviour::allow(true), Behaviour::ControlServer { only_from: Some(HOME) }] {
        let (server, address) = Server::tcp(HEADSCALE).await;
        let (node, phone) = (node(address, &Arc::default()), at_home());
        assert_eq!(test(&node).await, Some(true));
        server.behave(other);
        assert_eq!(node.decide(phone).await, Decision::Allow);
        assert_eq!(test(&node).await, Some(false));
        server.behave(Behaviour::Close);
        assert!(node.decide(phone).await == Decision::Allow && !admits_elsewhere(&node, phone).await);
    }
}

#[test]
fn the_key_is_fetched_beside_verify() {
    let beside = |url: &str| key_url(&url.parse().unwrap()).map(|url| url.to_string());
    assert_eq!(beside("https://[::1]:8080/hs/verify?token=t").unwrap(), "https://[::1]:8080/hs/key?v=9999");
    assert_eq!(beside("https://example.com/admit"), None);
}
