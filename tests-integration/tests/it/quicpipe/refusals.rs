//! What a relay does not do. Items 2, 5, 6, 9, 11 and 15.

use causeway_client::quicpipe::RegisterError;
use tokio::net::UdpSocket;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn nobody_registers_without_a_token_or_with_the_key_of_another() -> anyhow::Result<()> {
    let (cluster, peers) = fleet(1, 2, &[]).await?;
    let relay_at = |node| relay(&cluster, node).map(|relay| Peer::at(relay).trust(peers.trust.clone()));
    let key = PeerKey::generate();
    let owner = relay_at("a-1")?.key(key.clone()).token(peers.token("owner")).register(&peers.tasks, &peers.cancel).await?;
    let name = owner.registration().to_string();
    wait_for("the other node knows of the peer", DEADLINE, async || {
        Ok(cluster.causeway("a-2", &["quicpipe", "get", &name]).await?.status.success().then_some(()))
    })
    .await?;
    for (node, token, status) in [
        ("a-1", None, 401),
        ("a-1", Some("nonsense".to_owned()), 403),
        ("a-1", Some(peers.token("thief")), 409),
        // The nodes ask each other.
        ("a-2", Some(peers.token("thief")), 409),
    ] {
        let mut thief = relay_at(node)?.key(key.clone());
        if let Some(token) = &token {
            thief = thief.token(token);
        }
        let refused = thief.register(&peers.tasks, &peers.cancel).await;
        ensure!(
            matches!(&refused, Err(RegisterError::Refused { status: said, .. }) if *said == status),
            "{token:?}: {refused:?}"
        );
    }
    // A tenant with one place.
    let in_tenant = async |subject| {
        let mut claims = Peers::claims(subject);
        (claims.tenant, claims.tenant_regs) = ("small".to_owned(), Some(1));
        let peer = relay_at("a-1")?.token(peers.tokens.sign(&claims));
        anyhow::Ok(peer.register(&peers.tasks, &peers.cancel).await)
    };
    let (_stays, refused) = (in_tenant("first").await??, in_tenant("second").await?);
    ensure!(matches!(refused, Err(RegisterError::Refused { status: 429, .. })), "{refused:?}");
    let listed = cluster.causeway_json("a-1", &["quicpipe", "get", &name]).await?;
    ensure!(listed["node"] == "a-1" && listed["subject"] == "owner", "{listed}");
    peers.end().await;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

/// A packet with a long header, as a client sends that does not know whom it calls.
fn long(to: &[u8], from: &[u8]) -> Vec<u8> {
    let mut packet = [&[0xc0, 0, 0, 0, 1, to.len() as u8], to, &[from.len() as u8], from].concat();
    packet.resize(1200, 0);
    packet
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_for_nobody_gets_no_answer() -> anyhow::Result<()> {
    let (cluster, peers) = fleet(1, 1, &[]).await?;
    let called = peers.register(Peer::at(relay(&cluster, "a-1")?)).await?;
    let stranger = UdpSocket::bind("127.0.0.1:0").await?;
    stranger.connect(&cluster.node("a-1").quicpipe).await?;
    let (of_peers, short) = ([0x11; 12], [&[0x40][..], &[0x11; 12], &[0; 20]].concat());
    let mut sent = Vec::new();
    sent.extend((0..=20).map(|len| ("malformed", short[..len].to_vec())));
    sent.push(("malformed", long(&[3; 21], &of_peers)));
    sent.push(("other_ids", long(&[3; 8], &[])));
    sent.push(("other_ids", long(&[3; 20], &of_peers)));
    sent.push(("unknown_source", long(&of_peers, &[])));
    sent.push(("unknown_source", short));
    // For the relay's own endpoint, which knows no such connection.
    sent.push(("relay", [&[0x40][..], PeerKey::generate().relay_id(1).as_bytes(), &[0; 100]].concat()));
    for (_, packet) in &sent {
        stranger.send(packet).await?;
    }
    for outcome in ["malformed", "other_ids", "unknown_source"] {
        let expected = sent.iter().filter(|(counted, _)| *counted == outcome).count() as f64;
        wait_for(outcome, DEADLINE, async || {
            let metrics = cluster.metrics("a-1").await?;
            Ok(metrics.sum("causeway_quicpipe_datagrams_total", &[("outcome", outcome)]).filter(|counted| *counted == expected))
        })
        .await?;
    }

    // The relay goes on.
    let caller = peers.register(Peer::at(relay(&cluster, "a-1")?)).await?;
    let (there, here) = peers.join(&caller, &called).await?;
    exchange(&there, &here, 10_000).await?;
    // By now, the relay's endpoint has served a later packet.
    let answer = stranger.try_recv(&mut [0; 2000]);
    ensure!(answer.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock), "{answer:?}");
    peers.end().await;
    cluster.finish(&["a-1"], &Expected::default()).await
}
