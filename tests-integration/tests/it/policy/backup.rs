//! A backup brings back the policy, the invitations and the keys that users have pinned.

use causeway_tests_integration::lone::LoneNode;

use super::*;

const ONLY_LISTED: &str = "[admission]\nsources = ['allow_file']\nallow_file = 'keys'\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_server_is_rebuilt_from_its_backup_and_its_key() -> anyhow::Result<()> {
    let (dir, laptop, address) = (tempfile::tempdir()?, NodePrivate::generate(), causeway_test_support::own_loopback());
    let (dir, data) = (dir.path(), dir.path().join("data"));
    let text = format!(
        "name = 'a-1'\nadmission.open = true\ndata_dir = {data:?}\nstandalone = true\nregion = {{ id = 901, code = 'a' }}\ntls.self_signed = true\n\
         advertise = {{ host_name = '{address}', ipv4 = '{address}' }}\nderp.listen = '{address}:18443'\n\
         stun.listen = ''\nmesh.listen = ''\nmetrics.listen = ''\n"
    );
    let config = write(dir, "node.toml", &text)?;
    let start = async || {
        let node = LoneNode::start(Path::new(&config), &[], dir).await?;
        node.said(&["cluster", "status", "--wait", "healthy=30s"]).await.map(|_| node)
    };
    let node = start().await?;
    write(dir, "keys", &list(&[("laptop", &laptop)]))?;
    node.said(&["policy", "apply", &write(dir, "policy.toml", ONLY_LISTED)?]).await?;
    node.said(&["tunnel", "enable"]).await?;
    let (invitation, map) = (node.said(&["tunnel", "invite", "ann"]).await?, node.said(&["derpmap", "-o", "json"]).await?);
    let link_token = node.said(&["token", "link"]).await?;
    let pin = map.lines().find(|line| line.contains("sha256-raw:")).context("a pin")?;
    // The policy comes back from the checkpoint, although the node has no mesh key.
    node.stop().await?;
    fs::remove_dir_all(data.join("raft"))?;
    let (node, backup) = (start().await?, write(dir, "backup.toml", "")?);
    expect(&node.causeway(&["cluster", "backup", &backup, "--without-key"]).await?, 0, "standalone.key")?;
    let key = dir.join("kept.key").display().to_string();
    fs::copy(data.join("standalone.key"), &key)?;
    node.stop().await?;
    fs::remove_dir_all(&data)?;

    // A scheduled backup comes before the restore, and writes through a link.
    let node = start().await?;
    node.said(&["policy", "apply", &write(dir, "open.toml", "limits.connections_per_key = 9")?]).await?;
    let link = format!("{backup}.link");
    std::os::unix::fs::symlink(&backup, &link)?;
    expect(&node.causeway(&["cluster", "backup", &link, "--without-key"]).await?, 0, "is kept as")?;
    let (open, backup) = (backup.clone(), format!("{backup}.old1"));
    expect(
        &node.causeway(&["cluster", "restore", &backup, "--overwrite"]).await?,
        1,
        "failed to restore the policy: it was sealed with another key",
    )?;
    expect(&node.causeway(&["cluster", "restore", &backup, "--settings-only"]).await?, 0, "not restored, because of")?;
    expect(&node.causeway(&["cluster", "restore", &write(dir, "nothing.toml", "")?]).await?, 2, "is empty")?;
    let restore = ["cluster", "restore", &backup, "--mesh-key-file", &key];
    expect(&node.causeway(&[&restore[..], &["--overwrite"]].concat()).await?, 0, "the certificate and relay key of node `a-1`")?;
    wait_for("the old pin", DEADLINE, async || Ok((node.said(&["derpmap", "-o", "json"]).await?.contains(pin)).then_some(())))
        .await?;
    ensure!(node.connect(&laptop).await.is_ok() && node.connect(&NodePrivate::generate()).await.is_err());
    let mut login = tokio::process::Command::new(causeway_tests_integration::programs::Programs::get()?.causeway());
    expect(&login.args(["login", invitation.trim()]).env("XDG_CONFIG_HOME", dir).output().await?, 0, "")?;

    // A second restore undoes no revocation.
    node.said(&["tunnel", "revoke", "ann"]).await?;
    node.said(&["token", "revoke", link_token.trim()]).await?;
    expect(&node.causeway(&restore).await?, 0, "restored: the unrevoked link tokens")?;
    ensure!(node.said(&["token", "ls", "-o", "jsonl"]).await?.is_empty());
    expect(&node.causeway(&[&restore[..], &["--overwrite"]].concat()).await?, 0, "restored: the policy")?;
    ensure!(!node.said(&["tunnel", "status"]).await?.contains("ann"));
    expect(&node.causeway(&["cluster", "restore", &open, "--overwrite"]).await?, 1, "would open the relay")?;
    node.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_gets_its_certificate_back_from_a_backup_taken_while_it_was_down() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &["tls.self_signed=true", "tls.cert_file=''", "tls.key_file=''"]).await?;
    let (backup, tls) = (write(cluster.dir(), "backup.toml", "")?, cluster.node_dir("b-1").join("data/tls"));
    let certificate = files_below(&tls)?.pop().context("a certificate")?;
    let before = fs::read(&certificate)?;
    let passphrase = write(cluster.dir(), "passphrase", "correct horse")?;
    let save = async |file: &str| cluster.causeway("a-1", &["cluster", "backup", file, "--passphrase-file", &passphrase]).await;
    expect(&save(&backup).await?, 0, "")?;
    let complete = fs::read_to_string(&backup)?;
    ensure!(complete.contains("mesh_keys") && !complete.contains("left_out"), "{complete}");
    cluster.kill("b-1").await?;
    let first = cluster.dir().join("first.toml").display().to_string();
    for file in [&backup, &backup, "-", &first, &first] {
        expect(&save(file).await?, 4, "left out: the keys of node `b-1`")?;
    }
    ensure!(fs::read_to_string(&backup)? == complete && fs::read_to_string(&first)?.contains("left_out"));
    expect(&cluster.causeway("a-1", &["cluster", "restore", &backup]).await?, 4, "repeat this with --node b-1")?;
    let backup = format!("{backup}.incomplete");
    fs::remove_dir_all(&tls)?;
    cluster.start_node("b-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    ensure!(fs::read(&certificate)? != before);
    expect(&cluster.causeway("a-1", &["cluster", "restore", &backup, "--node=b-1"]).await?, 0, "the certificate of node `b-1`")?;
    ensure!(fs::read(&certificate)? == before && !fs::read_to_string(&backup)?.contains("PRIVATE"));
    cluster.wait_healthy("a-1", DEADLINE).await?;
    // A probe with the earlier pin rejects the new certificate.
    let expected = Expected::default().line("previous_entry_lost").line("previous_entry_served").line("certificate_doubtful");
    cluster.finish(&["a-1", "b-1"], &expected).await
}
