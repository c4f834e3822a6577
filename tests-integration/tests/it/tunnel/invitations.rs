//! An invitation can be extended, and ends with its network.

use serde_json::{Value, json};

use super::*;

const NO_NETWORK: &str = "[]";
const ACME: &str = "[{ name = 'acme' }]";

/// Invites Carol with `option`, and logs her in. Also returns the messages of `login`.
async fn carol(cluster: &Cluster, option: &str) -> anyhow::Result<(User, String)> {
    cluster.causeway_json("a-1", &["tunnel", "enable"]).await?;
    let invited = cluster.causeway_json("a-1", &["tunnel", "invite", "carol", option]).await?;
    let user = User::new(cluster.dir(), "carol")?;
    std::fs::write(user.home.join("file"), "text")?;
    let output = user.run(&["login", invited["invitation"].as_str().context("an invitation")?], b"").await?;
    succeeded(&output)?;
    Ok((user, errors(&output)))
}

fn policy(cluster: &Cluster, networks: &str) -> anyhow::Result<String> {
    let file = cluster.dir().join("policy.toml");
    std::fs::write(&file, format!("admission.networks = {networks}"))?;
    Ok(file.display().to_string())
}

async fn apply(cluster: &Cluster, networks: &str) -> anyhow::Result<Value> {
    cluster.causeway_json("a-1", &["policy", "apply", "--yes", &policy(cluster, networks)?]).await
}

async fn has_finding(cluster: &Cluster, code: &str) -> anyhow::Result<bool> {
    Ok(String::from_utf8(cluster.causeway("a-1", &["status", "-o", "json"]).await?.stdout)?.contains(code))
}

async fn reload_with(cluster: &Cluster, node: &str, networks: &str) -> anyhow::Result<()> {
    let file = cluster.node_dir(node).join("node.toml");
    let mut config: toml::Table = std::fs::read_to_string(&file)?.parse()?;
    config.extend(format!("admission = {{ open = true, networks = {networks} }}").parse::<toml::Table>()?);
    std::fs::write(&file, config.to_string())?;
    cluster.causeway_json(node, &["node", "reload"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_are_warned_and_an_extension_keeps_the_tunnel() -> anyhow::Result<()> {
    const WARNING: &str = "warning: your invitation expires";
    let cluster = Cluster::start(1, 1, &[]).await?;
    let service = Service::start().await?;
    let (user, messages) = carol(&cluster, "--expires=2h").await?;
    ensure!(messages.contains(WARNING), "{messages}");
    announces(&mut user.spawn(&["send", "file"])?, WARNING).await?;
    let (mut exposed, address) = user.start(&["expose", &service.address]).await?;
    announces(&mut exposed, WARNING).await?;
    let before = cluster.causeway_json("a-1", &["tunnel", "status"]).await?;
    ensure!(before["expiring"] == json!(["carol"]) && has_finding(&cluster, "invitation_expiring").await?, "{before}");
    failed_with(&cluster.causeway("a-1", &["tunnel", "invite", "carol"]).await?, "tunnel extend")?;

    let extend = async |time| cluster.causeway("a-1", &["tunnel", "extend", "carol", "--expires", time]).await;
    let mut connect = user.spawn(&["connect", &address])?;
    round_trip(&mut connect).await?;
    for (time, message) in [("30d", "expires at"), ("never", "no longer expires")] {
        succeeded(&extend(time).await?)?;
        announces(&mut exposed, message).await?;
        round_trip(&mut connect).await?;
        ensure!(!has_finding(&cluster, "invitation_expiring").await?);
    }

    failed_with(&extend("0s").await?, "never")?;
    succeeded(&extend("1ms").await?)?;
    failed_with(&exited(exposed).await?, "expired")?;
    succeeded(&extend("1d").await?)?;
    let _exposed = user.start(&["expose", &service.address]).await?;
    user.reaches(&address).await?;
    cluster.causeway_json("a-1", &["tunnel", "revoke", "carol"]).await?;
    failed_with(&extend("1d").await?, "no invitation")?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_follows_a_rename_and_ends_with_its_network() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let service = Service::start().await?;
    apply(&cluster, ACME).await?;
    let (user, _) = carol(&cluster, "--network=acme").await?;
    let expose = ["expose", &service.address];
    let (exposed, address) = user.start(&expose).await?;
    let (sender, _) = user.start(&["send", "file"]).await?;
    ensure!(apply(&cluster, "[{ name = 'corp', id = 'acme' }]").await?["ended_invitations"] == json!([]));
    cluster.causeway_json("a-1", &["tunnel", "extend", "corp/carol", "--expires=30d"]).await?;
    failed_with(&cluster.causeway("a-1", &["policy", "apply", &policy(&cluster, NO_NETWORK)?]).await?, "acme/carol")?;
    user.reaches(&address).await?;

    ensure!(apply(&cluster, NO_NETWORK).await?["ended_invitations"] == json!(["acme/carol"]));
    failed_with(&exited(exposed).await?, "invitation")?;
    failed_with(&exited(sender).await?, "invitation")?;
    let restore = ["tunnel", "extend", "acme/carol", "--expires=never"];
    failed_with(&cluster.causeway("a-1", &restore).await?, "restore that network")?;

    let again = apply(&cluster, ACME).await?;
    ensure!(again["warnings"].to_string().contains("stay ended: acme/carol"), "{again}");
    failed_with(&user.run(&expose, b"").await?, "invitation")?;
    cluster.causeway_json("a-1", &restore).await?;
    let (exposed, _) = user.start(&expose).await?;
    user.reaches(&address).await?;

    ensure!(cluster.causeway_json("a-1", &["policy", "undo", "--yes"]).await?["ended_invitations"] == json!(["acme/carol"]));
    failed_with(&exited(exposed).await?, "invitation")?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_policy_it_ends_when_the_last_node_drops_its_network() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let service = Service::start().await?;
    for node in ["a-1", "b-1"] {
        reload_with(&cluster, node, ACME).await?;
    }
    let (user, _) = carol(&cluster, "--network=acme").await?;
    reload_with(&cluster, "a-1", NO_NETWORK).await?;
    let (exposed, address) = user.start(&["expose", &service.address]).await?;
    user.reaches(&address).await?;
    reload_with(&cluster, "b-1", NO_NETWORK).await?;
    failed_with(&exited(exposed).await?, "invitation")?;
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission_differs")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_that_is_orphaned_already_works_with_a_warning() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[&format!("admission.networks={ACME}")]).await?;
    let (user, _) = carol(&cluster, "--network=acme").await?;
    cluster.stop("a-1").await?;
    cluster.reconfigure("a-1", &["admission.networks=[]"])?;
    cluster.start_node("a-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    let unrelated = apply(&cluster, "[{ name = 'other' }]").await?;
    ensure!(unrelated["warnings"].to_string().contains("acme/carol"), "{unrelated}");
    user.start(&["send", "file"]).await?;
    ensure!(has_finding(&cluster, "invitation_orphaned").await?);
    ensure!(cluster.causeway_json("a-1", &["tunnel", "status"]).await?["orphaned"] == json!(["acme/carol"]));
    let reused = cluster.causeway_json("a-1", &["policy", "diff", &policy(&cluster, ACME)?]).await?;
    ensure!(reused["warnings"].to_string().contains("would count for the new one"), "{reused}");
    cluster.causeway_json("a-1", &["tunnel", "revoke", "acme/carol"]).await?;
    ensure!(!has_finding(&cluster, "invitation_orphaned").await?);
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_that_has_missed_an_invitation_does_not_end_its_service() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let service = Service::start().await?;
    let earlier = User::new(cluster.dir(), "earlier")?;
    earlier.login(&invite(&cluster, "earlier", Some(&cluster.node("c-1").listeners.derp)).await?).await?;
    cluster.stop("c-1").await?;
    let (user, _) = carol(&cluster, "--expires=30d").await?;
    cluster.kill("a-1").await?;
    cluster.kill("b-1").await?;
    cluster.start_node("c-1").await?;
    let mut exposed = user.spawn(&["expose", &service.address])?;
    announces(&mut exposed, "cannot confirm").await?;
    cluster.start_node("a-1").await?;
    let (_exposed, address) = started(exposed).await?;
    user.reaches(&address).await?;
    cluster.finish(&["a-1", "c-1"], &Expected::default()).await
}
