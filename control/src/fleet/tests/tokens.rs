//! Join and link tokens, from their creation to a backup.

use causeway_proto::tunnel::ticket::{secret_hash, token_id};
use causeway_rpc::wire::backup::Restoration;
use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::{Redemption, Token, Use};
use futures::future::join_all;

use super::*;

fn token(secret: &str) -> Token {
    let hash = secret_hash(secret.as_bytes());
    Token { id: token_id(&hash), secret_hash: hash.to_vec().into(), uses_max: 2, ..Token::default() }
}

fn link_token(secret: &str) -> Token {
    Token { network: "home".to_owned(), ..token(secret) }
}

fn redemption(secret: &'static str, attempt: u64) -> Redemption {
    let wanted = Use { attempt, host: format!("host-{attempt}"), region_code: "sin".to_owned(), ..Use::default() };
    Redemption { secret: secret.into(), wanted: Some(wanted), ..Redemption::default() }
}

async fn standalone_with(fleet: &TestFleet, name: &str, tokens: &[Token]) -> TestNode {
    let config = |addr| Config { standalone: true, ..fleet.config(name, 1, addr) };
    let node = fleet.try_start(config, None).await.unwrap();
    all_healthy(std::slice::from_ref(&node)).await;
    for token in tokens {
        node.handles.admin.change_tokens(&Action::Create(token.clone())).await.unwrap();
    }
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_redemptions_get_different_names_until_the_token_is_used_up() {
    let fleet = TestFleet::new();
    let expired = Token { expires_at_us: 1, ..token("expired") };
    let node = standalone_with(&fleet, "a1", &[token("join"), link_token("link"), expired]).await;
    let admin = &node.handles.admin;

    let redemptions = [1, 2, 3].map(|attempt| redemption("join", attempt));
    let places = join_all(redemptions.iter().map(|redemption| admin.redeem(redemption))).await;
    let mut names: Vec<String> = places.into_iter().flatten().map(|place| place.node).collect();
    names.sort();
    assert_eq!(names, ["sin-1", "sin-2"]);

    for (secret, expected) in [("join", "used up"), ("expired", "has expired"), ("link", "not one of"), ("other", "not one of")] {
        let why = admin.redeem(&redemption(secret, 4)).await.unwrap_err().to_string();
        assert!(why.contains(expected), "{secret}: {why}");
    }
    node.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_closed_fleet_admits_only_the_node_that_a_use_names() {
    let mut fleet = TestFleet::new();
    let first = standalone_with(&fleet, "a1", &[Token { uses_max: 1, ..token("join") }]).await;
    let admin = &first.handles.admin;
    admin.form_fleet(v1::InitClusterRequest::default()).await.unwrap();
    assert_eq!(first.cluster().join_policy, "closed");
    fleet.seeds = vec![first.addr.to_string()];
    let named = |attempt, node_id| {
        let wanted = Use { attempt, node_id, node: "b1".to_owned(), region_code: "r2".to_owned(), ..Use::default() };
        Redemption { wanted: Some(wanted), ..redemption("join", attempt) }
    };
    admin.redeem(&named(1, 0)).await.unwrap();

    // It has the mesh key and the reserved name.
    let second = fleet.start("b1", 2).await;
    eventually("a refusal", async || second.cluster().problems.concat().contains("needs a token")).await;
    assert!(!second.handles.view.hears(first.id()), "it follows the presence of a member");

    admin.redeem(&named(2, second.id().0)).await.unwrap();
    assert!(admin.redeem(&named(3, 7)).await.unwrap_err().to_string().contains("used up"));
    let nodes = [first, second];
    all_healthy(&nodes).await;

    // The evicted server still has the mesh key, so the fleet stays closed when no token is left.
    let admin = &nodes[0].handles.admin;
    admin.evict_node("b1", ANY_COST).await.unwrap();
    admin.change_tokens(&Action::Revoke(token("join").id)).await.unwrap();
    admin.form_fleet(v1::InitClusterRequest::default()).await.unwrap();
    assert_eq!(nodes[0].cluster().join_policy, "closed");
    nodes.into_iter().for_each(|node| drop(node.kill()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_backup_restores_only_the_link_tokens_that_are_not_revoked() {
    let fleet = TestFleet::new();
    let source = standalone_with(&fleet, "a1", &[token("join"), link_token("kept"), link_token("revoked")]).await;
    let items = source.handles.admin.export().items;

    let target = standalone_with(&fleet, "b1", &[link_token("revoked")]).await;
    let admin = &target.handles.admin;
    admin.change_tokens(&Action::Revoke(link_token("revoked").id)).await.unwrap();
    admin.restore(Restoration { items, mesh_key: String::new() }).await.unwrap();
    assert_eq!(admin.tokens(), [link_token("kept")]);
    source.kill();
    target.kill();
}
