//! `init` and `join` as the command of a container. `ops/package/tests` adds a real engine.

use super::*;

/// The image has no other programs, and only its volume is writable.
const ENTRY: &str = "env PATH=/none TMPDIR=/none CAUSEWAYD_DATA_DIR=$PWD/node/data $(command -v causeway) container --";
const STARTED: &str = "serving";

fn options() -> anyhow::Result<String> {
    Ok(loopback_options()?.replace(" --dir node", ""))
}

async fn pin(shell: &Shell) -> anyhow::Result<String> {
    word(&shell.until("causeway derpmap -o json", 0, "sha256-raw:").await?, "sha256-raw:")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_joins_follows_its_command_and_stays_out_after_leaving() -> anyhow::Result<()> {
    let [fra, nyc] = [Shell::on_loopback()?, Shell::on_loopback()?];
    let (first, printed) = fra.start(&format!("{ENTRY} init {} --open --region fra", options()?), "causeway token join").await?;
    ensure!(printed.contains(VERIFIED) && !printed.contains("cwj1:") && !printed.contains("cwl1:"), "{printed}");
    let new_token = format!("causeway token join >{}/token", nyc.dir.path().display());
    let join = format!("{ENTRY} causeway join @token {} --region nyc --self-signed", options()?);
    nyc.run(&join, 2, "token: No such file").await?;
    fra.run(&new_token, 0, "").await?;
    nyc.stop(nyc.start(&join, VERIFIED).await?.0).await?;

    nyc.run("mv token kept", 0, "").await?;
    let (second, _) = nyc.start(&join, STARTED).await?;
    nyc.run(&format!("mv kept token; kill -HUP {}", second.id().context("it has exited")?), 0, "").await?;
    nyc.until(&format!("{ENTRY} status"), 0, "2 of 2").await?;
    nyc.stop(second).await?;

    nyc.stop(nyc.start(&format!("{join} --region-name Gotham"), VERIFIED).await?.0).await?;
    let (second, printed) = nyc.start(&format!("{join} --name other"), STARTED).await?;
    ensure!(printed.contains("`name` of an installed node cannot change"), "{printed}");
    nyc.until("causeway derpmap -o json", 0, "Gotham").await?;
    nyc.until("causeway status", 0, "`name` of an installed node cannot change").await?;

    ensure!(fra.until("causeway status", 0, "2 of 2").await?.contains("no link reports to this fleet"));
    fra.run("causeway node leave nyc-1", 0, "").await?;
    nyc.until("cat log", 0, "has left its fleet, and stays stopped").await?;
    nyc.stop(second).await?;
    nyc.stop(nyc.start(&join, "has left its fleet, and stays stopped").await?.0).await?;
    fra.run(&new_token, 0, "").await?;
    let (second, _) = nyc.start(&join, VERIFIED).await?;
    ensure!(!nyc.until("causeway status", 0, "2 of 2").await?.contains("edited command"));
    nyc.stop(second).await?;
    fra.stop(first).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_from_variables_keeps_its_pin_through_init_and_a_restore() -> anyhow::Result<()> {
    let fra = Shell::on_loopback()?;
    let options = options()?;
    let (ip, listeners) = options.split_once(' ').context("an address")?;
    let variables = format!(
        "CAUSEWAYD_NAME=relay CAUSEWAYD_STANDALONE=true CAUSEWAYD_REGION_ID=930 CAUSEWAYD_REGION_CODE=home \
         CAUSEWAYD_ADVERTISE_HOST_NAME={ip} CAUSEWAYD_TLS_SELF_SIGNED=true CAUSEWAYD_ADMISSION_OPEN=true"
    );
    let (old, _) = fra.start(&format!("env {variables} {ENTRY} {listeners}"), STARTED).await?;
    fra.until("causeway status; cat node/data/entries.json", 0, "930").await?;
    let pinned = pin(&fra).await?;
    fra.stop(old).await?;

    let init = format!("{ENTRY} init {options} --open --link-token-file token");
    let sync = "CAUSEWAY_LINK_TOKEN=$(cat token) causeway derpmap sync --headscale map.yaml";
    let (node, printed) = fra.start(&init, "wrote the link token").await?;
    ensure!(printed.contains("relay runs at") && !printed.contains("cwl1:") && pin(&fra).await? == pinned, "{printed}");
    fra.run(sync, 0, "930").await?;
    fra.run("echo a long secret | causeway cluster backup - --with-key --passphrase-file - >backup", 0, "").await?;
    fra.run("causeway cluster restore - <backup; test ! -e ./-", 0, "").await?;
    fra.stop(node).await?;

    fra.run(&format!("rm -r node; {init}"), 1, "links Headscale to an earlier fleet").await?;
    let restore = format!("echo a long secret | {ENTRY} init {ip} --restore backup --passphrase-file -");
    let printed = fra.run(&restore, 0, "the volume is restored").await?;
    ensure!(printed.contains("--link-token-file") && !printed.contains("--replace"), "{printed}");
    fra.run("cp token old", 0, "").await?;
    let (node, _) = fra.start(&init, VERIFIED).await?;
    ensure!(pin(&fra).await? == pinned);
    fra.until("cmp old token", 1, "differ").await?;
    fra.run(&format!("{sync}; causeway token revoke $(cat old)"), 0, "up to date").await?;
    fra.stop(node).await?;
    let (node, _) = fra.start(&init, "wrote the link token").await?;
    fra.until(sync, 0, "up to date").await?;
    fra.stop(node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_health_includes_the_start_of_the_node() -> anyhow::Result<()> {
    let [fra, other] = [Shell::on_loopback()?, Shell::on_loopback()?];
    let wait = format!("causeway cluster status --wait healthy=2m --socket {}/node/data/operator.sock", fra.dir.path().display());
    let (mut waiting, _) = other.start(&wait, "waiting for a node").await?;
    let (node, _) = fra.start(&format!("{ENTRY} init {} --open", options()?), VERIFIED).await?;
    ensure!(waiting.wait().await?.success(), "{}", other.run("cat log", 0, "").await?);
    fra.stop(node).await
}
