//! `cluster backup` and `init --restore`.

use causeway_control::testing::stored;

use super::*;
use crate::verify_service::VerifyService;

const BACKUP: &str = "echo 'correct horse' >pass; causeway cluster backup backup --passphrase-file pass";
const RESTORE: &str = "causeway init --restore backup --passphrase-file pass --dir node";
const MAP: &str = "causeway derpmap -o json";

fn copy_backup(from: &Shell) -> String {
    format!("cp {0}/backup {0}/pass .", from.dir.path().display())
}

/// The printed command that starts with `start`, without its comment.
fn printed_command<'a>(printed: &'a str, start: &str) -> anyhow::Result<&'a str> {
    let mut commands = printed.lines().filter_map(|line| line.trim().split("  #").next());
    commands.find(|line| line.starts_with(start)).with_context(|| format!("no `{start}` in: {printed}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_server_returns_with_its_map_entry_policy_link_and_invitations() -> anyhow::Result<()> {
    let [old, new] = [Shell::on_loopback()?, Shell::on_loopback()?];
    let port = format!("{}:{}", causeway_test_support::own_loopback(), spare_port()?);
    let init = format!("causeway init {} --open --region fra --region-id 950 --set operator.listen={port}", loopback_options()?);
    let (node, printed) = old.start(&init, "foreground").await?;
    old.run("printf '%s\\n' 'limits.egress_bytes_per_month = \"1TB\"' [admission] | causeway policy apply --yes -", 0, "")
        .await?;
    let invitation = word(&old.run("causeway tunnel enable; causeway tunnel invite ann", 0, "").await?, "cwi1:")?;
    let map = old.run(MAP, 0, "sha256-raw").await?;
    // In the middle of a key rotation.
    old.run("echo '# mine' >>node/causewayd.toml; causeway mesh-key new node/mesh.key.next; causeway node reload", 0, "").await?;
    for plain in ["backup", "-", "backup --with-key"] {
        ensure!(old.run(&format!("causeway cluster backup {plain}"), 2, "--passphrase-file").await?.contains("--without-key"));
    }
    old.run("echo a | causeway cluster backup backup --passphrase-file -", 2, "at least 8 characters").await?;
    old.run("test ! -e backup", 0, "").await?;
    let doubtful =
        "printf '# a long note\\nsecret\\n' >noted; causeway cluster backup noted.backup --with-key --passphrase-file noted";
    old.run(doubtful, 0, "the other lines are ignored").await?;
    let opened =
        old.run("causeway init --restore noted.backup --passphrase-file noted --dir other.d", 1, "still answers").await?;
    ensure!(!opened.contains("warning"), "{opened}");
    old.run(&format!("{BACKUP}; grep -f node/mesh.key backup"), 1, "not included").await?;
    old.run(&format!("causeway mesh-key new other; {BACKUP} --mesh-key-file other"), 1, "no backup was written").await?;
    new.run(&copy_backup(&old), 0, "").await?;
    old.run("causeway cluster backup backup --without-key; grep mesh_keys backup.old1", 0, "also needs the mesh key").await?;
    old.run("causeway init --restore backup --dir other.d", 2, "pass --mesh-key-file").await?;
    old.run(RESTORE, 1, "already has the node fra-1").await?;
    new.run(RESTORE, 1, "fra-1 still answers").await?;
    old.stop(node).await?;

    let expensive = r#"keys=$(grep ^mesh_keys backup | cut -d'"' -f2 | base64 -d | sed '2s/ 17$/ 40/' | base64 -w0)
        sed "s|^mesh_keys.*|mesh_keys = '$keys'|" backup >bad"#;
    for (damage, passphrase, cause) in [
        ("cp backup bad; echo wrong >typo", "typo", "wrong passphrase"),
        ("head -n -2 backup >bad", "pass", "is truncated"),
        (expensive, "pass", "the work factor is 40"),
    ] {
        new.run(&format!("{damage}; causeway init --restore bad --passphrase-file {passphrase} --dir node"), 2, cause).await?;
    }
    new.run(&format!("{RESTORE} --set advertise.derp_port={} --wait 1s", spare_port()?), 1, "This machine is as it was").await?;
    new.run("test -z \"$(find node -type f)\"", 0, "").await?;

    let (mut killed, _) = new.start(RESTORE, "starting the node").await?;
    killed.kill().await?;
    new.until("causeway status", 4, "").await?;
    let (node, _) = new.start(RESTORE, "clients and links return by themselves").await?;
    assert_eq!(new.run(MAP, 0, "").await?, map);
    ensure!(!new.run("causeway status", 0, "").await?.contains("previous"));
    new.run("grep '# mine' node/causewayd.toml; causeway -o json budget", 0, "1000000000000").await?;
    new.until(&format!("HOME=$PWD causeway login {invitation}"), 0, "").await?;
    let link = word(&printed, "cwl1:")?;
    new.run(&format!("CAUSEWAY_LINK_TOKEN={link} causeway derpmap sync --headscale map.yaml"), 0, "950").await?;

    new.run(&format!("causeway tunnel revoke ann; {RESTORE}"), 0, "restored already").await?;
    new.run("causeway tunnel status | grep -w ann", 1, "").await?;

    let sign = "--cert ann.pem --key ann-key.pem";
    new.run("causeway operator-ca new --dir .; causeway operator-ca issue ann --role operator --dir .", 0, "").await?;
    new.run("causeway cluster access --operator-ca operator-ca.pem; causeway cluster ca >fleet.pem", 0, "").await?;
    new.until(&format!("{BACKUP} --endpoint {port} {sign} --ca fleet.pem"), 1, "never reveals the mesh key").await?;
    new.run(&format!("causeway cluster access --changes signed {sign}; {BACKUP}"), 1, "does not reveal").await?;
    new.until(&format!("{BACKUP} --mesh-key-file node/mesh.key.next"), 0, "").await?;
    new.stop(node).await?;
    new.run(&format!("rm -r node; {RESTORE}"), 1, "must be signed").await?;
    let (node, _) = new.start(&format!("{RESTORE} {sign}"), "foreground").await?;
    new.run("causeway cluster status", 0, "signed by operators only").await?;
    new.stop(node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_yields_to_survivors_and_its_printed_commands_rebuild_the_fleet() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let [(fra, ip), (nyc, _), (new, new_ip), (hs, _)] =
        [Shell::on(network)?, Shell::on(network)?, Shell::on(network)?, Shell::on(network)?];
    let (first, printed) = fra.start(&format!("causeway init {ip} --open --region fra --dir node"), "foreground").await?;
    let pin = word(
        &fra.run(&format!("causeway cluster backup early --without-key; cp node/mesh.key .; {MAP}"), 0, "").await?,
        "sha256-raw:",
    )?;
    let (second, _) = nyc.start(&format!("causeway join {} --region nyc --dir node", word(&printed, "cwj1:")?), VERIFIED).await?;
    let (linked, _) = hs.start(&format!("causeway link {} --no-names --dir .", word(&printed, "cwl1:")?), "up to date").await?;
    hs.stop(linked).await?;
    fra.run(BACKUP, 0, "").await?;
    fra.stop(first).await?;
    fra.run(&format!("rm -r node; {RESTORE}"), 2, "one of fra-1, nyc-1").await?;
    fra.run("causeway init --restore early --mesh-key-file mesh.key --dir node", 1, "still dials this server").await?;
    let refusal = fra.run(&format!("{RESTORE} --node fra-1 --yes"), 1, "nyc-1 still answers").await?;
    let bring_back = async |printed: &str, voter: &Shell| {
        let token = word(&voter.run("causeway token join", 0, "").await?, "cwj1:")?;
        let join = printed_command(printed, "causeway join")?;
        let (node, _) = fra.start(&answering(&format!("{join} --dir node"), &token), "foreground").await?;
        fra.run(printed_command(printed, "causeway cluster restore")?, 0, "certificate").await?;
        voter.until(MAP, 0, &pin).await?;
        voter.until("causeway status", 0, "2 of 2").await?;
        fra.stop(node).await?;
        fra.run("rm -r node", 0, "").await
    };
    nyc.until(printed_command(&refusal, "causeway raft recover")?, 0, "").await?;
    bring_back(&refusal, &nyc).await?;
    nyc.stop(second).await?;

    new.run(&format!("{}; {RESTORE} --node nyc-1", copy_backup(&fra)), 2, "does not seem to lead to this server").await?;
    let (_node, printed) = new.start(&format!("{RESTORE} --node nyc-1 {new_ip}"), "foreground").await?;
    // The restored fleet accepts the link's old token, so it is not another fleet.
    let link = printed_command(&printed, "causeway link")?.replace(" --replace", "");
    let _linked = hs.start(&answering(&format!("{link} --dir ."), &word(&printed, "cwl1:")?), "up to date").await?;
    hs.run("cat default.yaml", 0, &new_ip.to_string()).await?;
    new.run(printed_command(&printed, "causeway token revoke")?, 0, "").await?;
    bring_back(&printed, &new).await.map(drop)
}

#[test]
fn a_backup_of_release_0_3_0_is_restored_with_its_key_in_place_and_another_headscale() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    Host::new()?.run_within(2 * DEADLINE, async || {
        let shell = Shell::on_loopback()?;
        let headscale = VerifyService::start(Vec::new()).await?;
        stored::copy(&stored::dir("0.3.0"), &shell.dir.path().join("old"))?;
        let restore = "causeway init --restore old/backup.toml --mesh-key-file node/mesh.key --dir node";
        shell.run(&format!("mkdir node; cp old/mesh.key node; {restore}"), 2, "HOST is missing").await?;
        shell.run(&format!("{restore} 127.0.0.1 --open"), 2, "admits clients in another way").await?;
        let (node, _) = shell.start(&format!("{restore} 127.0.0.1 --headscale '{}'", headscale.url), "a-1 runs at").await?;
        shell.run("causeway policy get", 0, "connections_per_key = 9").await?;
        shell.stop(node).await
    })
}
