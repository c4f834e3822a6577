//! A further `login`, to the same fleet or to another.

use super::*;

async fn fleets(user: &User, option: &str) -> anyhow::Result<Vec<String>> {
    let output = user.run(&["login", "-o", "json", option], b"").await?;
    succeeded(&output)?;
    let listed: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout)?;
    Ok(listed.iter().filter_map(|row| Some(row["fleet"].as_str()?.to_owned())).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_service_follows_a_login_and_a_new_relay_key_is_the_same_fleet() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let service = Service::start().await?;
    let user = User::new(cluster.dir(), "user")?;
    user.login(&invite(&cluster, "first", Some(&cluster.node("a-1").listeners.derp)).await?).await?;
    let (mut exposed, address) = user.start(&["expose", &service.address]).await?;
    let mut connect = user.spawn(&["connect", &address])?;
    round_trip(&mut connect).await?;

    user.login(&invite(&cluster, "second", Some(&cluster.node("b-1").listeners.derp)).await?).await?;
    cluster.causeway_json("a-1", &["tunnel", "revoke", "first"]).await?;
    announces(&mut exposed, "new login").await?;
    // The relay cuts the streams of the first invitation.
    announces(&mut exposed, "has resumed").await?;
    round_trip(&mut connect).await?;
    succeeded(&finished(connect).await?)?;

    cluster.causeway_json("a-1", &["tunnel", "rotate-key", "--yes"]).await?;
    failed_with(&exited(exposed).await?, "invitation")?;
    let mut waiting = user.spawn(&["expose", &service.address])?;
    announces(&mut waiting, "waiting for a relay").await?;
    user.login(&invite(&cluster, "third", None).await?).await?;
    let _exposed = started(waiting).await?;
    ensure!(fleets(&user, "--list").await?.len() == 1);
    user.reaches(&address).await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_fleet_keeps_the_first_invitation_and_its_services() -> anyhow::Result<()> {
    let clusters = [Cluster::start(1, 1, &[]).await?, Cluster::start(1, 1, &[]).await?];
    let [first, second] = clusters.each_ref().map(|cluster| cluster.node("a-1").listeners.derp.as_str());
    let service = Service::start().await?;
    let user = User::new(clusters[0].dir(), "user")?;
    let config = user.home.join(".config/causeway");
    std::fs::write(user.home.join("file"), "text")?;
    let uses = async |fleet: &str, arguments: &[&str]| {
        let (mut child, printed) = user.start(arguments).await?;
        child.kill().await?;
        ensure!(printed.contains(fleet.rsplit(':').next().context("a port")?), "{arguments:?}: {printed} is not at {fleet}");
        Ok(())
    };
    let expose = ["expose", &service.address];
    let of_old_release = ["expose", &service.address, "--identity=old.pem"];
    user.login(&invite(&clusters[0], "user", Some(first)).await?).await?;
    uses(first, &of_old_release).await?;
    // Release 0.3.0 writes neither.
    std::fs::remove_dir_all(config.join("services"))?;
    std::fs::remove_file(config.join("fleets.json"))?;
    let (mut running, address) = user.start(&expose).await?;

    user.login(&invite(&clusters[1], "user", Some(second)).await?).await?;
    ensure!(fleets(&user, "--list").await? == [second, first]);
    uses(second, &["send", "file"]).await?;
    uses(first, &["send", "file", "--fleet", first]).await?;
    failed_with(&user.run(&["send", "file", "--fleet=third"], b"").await?, first)?;
    user.reaches(&address).await?;
    running.kill().await?;
    uses(first, &expose).await?;
    uses(first, &of_old_release).await?;
    uses(first, &["expose", &service.address, "--add-guest=bob"]).await?;

    uses(second, &["expose", &service.address, "--fleet", second]).await?;
    ensure!(fleets(&user, &format!("--use={first}")).await? == [first, second]);
    uses(first, &["send", "file"]).await?;
    uses(second, &expose).await?;

    // A rejected service moves to the default fleet, unless --fleet holds it.
    clusters[1].causeway_json("a-1", &["tunnel", "revoke", "user"]).await?;
    failed_with(&user.run(&["expose", &service.address, "--fleet", second], b"").await?, "ask the relay's operator")?;
    let records = std::fs::read_dir(config.join("services"))?.flatten().map(|entry| entry.path());
    let records = records.filter(|file| file.extension().is_some_and(|extension| extension == "fleet"));
    let records = records.map(|file| Ok((std::fs::read(&file)?, file))).collect::<anyhow::Result<Vec<_>>>()?;
    for arguments in [&expose[..], &["expose", &service.address, "--add-guest=joe"]] {
        uses(first, arguments).await?;
        // Back to the second fleet.
        records.iter().try_for_each(|(content, file)| std::fs::write(file, content))?;
    }
    ensure!(fleets(&user, &format!("--forget={second}")).await? == [first]);
    announces(&mut user.spawn(&expose)?, "warning: the invitation that this service used is gone").await?;

    std::fs::write(config.join("fleets.json"), "{")?;
    succeeded(&user.run(&["expose", &service.address, "--remove-guest=bob"], b"").await?)?;
    failed_with(&user.run(&["send", "file"], b"").await?, "fleets.json")?;
    let [first, second] = clusters;
    first.finish(&["a-1"], &Expected::default()).await?;
    second.finish(&["a-1"], &Expected::default()).await
}
