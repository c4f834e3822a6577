//! Who can use tunnels, and what an address leads to.

use super::*;

/// A fleet that admits no DERP client.
async fn closed_fleet(regions: u32, sets: &[&str]) -> anyhow::Result<(Cluster, tempfile::NamedTempFile)> {
    let list = tempfile::NamedTempFile::new()?;
    std::fs::write(&list, "# nobody\n")?;
    let file = format!("admission.allow_file='{}'", list.path().display());
    Ok((Cluster::start(regions, 1, &[&["admission.sources=['allow_file']", &file], sets].concat()).await?, list))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_works_on_a_closed_fleet_until_it_is_revoked() -> anyhow::Result<()> {
    let (mut cluster, _list) = closed_fleet(2, &[]).await?;
    let (service, guest) = (Service::start().await?, User::new(cluster.dir(), "guest")?);
    let (alice, bob) = (User::new(cluster.dir(), "alice")?, User::new(cluster.dir(), "bob")?);
    failed_with(&alice.run(&["expose", &service.address], b"").await?, "causeway login")?;
    // Alice's relay is not the node at which the operator types.
    let other_node = cluster.node("b-1").listeners.derp.clone();
    let invitations = [invite(&cluster, "alice", Some(&other_node)).await?, invite(&cluster, "bob", None).await?];
    failed_with(&cluster.causeway("a-1", &["tunnel", "invite", "bob"]).await?, "bob")?;
    failed_with(&alice.run(&["login", &invitations[0][..40]], b"").await?, "invitation")?;
    alice.login(&format!("\u{feff} {}\r\n", invitations[0])).await?;
    bob.login(&invitations[1]).await?;
    invitations.iter().for_each(|invitation| cluster.guard_secret(invitation));

    let (exposed, address) = alice.start(&["expose", &service.address]).await?;
    let (_bobs, bobs_address) = bob.start(&["expose", &service.address]).await?;
    let (mut revoked, mut kept) = (guest.spawn(&["connect", &address])?, guest.spawn(&["connect", &bobs_address])?);
    round_trip(&mut revoked).await?;
    round_trip(&mut kept).await?;
    let uninvited = ["tx3", "expose", "--anyone", &service.address, "--relay", &other_node];
    failed_with(&guest.run(&uninvited, b"").await?, "CAUSEWAY_TLS_CA")?;
    failed_with(&guest.trusting(&cluster).run(&uninvited, b"").await?, "causeway login")?;

    let status = cluster.causeway_json("a-1", &["tunnel", "revoke", "alice"]).await?;
    ensure!(status == serde_json::json!({ "enabled": true, "invitations": ["bob"] }), "{status}");
    failed_with(&exited(exposed).await?, "invitation")?;
    ensure!(service.next_end().await?.is_err(), "the service takes the revoked stream for complete");
    failed_with(&exited(revoked).await?, "causeway")?;
    failed_with(&alice.run(&["expose", &service.address], b"").await?, "invitation")?;
    round_trip(&mut kept).await?;
    succeeded(&finished(kept).await?)?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_is_never_taken_over_unasked() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let invitation = invite(&cluster, "alice", None).await?;
    let (alice, elsewhere) = (User::new(cluster.dir(), "alice")?, User::new(cluster.dir(), "elsewhere")?);
    alice.login(&invitation).await?;
    elsewhere.login(&invitation).await?;
    let (service, private) = (Service::start().await?, Service::start().await?);
    let (first, address) = alice.start(&["expose", &service.address, "--identity", "key.pem"]).await?;
    let (_second, other) = alice.start(&["expose", &private.address]).await?;
    ensure!(other != address, "two services share an address");

    // The same identity, on this machine and on another.
    std::fs::copy(alice.home.join("key.pem"), elsewhere.home.join("key.pem"))?;
    let again = ["expose", &private.address, "--identity", "key.pem"];
    for user in [&alice, &elsewhere] {
        failed_with(&user.run(&again, b"").await?, "--replace")?;
    }
    alice.reaches(&address).await?;
    ensure!(service.next_end().await?? == b"hello");

    let (_replacing, same) = elsewhere.start(&[&again[..], &["--replace"]].concat()).await?;
    ensure!(same == address, "the address depends on more than the identity");
    failed_with(&exited(first).await?, "taken over")?;
    alice.reaches(&address).await?;
    ensure!(private.next_end().await?? == b"hello");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_at_the_other_end_is_named() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let alice = User::new(cluster.dir(), "alice")?;
    alice.login(&invite(&cluster, "alice", None).await?).await?;
    let listener = TcpListener::bind(ANY_PORT).await?;
    let (exposed, address) = alice.start(&["expose", &listener.local_addr()?.to_string()]).await?;

    let mut connect = alice.spawn(&["connect", &address])?;
    connect.stdin.as_mut().context("piped")?.write_u8(1).await?;
    let (mut socket, _) = timeout(DEADLINE, listener.accept()).await??;
    timeout(DEADLINE, socket.read_u8()).await??;
    socket.set_zero_linger()?;
    drop((socket, listener));
    failed_with(&exited(connect).await?, "reset")?;
    failed_with(&alice.run(&["connect", &address], b"").await?, "service does not answer")?;

    signal(&exposed, rustix::process::Signal::TERM)?;
    succeeded(&exited(exposed).await?)?;
    failed_with(&alice.run(&["connect", &address, "--timeout", "3s"], b"").await?, "`causeway expose` is running")?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_counts_for_its_network() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &["admission.networks=[{ name = 'acme' }]"]).await?;
    let (service, alice, guest) =
        (Service::start().await?, User::new(cluster.dir(), "alice")?, User::new(cluster.dir(), "guest")?);
    cluster.causeway_json("a-1", &["tunnel", "enable"]).await?;
    failed_with(&cluster.causeway("a-1", &["tunnel", "invite", "alice", "--network=acne"]).await?, "acme")?;
    let invited = cluster.causeway_json("a-1", &["tunnel", "invite", "alice", "--network=acme"]).await?;
    alice.login(invited["invitation"].as_str().context("an invitation")?).await?;
    let (_exposed, address) = alice.start(&["expose", &service.address]).await?;
    succeeded(&guest.run(&["connect", &address], &vec![7; 1_000_000]).await?)?;

    // With the overhead of the tunnel's TLS and session frames.
    let used = crate::networks::used_by(&cluster, "acme", "alice").await?;
    ensure!(used.iter().all(|bytes| (1_000_000..1_050_000).contains(bytes)), "{used:?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn dedicated_listeners_stay_off_the_derp_port_when_tunnels_are_enabled() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &["tx3.listen=127.0.0.1:0", "turbo.listen=127.0.0.1:0"]).await?;
    let (service, user) = (Service::start().await?, User::new(cluster.dir(), "user")?.trusting(&cluster));
    let [a, b] = ["a-1", "b-1"].map(|node| cluster.node(node));
    let inside = User::new(cluster.dir(), "inside")?;
    std::fs::create_dir_all(inside.home.join(".config/causeway"))?;
    std::fs::write(inside.home.join(".config/causeway/config.toml"), "tls_ca = 'missing.pem'")?;
    let expose = ["tx3", "expose", "--anyone", &service.address, "--relay", &a.tx3];
    failed_with(&inside.run(&expose, b"").await?, "configuration file: tls_ca")?;
    std::fs::remove_file(inside.home.join(".config/causeway/config.toml"))?;
    let (_private, address) = inside.start(&expose).await?;
    let digest = address.parse::<causeway_client::tx3::Address>()?.digest.context("a digest")?;
    let connect = async |at: &str| user.run(&["tx3", "connect", &format!("tx3-rst://{at}/{digest}")], b"").await;
    let other_listener = b.tx3.split('/').nth(2).context("a host")?;
    wait_for("the target at the other listener", DEADLINE, async || {
        Ok(connect(other_listener).await?.status.success().then_some(()))
    })
    .await?;

    user.login(&invite(&cluster, "user", Some(&a.listeners.derp)).await?).await?;
    let (_exposed, tunnel) = user.start(&["expose", &service.address]).await?;
    user.reaches(&tunnel).await?;
    for derp_port in [&a.listeners.derp, &b.listeners.derp] {
        let output = connect(derp_port).await?;
        ensure!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    }
    let uninvited = ["tx3", "expose", "--anyone", &service.address, "--identity", "other.pem", "--relay", &a.listeners.derp];
    failed_with(&user.run(&uninvited, b"").await?, "causeway login")?;
    failed_with(&user.run(&["turbo", "connect", &a.listeners.derp, "derp"], b"").await?, "turbo.on_derp_port")?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
