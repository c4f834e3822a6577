//! The policy, tokens and backup that releases since 0.3.0 stored in `control/tests/stored`.

use causeway_control::testing::stored;
use serde_json::Value;

use super::*;

const CONFIG: &str = "name = 'a-1'\nadmission.open = true\nregion = { id = 901, code = 'a' }\nadvertise.host_name = '127.0.0.1'\ntls.self_signed = true\n";

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_and_tokens_of_each_release_are_read_from_each_place_that_holds_them() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, _) = Shell::on(network)?;
    let dir = shell.dir.path().join("node");
    fs::write(shell.dir.path().join("node.toml"), CONFIG)?;
    let reported = |file| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(dir.join(file))?)?);
    let (member, standalone) = ("mesh_key_file=node/mesh.key", "standalone=true");
    let restore = "causeway cluster restore node/backup.toml --mesh-key-file node/mesh.key --overwrite";
    let restore_with_key = "causeway cluster restore node/backup-with-key.toml --passphrase-file node/passphrase --overwrite";
    let start = async |release: &str, lost: &str, setting: &str| {
        println!("{release} without {lost:?}");
        stored::copy(&stored::dir(release), &dir)?;
        shell.run(&format!("rm -rf {lost}"), 0, "").await?;
        let line = format!("causewayd --config node.toml --set data_dir=$PWD/node/data --set {setting}");
        shell.start(&line, "serving").await.map(|(node, _)| node)
    };
    for (release, lost, setting, command, has_token) in [
        ("0.3.0", "", member, "", true),
        ("0.3.0", "node/data/raft node/data/policy", member, "", false),
        ("0.3.0", "node/data", standalone, restore, true),
        ("0.3.0/standalone", "", standalone, "", false),
        ("0.4.0", "", member, "", true),
        ("0.4.0", "node/data/raft node/data/policy", member, "", false),
        ("0.4.0", "node/data", standalone, restore, true),
        ("0.4.0", "node/data node/mesh.key", standalone, restore_with_key, true),
        ("0.4.0/standalone", "", standalone, "", false),
        ("0.5.0", "", member, "", true),
        ("0.5.0", "node/data/raft node/data/policy", member, "", false),
        ("0.5.0", "node/data", standalone, restore, true),
        ("0.5.0", "node/data node/mesh.key", standalone, restore_with_key, true),
        ("0.5.0/standalone", "", standalone, "", false),
        ("0.6.0", "", member, "", true),
        ("0.6.0", "node/data/raft node/data/policy", member, "", false),
        ("0.6.0", "node/data", standalone, restore, true),
        ("0.6.0", "node/data node/mesh.key", standalone, restore_with_key, true),
        ("0.6.0/standalone", "", standalone, "", false),
    ] {
        let mut node = start(release, lost, setting).await?;
        shell.until(command, 0, "").await?;
        let policy: Value =
            serde_json::from_str(&shell.until("causeway -o json policy get", 0, "connections_per_key = 9").await?)?;
        // The first line holds the revision, which a restore changes.
        let rules = |shown: &Value| shown["policy"].as_str()?.split_once('\n').map(|(_, rules)| rules.to_owned());
        assert_eq!(rules(&policy), rules(&reported("policy.json")?));
        if has_token {
            let token = reported("link-token.json")?;
            shell.until("causeway token ls", 0, token["id"].as_str().context("an ID")?).await?;
            // The other members of the stored fleet do not run.
            shell.run(&format!("causeway token revoke {} || test $? = 4", token["token"]), 0, "is revoked").await?;
        }
        // The node only warns about approvals, probe results, links' reports and entries that it cannot read.
        shell.run("grep -e 'starting without them' -e 'serving only the current one' log", 1, "").await?;
        node.kill().await?;
        fs::remove_dir_all(&dir)?;
    }
    // With only the file `policy`, the node is in no fleet, and still enforces it.
    for release in ["0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let mut node = start(release, "node/data/raft node/data/checkpoint", member).await?;
        shell.until("causeway -o json budget", 0, "1000000000000").await?;
        node.kill().await?;
        fs::remove_dir_all(&dir)?;
    }
    Ok(())
}
