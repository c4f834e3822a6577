//! A restricted default network is asked first, and no other network's source learns of its clients.

use super::*;

const UNCACHED: &str = "allow_seconds = 0\ndeny_seconds = 0\nstale_seconds = 0\nrecheck_seconds = 1\n";

/// Starts a node with a default network that admits `own`, and the network `acme`, which claims every client.
async fn beside_acme(fields: &str, own: &[NodePublic]) -> (Node, Server, Server) {
    let (default, address) = Server::tcp(Behaviour::Members(own.to_vec())).await;
    let (acme, acme_address) = Server::tcp(Behaviour::allow(true)).await;
    (Node::start(&[fields, &default_by_url(address), &by_url("acme", acme_address)].concat()), default, acme)
}

#[tokio::test]
async fn neither_rechecks_nor_a_link_reveal_a_client_of_the_default_network() {
    let [own, guest] = [(); 2].map(|()| key());
    let (node, _default, acme) = beside_acme(UNCACHED, &[own]).await;
    node.report("acme", &[(own, 0), (guest, 0)]);
    assert_eq!([node.promptly(own).await, node.promptly(guest).await], ["default", "acme"]);
    let _connections = (node.connect(own, "default"), node.connect(guest, "acme"));
    assert!(node.findings(1).await[0].message.contains("networks default and acme both admit"));
    node.report("acme", &[(guest, 0)]);
    node.findings(0).await;
    acme.asked(3).await;
    assert_eq!(times_asked(&acme, own), 0);
}

#[tokio::test]
async fn a_slow_default_network_is_not_overtaken() {
    let (node, default, acme) = beside_acme("", &[]).await;
    let answer = Arc::new(Notify::new());
    default.behave(Behaviour::AllowWhen(Arc::clone(&answer)));
    let mut login = Box::pin(node.network_of(key()));
    assert!(timeout(Duration::from_millis(2_500), &mut login).await.is_err());
    answer.notify_one();
    assert_eq!((login.await.unwrap().as_str(), acme.connections()), ("default", 0));
}

#[tokio::test]
async fn an_outage_of_the_default_network_neither_reveals_its_clients_nor_locks_out_others() {
    let check = async |outage: Behaviour, fail_open: bool| {
        let [own, listed, guest, newcomer] = [(); 4].map(|()| key());
        let (node, default, acme) = beside_acme(&format!("{UNCACHED}fail_open = {fail_open}\n"), &[own, listed]).await;
        assert_eq!([node.promptly(own).await, node.promptly(guest).await], ["default", "acme"]);
        node.report("default", &[(listed, 0)]);
        default.behave(outage);
        let placed = tokio::join!(node.network_of(own), node.network_of(listed), node.promptly(guest), node.network_of(newcomer));
        let stays = if fail_open { Ok("default".to_owned()) } else { Err(Denial::UrlUnreachable) };
        assert_eq!(placed, (stays.clone(), stays.clone(), "acme".to_owned(), Ok("acme".to_owned())));
        assert_eq!([own, listed].map(|key| times_asked(&acme, key)), [0, 0]);

        // Failing open admits only the clients that no other network has.
        acme.behave(Behaviour::Close);
        assert_eq!(node.network_of(guest).await, Err(Denial::UrlUnreachable));
        acme.behave(Behaviour::allow(false));
        assert_eq!(node.network_of(key()).await, stays);
    };
    tokio::join!(check(Behaviour::Close, false), check(Behaviour::Close, true), check(Behaviour::Silence, false));
}

#[tokio::test]
async fn a_client_of_two_networks_moves_to_the_default_one() {
    let both = key();
    let (node, default, acme) = beside_acme(UNCACHED, &[]).await;
    let connection = node.connect(both, &node.promptly(both).await);
    default.behave(Behaviour::Members(vec![both]));
    disconnected(&connection).await;
    assert!(node.findings(1).await[0].message.ends_with("reaches only default"));
    acme.behave(Behaviour::Silence);
    assert_eq!(node.promptly(both).await, "default");
}

#[tokio::test]
async fn a_preview_sends_the_default_networks_clients_to_no_other_url() {
    let own = key();
    let (_default, address) = Server::tcp(Behaviour::Members(vec![own])).await;
    let (acme, acme_address) = Server::tcp(Behaviour::allow(true)).await;
    let node = Node::start(&default_by_url(address));
    let _connection = node.connect(own, &node.promptly(own).await);
    let closed = "default_network = false\n".to_owned();
    for (proposal, refused_and_moved) in [
        (default_by_url(address) + &by_url("acme", acme_address), (0, 0)),
        (closed.clone() + &by_url("acme", acme_address), (1, 0)),
        (closed + &by_url("acme", acme_address) + &by_url("main", address), (0, 1)),
    ] {
        let effect = node.policy.preview(&settings(&proposal).unwrap(), &node.registry.connections()).await;
        assert_eq!((effect.refused, effect.moved), refused_and_moved, "{proposal}");
    }
    assert_eq!(times_asked(&acme, own), 0);
}
