//! The fleet's policy, as operators and clients see it.

mod backup;
mod outage;
mod removals;
mod typed;

use std::fs;
use std::path::Path;
use std::process::Output;

use anyhow::{Context as _, ensure};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::{TestClient, exchange_all};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::files::files_below;
use causeway_tests_integration::logs::Expected;
use serde_json::{Value, json};

use crate::networks::used_by;

fn write(dir: &Path, name: &str, text: &str) -> anyhow::Result<String> {
    fs::write(dir.join(name), text)?;
    Ok(dir.join(name).display().to_string())
}

/// A key list as a spreadsheet saves it.
fn list(machines: &[(&str, &NodePrivate)]) -> String {
    machines.iter().fold("Name;Key\r\n".to_owned(), |list, (name, key)| format!("{list}{name};{}\r\n", key.public().to_text()))
}

/// Checks the exit code and a part of the output, and returns all of it.
fn expect(output: &Output, code: i32, part: &str) -> anyhow::Result<String> {
    let said = String::from_utf8([&output.stdout[..], &output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && said.contains(part),
        "expected {code} and `{part}`, got {}: {said}",
        output.status
    );
    Ok(said)
}

async fn admits(cluster: &Cluster, node: &str, key: &NodePrivate) -> bool {
    TestClient::connect_as(cluster, node, key.clone()).await.is_ok()
}

/// Waits for a finding at `node`, and returns its message.
async fn finding(cluster: &Cluster, node: &str, code: &str) -> anyhow::Result<String> {
    wait_for(code, DEADLINE, async || {
        let status: Value = serde_json::from_slice(&cluster.causeway(node, &["cluster", "status", "-o", "json"]).await?.stdout)?;
        Ok(status["findings"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|found| found["code"] == code)
            .map(|found| found["message"].to_string()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_previewed_applied_renamed_and_undone() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let (dir, [laptop, nas]) = (cluster.dir(), [(); 2].map(|()| NodePrivate::generate()));
    let policy = async |node: &str, arguments: &[&str]| cluster.causeway(node, &[&["policy"], arguments].concat()).await;
    let mut stranger = TestClient::connect(&cluster, "c-1").await?;
    let _unnamed = TestClient::connect_as(&cluster, "b-1", nas.clone()).await?;
    let file = write(
        dir,
        "policy.toml",
        "limits.egress_bytes_per_month = 7_000_000_000\nregions.b.limits.egress_bytes_per_month = 8_000_000_000\n\
         [admission]\ndefault_network = false\n[[admission.networks]]\nname = 'acme' # the office\nallow_file = 'keys.csv'\n",
    )?;
    let keys = list(&[("laptop", &laptop), ("nas", &nas)]);

    expect(&policy("a-1", &["apply", &file]).await?, 2, "keys.csv")?;
    write(dir, "keys.csv", &format!("{keys}typo;nodekey:12\r\n"))?;
    expect(&policy("a-1", &["apply", &file]).await?, 2, "keys.csv, line 4")?;
    write(dir, "keys.csv", &"#".repeat(16 << 20))?;
    expect(&policy("a-1", &["apply", &file]).await?, 2, "16 MiB")?;
    // It takes several log entries.
    write(dir, "keys.csv", &format!("{}\n{keys}", "#".repeat(600_000)))?;
    let diff = cluster.causeway_json("a-1", &["policy", "diff", &file]).await?;
    ensure!([&diff["clients"], &diff["refused"], &diff["moved"]] == [2, 1, 1], "{diff}");
    expect(&policy("a-1", &["apply", &file]).await?, 1, "--yes")?;
    expect(&policy("a-1", &["get"]).await?, 3, "no policy")?;

    expect(&policy("a-1", &["apply", "--yes", &file]).await?, 0, "revision 1 is in force on 3 of 3")?;
    ensure!(stranger.packet_within(DEADLINE).await.is_err() && !admits(&cluster, "b-1", &stranger.private()).await);
    expect(&policy("b-1", &["apply", &file]).await?, 0, "revision 1 is unchanged")?;
    let budgets = cluster.causeway_json("a-1", &["budget"]).await?.to_string();
    ensure!(["7000000000", "8000000000"].map(|limit| budgets.matches(limit).count()) == [2, 1], "{budgets}");
    let mut clients = [
        TestClient::connect_as(&cluster, "a-1", laptop.clone()).await?,
        TestClient::connect_as(&cluster, "b-1", nas.clone()).await?,
    ];
    exchange_all(&cluster, &mut clients, "before").await?;
    let used = used_by(&cluster, "acme", "laptop").await?;

    let typo = write(dir, "typo.toml", &fs::read_to_string(&file)?.replace("8_000_000_000", "8"))?;
    expect(&policy("a-1", &["apply", &typo]).await?, 1, "on b-1: limits.egress_bytes_per_month = 8 is used up")?;
    cluster.causeway_json("a-1", &["tunnel", "enable"]).await?;
    cluster.causeway_json("a-1", &["tunnel", "invite", "ann", "--network=acme"]).await?;

    // Two operators edit the same revision. The rename disconnects nobody.
    let shown = expect(&policy("c-1", &["get"]).await?, 0, "# the office")?;
    let [first, second] = ["corp", "firm"].map(|name| write(dir, name, &shown.replace("'acme'", &format!("'{name}'"))).unwrap());
    expect(&policy("b-1", &["apply", &first]).await?, 0, "acme is renamed to corp")?;
    expect(&policy("c-1", &["apply", &second]).await?, 1, "based on revision 1")?;
    ensure!(used[0] > 0 && used_by(&cluster, "corp", "laptop").await? == used);
    exchange_all(&cluster, &mut clients, "after").await?;
    expect(&cluster.causeway("a-1", &["tunnel", "revoke", "corp/ann"]).await?, 0, "acme/ann is revoked")?;

    // A revocation, and its undoing.
    let copy = dir.join("copy");
    let file = expect(&policy("a-1", &["get", "--dir", &copy.display().to_string()]).await?, 0, "policy.toml")?;
    write(&copy, "acme.allow", "")?;
    expect(&policy("c-1", &["apply", "--yes", file.trim()]).await?, 2, "acme.allow has become empty")?;
    write(&copy, "acme.allow", &list(&[("laptop", &laptop)]))?;
    expect(&policy("c-1", &["apply", "--yes", file.trim()]).await?, 0, "would be refused, such as nas")?;
    ensure!(!admits(&cluster, "a-1", &nas).await);
    expect(&policy("a-1", &["undo", "--yes"]).await?, 1, &format!("would readmit {}", nas.public().to_text()))?;
    expect(&policy("a-1", &["undo", "--readmit", &nas.public().to_untyped_hex()]).await?, 0, "revision 4 is in force")?;
    ensure!(admits(&cluster, "c-1", &nas).await);
    expect(&cluster.causeway("a-1", &["events"]).await?, 0, "undo policy: revision=4")?;

    // A node without its log and without a quorum keeps the policy, and its own deny list works.
    for node in ["c-1", "b-1", "a-1"] {
        cluster.stop(node).await?;
    }
    let data = cluster.node_dir("c-1").join("data");
    ["raft", "checkpoint"].into_iter().try_for_each(|part| fs::remove_dir_all(data.join(part)))?;
    let deny = write(dir, "deny", "# nobody")?;
    cluster.reconfigure("c-1", &["admission.sources=['deny_file']", &format!("admission.deny_file='{deny}'")])?;
    cluster.start_node("c-1").await?;
    ensure!(!admits(&cluster, "c-1", &stranger.private()).await);
    let mut denied = TestClient::connect_as(&cluster, "c-1", nas.clone()).await?;
    write(dir, "deny", &list(&[("stolen", &nas)]))?;
    ensure!(denied.packet_within(DEADLINE).await.is_err() && admits(&cluster, "c-1", &laptop).await);

    // Without its copy too, it admits nobody.
    cluster.stop("c-1").await?;
    write(&data, "policy", "damaged")?;
    cluster.start_node("c-1").await?;
    ensure!(
        !admits(&cluster, "c-1", &stranger.private()).await
            && finding(&cluster, "c-1", "policy_missing").await?.contains("damaged")
    );
    let expected = Expected::default().line("policy_missing").line("starting without Raft").line("this node cannot join a fleet");
    cluster.finish(&["c-1"], &expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_their_own_rules_report_differences_and_adopt_a_policy() -> anyhow::Result<()> {
    let (dir, [laptop, phone]) = (tempfile::tempdir()?, [(); 2].map(|()| NodePrivate::generate()));
    let (acme, home) =
        (write(dir.path(), "acme", &list(&[("laptop", &laptop)]))?, write(dir.path(), "home", &list(&[("phone", &phone)]))?);
    let networks =
        format!("admission.networks=[{{ name = 'acme', allow_file = '{acme}' }}, {{ name = 'home', allow_file = '{home}' }}]");
    let cluster = Cluster::start(2, 1, &[&networks]).await?;

    // A missing list stops only its own network, whose clients do not fall through to the open default network.
    ensure!(admits(&cluster, "b-1", &laptop).await);
    cluster.stop("b-1").await?;
    fs::remove_file(&acme)?;
    cluster.start_node("b-1").await?;
    ensure!(!admits(&cluster, "b-1", &laptop).await);
    let _shared = TestClient::connect_as(&cluster, "b-1", phone.clone()).await?;
    ensure!(finding(&cluster, "a-1", "admission_differs").await?.contains("these networks: acme\""));
    write(dir.path(), "acme", &list(&[("laptop", &laptop), ("phone", &phone)]))?;
    ensure!(finding(&cluster, "a-1", "networks_overlap").await?.contains("acme and home both admit phone"));
    ensure!(admits(&cluster, "b-1", &laptop).await);

    cluster.stop("b-1").await?;
    cluster.reconfigure("b-1", &["admission.require_policy=true", "admission.networks=[]"])?;
    cluster.start_node("b-1").await?;
    ensure!(finding(&cluster, "a-1", "policy_missing").await?.contains("b-1") && !admits(&cluster, "b-1", &laptop).await);
    expect(&cluster.causeway("b-1", &["policy", "adopt", "--yes"]).await?, 4, "does not vote")?;
    let adopted = cluster.causeway_json("a-1", &["policy", "adopt", "--yes"]).await?;
    ensure!(adopted["in_force"] == json!(["a-1", "b-1"]) && admits(&cluster, "b-1", &laptop).await, "{adopted}");
    cluster.wait_healthy("a-1", DEADLINE).await?;

    write(dir.path(), "acme", "# nobody")?;
    let is_reported =
        async || Ok(finding(&cluster, "a-1", "admission_differs").await?.contains("policy overrides").then_some(()));
    wait_for("the ignored edit", DEADLINE, is_reported).await?;
    let expected = Expected::default()
        .line("admission_unavailable")
        .line("admission_differs")
        .line("networks_overlap")
        .line("policy_missing");
    cluster.finish(&["a-1", "b-1"], &expected).await
}
