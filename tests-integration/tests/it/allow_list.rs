//! An allow list that becomes empty or doubtful while a fleet runs.

use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;

/// Waits until `a-1` reports a warning about the list of `a-2` that contains `text`, or no such warning for `None`.
async fn wait_warning(cluster: &Cluster, text: Option<&str>) -> anyhow::Result<()> {
    wait_for(&format!("the warning {text:?}"), DEADLINE, async || {
        let status = cluster.causeway("a-1", &["cluster", "status"]).await?;
        let status = String::from_utf8(status.stdout)?;
        let warning = status.lines().find(|line| {
            line.contains("node `a-2`: network default: admission list") && line.ends_with("[admission_unavailable]")
        });
        Ok(text.map_or(warning.is_none(), |text| warning.is_some_and(|warning| warning.contains(text))).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_all_keys_is_reported_and_removing_the_only_key_locks_it_out() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let list = dir.path().join("allow");
    let [alice, bob] = [(); 2].map(|()| NodePrivate::generate());
    std::fs::write(&list, format!("{}\n{}\n", alice.public().to_text(), bob.public().to_text()))?;
    let file = format!("admission.allow_file={}", list.display());
    let cluster = Cluster::start(1, 2, &["admission.sources=allow_file", &file]).await?;

    std::fs::write(&list, "")?;
    wait_warning(&cluster, Some("keys that remain listed: 2")).await?;
    cluster.causeway_json("a-2", &["node", "reload"]).await?;
    let mut client = TestClient::connect_as(&cluster, "a-2", alice.clone()).await?;

    std::fs::write(&list, alice.public().to_text())?;
    wait_warning(&cluster, None).await?;
    assert!(TestClient::connect_as(&cluster, "a-2", bob).await.is_err());
    client.ping().await?;

    std::fs::write(&list, "")?;
    assert!(client.packet_within(DEADLINE).await.is_err(), "the client stays connected");
    assert!(TestClient::connect_as(&cluster, "a-2", alice).await.is_err());

    cluster.stop("a-2").await?;
    cluster.start_node("a-2").await?;
    wait_warning(&cluster, Some("no client can log in")).await?;
    let fleet = cluster.causeway_json("a-1", &["top"]).await?;
    assert!(fleet["health"]["state"] == "failing" && fleet["nodes"][1]["verdict"] == "failing", "{fleet}");
    cluster.finish(&["a-1", "a-2"], &Expected::default().line("the file is empty")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_doubtful_line_is_a_finding_in_a_file_and_in_a_policy() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (list, policy) = (dir.path().join("allow"), dir.path().join("policy.toml"));
    let [urgent, noted, old] = [(); 3].map(|()| NodePrivate::generate());
    let [urgent_key, noted_key, old_key] = [&urgent, &noted, &old].map(|key| key.public().to_text());
    std::fs::write(&list, format!("name,key,note\nnas,{urgent_key},/* urgent\npc,{noted_key},*/\n~old,{old_key},\n"))?;
    std::fs::write(&policy, "[admission]\nsources = ['allow_file']\nallow_file = 'allow'\n")?;
    let file = format!("admission.allow_file={}", list.display());
    let cluster = Cluster::start(1, 1, &["admission.sources=allow_file", &file]).await?;

    let check = async |name: &str| {
        let refused = format!("{name}: 1 key may be commented out, and is not admitted (line 4)");
        let listed = format!("{name}: 1 key looks commented out, but is still listed (line 3)");
        for key in [&urgent, &noted] {
            TestClient::connect_as(&cluster, "a-1", key.clone()).await?;
        }
        assert!(TestClient::connect_as(&cluster, "a-1", old.clone()).await.is_err());
        for command in [&["status"][..], &["client", "get", &old_key]] {
            wait_for(&format!("{command:?} on {name}"), DEADLINE, async || {
                let said = String::from_utf8(cluster.causeway("a-1", command).await?.stdout)?;
                let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
                Ok((said.contains(&refused) && said.contains(&listed)).then_some(()))
            })
            .await?;
        }
        let log = &cluster.node("a-1").log;
        wait_for("the log line", DEADLINE, async || Ok(std::fs::read_to_string(log)?.contains(&refused).then_some(()))).await
    };
    check("/allow").await?;
    cluster.causeway_json("a-1", &["policy", "apply", &policy.display().to_string()]).await?;
    check("default.allow").await?;
    cluster.finish(&["a-1"], &Expected::default().line("commented out")).await
}
