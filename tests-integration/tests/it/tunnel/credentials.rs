//! Invitations, guests and the relay key can be limited and replaced.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn guests_are_removed_one_by_one() -> anyhow::Result<()> {
    let (cluster, service) = (Cluster::start(1, 1, &[]).await?, Service::start().await?);
    let user = User::new(cluster.dir(), "user")?;
    user.login(&invite(&cluster, "user", None).await?).await?;
    let expose = ["expose", service.address.as_str()];
    let manage = async |options: &[&str]| {
        let output = user.run(&[&expose, options].concat(), b"").await?;
        succeeded(&output).map(|()| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let (mut exposed, default) = user.start(&expose).await?;
    let (removed, expiring, kept) =
        (manage(&["--add-guest=a"]).await?, manage(&["--add-guest=b"]).await?, manage(&["--add-guest=c"]).await?);
    let mut stays = user.spawn(&["connect", &kept])?;
    for (address, options) in [
        (&removed, &["--remove-guest=a"][..]),
        (&expiring, &["--add-guest=b", "--expires=1s"]),
        (&default, &["--remove-guest=default"]),
    ] {
        let mut connect = user.spawn(&["connect", address])?;
        round_trip(&mut connect).await?;
        manage(options).await?;
        failed_with(&exited(connect).await?, "address")?;
        ensure!(service.next_end().await?.is_err(), "the service saw a clean close");
        round_trip(&mut stays).await?;
    }

    exposed.kill().await?;
    let mut exposed = user.spawn(&expose)?;
    announces(&mut exposed, "only guests").await?;
    user.reaches(&kept).await?;
    for address in [&removed, &expiring, &default] {
        failed_with(&user.run(&["connect", address], b"").await?, "rejected the secret")?;
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_outlasts_a_pause_but_not_its_expiry_or_the_relay_key() -> anyhow::Result<()> {
    let (cluster, service) = (Cluster::start(2, 1, &[]).await?, Service::start().await?);
    let (alice, bob, expose) =
        (User::new(cluster.dir(), "alice")?, User::new(cluster.dir(), "bob")?, ["expose", &service.address]);
    alice.login(&invite(&cluster, "alice", None).await?).await?;
    let (mut exposed, address) = alice.start(&expose).await?;
    for node in ["a-1", "b-1"] {
        let status = cluster.causeway_json(node, &["tunnel", "status"]).await?;
        ensure!(status["active"][0]["invitation"] == "alice" && status["active"][1].is_null(), "{status}");
    }
    cluster.causeway_json("a-1", &["tunnel", "disable"]).await?;
    announces(&mut exposed, "waiting for a relay").await?;
    cluster.causeway_json("a-1", &["tunnel", "enable"]).await?;
    announces(&mut exposed, "reachable again").await?;
    bob.reaches(&address).await?;

    let invited = cluster.causeway_json("a-1", &["tunnel", "invite", "bob", "--expires=20s"]).await?;
    bob.login(invited["invitation"].as_str().context("an invitation")?).await?;
    failed_with(&exited(bob.start(&expose).await?.0).await?, "expired")?;
    let status = cluster.causeway_json("a-1", &["tunnel", "status"]).await?;
    ensure!(status["terms"][0]["expired"] == false && status["terms"][1]["expired"] == true, "{status}");

    failed_with(&cluster.causeway("a-1", &["tunnel", "rotate-key"]).await?, "alice, bob")?;
    bob.reaches(&address).await?;
    let status = cluster.causeway_json("a-1", &["tunnel", "rotate-key", "--yes"]).await?;
    ensure!(status["invitations"][0].is_null(), "{status}");
    failed_with(&exited(exposed).await?, "invitation")?;
    alice.login(&invite(&cluster, "alice", None).await?).await?;
    let _exposed = alice.start(&expose).await?;
    bob.reaches(&address).await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
