//! Policies and settings as people type them.

use anyhow::ensure;
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;

use super::{admits, expect, write};

#[tokio::test(flavor = "multi_thread")]
async fn comments_titles_and_units_mean_what_they_say() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let (dir, keys) = (cluster.dir(), [(); 4].map(|()| NodePrivate::generate()));
    let run = async |arguments: &[&str]| cluster.causeway("a-1", arguments).await;
    let [nas, laptop, phone, stolen] = keys.each_ref().map(|key| key.public().to_text());
    write(
        dir,
        "keys.csv",
        &format!("Stand Mai\n#;Gerät;Schlüssel\n1;nas;{nas}\n// 2;laptop;{laptop}\n;3;phone;{phone}\n4;pc;{stolen}\n"),
    )?;
    write(dir, "lost.csv", &format!("ticket,name,key\n#4711,nas,{nas}\n// 4712,pc,{stolen}\n"))?;
    let policy = "limits.egress_bytes_per_month = '1TB' # the plan\nregions.a.networks.default.rate_bits_per_second = '20Mbit'\n\
                  [admission]\nsources = ['deny_file', 'allow_file']\nallow_file = 'keys.csv'\ndeny_file = 'lost.csv'\n";
    let vague = write(dir, "vague.toml", &policy.replace("20Mbit", "20M"))?;
    expect(&run(&["policy", "apply", &vague]).await?, 2, "default.rate_bits_per_second: the unit could mean bits or bytes")?;

    let file = write(dir, "policy.toml", policy)?;
    let applied = run(&["policy", "apply", &file]).await?;
    expect(&applied, 0, "keys.csv: 2 keys may be commented out, and are not admitted (lines 4, 5)")?;
    expect(&applied, 0, "lost.csv: 1 key in a comment is ignored (line 2)")?;
    expect(&applied, 0, "lost.csv: 1 key looks commented out, but is still listed (line 3)")?;
    for (key, expected) in keys.iter().zip([true, false, false, false]) {
        ensure!(admits(&cluster, "a-1", key).await == expected);
    }
    expect(&run(&["policy", "get"]).await?, 0, "= 1_000_000_000_000 # the plan")?;
    expect(&run(&["policy", "apply", &file]).await?, 0, "revision 1 is unchanged")?;
    cluster.finish(&["a-1"], &Expected::default().line("commented out")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_input_replaces_no_settings() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let run = async |arguments: &[&str]| cluster.causeway("a-1", arguments).await;
    let file = |text| write(cluster.dir(), "settings.toml", text);
    expect(&run(&["derpmap", "apply", &file("mode = 'cross-listed'")?]).await?, 0, "applied")?;
    for command in ["derpmap", "policy"] {
        expect(&run(&[command, "apply", &file("")?]).await?, 2, "is empty")?;
        expect(&run(&[command, "apply", "-"]).await?, 2, "is empty")?;
    }
    expect(&run(&["derpmap", "settings"]).await?, 0, "cross-listed")?;
    expect(&run(&["derpmap", "apply", &file("# defaults")?]).await?, 0, "applied")?;
    expect(&run(&["derpmap", "settings"]).await?, 0, "plain")?;

    write(&cluster.node_dir("a-1"), "node.toml", "")?;
    expect(&run(&["node", "reload"]).await?, 1, "the file is empty")?;
    cluster.finish(&["a-1"], &Expected::default().line("the file is empty")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_with_several_connections_is_one_client() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let ([laptop, nas], mut connections) = ([(); 2].map(|()| NodePrivate::generate()), Vec::new());
    for (node, key) in [("a-1", &laptop), ("a-1", &laptop), ("b-1", &laptop), ("b-1", &nas)] {
        connections.push(TestClient::connect_as(&cluster, node, key.clone()).await?);
    }
    write(cluster.dir(), "keys", &nas.public().to_text())?;
    let file = write(cluster.dir(), "policy.toml", "admission = { sources = ['allow_file'], allow_file = 'keys' }")?;
    let diff = cluster.causeway_json("a-1", &["policy", "diff", &file]).await?;
    ensure!(
        [&diff["clients"], &diff["refused"], &diff["undecided"]] == [2, 1, 0] && diff["refused_examples"][1].is_null(),
        "{diff}"
    );
    wait_for("two clients", DEADLINE, async || Ok(expect(&cluster.causeway("a-1", &["top"]).await?, 0, "\n2 clients,").ok()))
        .await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
