//! What a link's list of machines changes, long before the caches expire.

use super::*;
use crate::base::lifecycle::clock::wall_clock_us;

const LONG_AGO: u64 = 1;

#[tokio::test]
async fn an_unlisted_key_is_rechecked_once_and_its_denial_outlasts_an_outage() {
    let all @ [deleted, offline, never_listed, kept, last] = [(); 5].map(|()| key());
    let (server, address) = Server::tcp(Behaviour::Members(all.to_vec())).await;
    let node = Node::start(&format!("deny_seconds = 0\n{}", default_by_url(address)));
    for key in all {
        node.promptly(key).await;
    }
    let connections = [deleted, never_listed, kept, last].map(|key| node.connect(key, "default"));

    // An outage disconnects nobody, and the recheck is repeated.
    server.behave(Behaviour::Answer(503, String::new()));
    node.report("default", &[(last, 0)]);
    server.asked(all.len() + 4).await;
    assert!(connections.iter().all(|client| client.connection().closed_because().is_none()));
    server.behave(Behaviour::Members(vec![kept]));
    disconnected(&connections[0]).await;
    disconnected(&connections[1]).await;

    node.report("default", &[]);
    disconnected(&connections[3]).await;
    assert_eq!(times_asked(&server, kept), 3, "its login, the failed recheck, and one more");
    server.behave(Behaviour::Close);
    for key in [deleted, offline, never_listed] {
        assert_eq!(node.network_of(key).await, Err(Denial::UrlUnreachable));
    }
    assert!(node.promptly(kept).await == "default" && connections[2].connection().closed_because().is_none());
}

#[tokio::test]
async fn an_expiry_denies_a_key_in_its_own_network_until_it_is_renewed() {
    let [expired, due, foreign] = [(); 3].map(|()| key());
    let (_default, address) = Server::tcp(Behaviour::Members(vec![expired, due])).await;
    let (_acme, acme_address) = Server::tcp(Behaviour::Members(vec![foreign])).await;
    let node = Node::start(&(default_by_url(address) + &by_url("acme", acme_address)));
    let connections =
        [(expired, "default"), (due, "default"), (foreign, "acme")].map(|(key, network)| node.connect(key, network));

    node.report("default", &[(expired, LONG_AGO), (due, wall_clock_us() + 2_000_000), (foreign, LONG_AGO)]);
    disconnected(&connections[0]).await;
    disconnected(&connections[1]).await;
    assert_eq!([node.network_of(expired).await, node.network_of(due).await], [Err(Denial::Expired), Err(Denial::Expired)]);
    assert!(node.promptly(foreign).await == "acme" && connections[2].connection().closed_because().is_none());

    node.report("default", &[(expired, 0)]);
    assert_eq!(node.promptly(expired).await, "default");
}

#[tokio::test(start_paused = true)]
async fn a_machine_returns_to_its_network_within_a_minute_of_the_links_last_report() {
    let (dir, machine) = (tempfile::tempdir().unwrap(), key());
    let node = Node::start(&by_list("acme", dir.path(), &[machine]));
    node.report("acme", &[(machine, LONG_AGO)]);
    assert_eq!(node.promptly(machine).await, "default");
    let (connection, reported_at) = (node.connect(machine, "default"), Instant::now());
    disconnected(&connection).await;
    assert!((45..55).contains(&reported_at.elapsed().as_secs()));
    assert_eq!(node.promptly(machine).await, "acme");
}
