//! The relays in an invitation or an address are only a starting point.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_address_outlives_the_node_that_it_names() -> anyhow::Result<()> {
    let (cluster, service) = (Cluster::start(2, 1, &[]).await?, Service::start().await?);
    let (alice, regular, newcomer) =
        (User::new(cluster.dir(), "alice")?, User::new(cluster.dir(), "regular")?, User::new(cluster.dir(), "newcomer")?);
    alice.login(&invite(&cluster, "alice", Some(&cluster.node("b-1").listeners.derp)).await?).await?;
    let (mut exposed, address) = alice.start(&["expose", &service.address]).await?;
    let mut connect = regular.spawn(&["connect", &address])?;
    round_trip(&mut connect).await?;
    regular.reaches(&address).await?;

    let idle = User::new(cluster.dir(), "idle")?;
    let _listener = idle.spawn(&["connect", &address, "--listen", "127.0.0.1:0"])?;
    wait_for("an unused listener to learn the relays", DEADLINE, async || {
        let files = idle.home.join(".config/causeway/relays").read_dir().into_iter().flatten().flatten();
        Ok(files
            .filter_map(|file| std::fs::read_to_string(file.path()).ok())
            .find(|list| list.contains(&cluster.node("a-1").listeners.derp)))
    })
    .await?;

    cluster.stop("b-1").await?;
    round_trip(&mut connect).await?;
    regular.reaches(&address).await?;
    failed_with(&newcomer.run(&["connect", &address], b"").await?, "--relay")?;
    succeeded(&newcomer.run(&["connect", &address, "--relay", &cluster.node("a-1").listeners.derp], b"").await?)?;

    // Both ends remember, and `expose` may start while no relay answers.
    exposed.kill().await?;
    cluster.stop("a-1").await?;
    let mut exposed = alice.spawn(&["expose", &service.address])?;
    announces(&mut exposed, "waiting for a relay").await?;
    cluster.start_node("a-1").await?;
    let _exposed = started(exposed).await?;
    newcomer.reaches(&address).await
}
