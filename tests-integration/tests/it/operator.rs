//! The operator's command line on a fleet: what it prints, and how it ends.

mod languages;
mod python;
pub(crate) mod remote;

use std::process::Output;

use causeway_client::{Trust, load_map};
use causeway_control::testing::stored;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::{Expected, wait_logged};

fn list(value: &serde_json::Value) -> &Vec<serde_json::Value> {
    value.as_array().unwrap_or_else(|| panic!("a list: {value}"))
}

fn failed_with(output: &Output, code: i32, said: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(said), "`{said}` is not in: {stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_tells_the_truth_about_a_fleet() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 2, &[]).await?;
    let nodes = ["a-1", "a-2", "b-1", "b-2", "c-1", "c-2"];
    let alice = TestClient::connect(&cluster, "a-1").await?;
    alice.sender().note_preferred(true)?;
    let bob = TestClient::connect(&cluster, "c-2").await?;
    cluster.wait_held(&nodes, alice.key(), "a-1", DEADLINE).await?;
    cluster.wait_held(&nodes, bob.key(), "c-2", DEADLINE).await?;

    let status = cluster.causeway_json("b-1", &["cluster", "status"]).await?;
    assert_eq!((&status["healthy"], &status["quorum"]), (&true.into(), &true.into()), "{status}");
    assert_eq!(list(&status["voters"]).len(), 3, "{status}");
    let names: Vec<_> = list(&status["nodes"]).iter().filter_map(|node| node["name"].as_str()).collect();
    assert_eq!(names, nodes);

    let ls = cluster.causeway_json("a-2", &["node", "ls"]).await?;
    let ids: Vec<_> = list(&ls).iter().filter_map(|node| node["node_id"].as_str()).collect();
    let expected: Vec<_> = cluster.nodes().iter().map(|node| node.node_id.as_str()).collect();
    assert_eq!(ids, expected, "the same ids as in the ready file");
    let regions = cluster.causeway_json("a-2", &["region", "ls"]).await?;
    let sizes: Vec<_> = list(&regions).iter().map(|region| (region["code"].as_str(), region["nodes"].as_u64())).collect();
    assert_eq!(sizes, [(Some("a"), Some(2)), (Some("b"), Some(2)), (Some("c"), Some(2))]);

    let key = alice.key().to_text();
    let entry = cluster.causeway_json("c-1", &["presence", "get", &key]).await?;
    let claims = list(&entry["claims"]);
    assert_eq!(claims.len(), 1, "{entry}");
    assert_eq!((claims[0]["node"].as_str(), claims[0]["home"].as_bool()), (Some("a-1"), Some(true)), "{entry}");
    assert!(claims[0]["why"].as_str().is_some_and(|why| !why.is_empty()), "a claim says why it is where it is: {entry}");
    let consistent = cluster.causeway_json("c-1", &["presence", "get", "--consistent", &key]).await?;
    assert_eq!(consistent["claims"][0]["clock_us"], claims[0]["clock_us"], "what Raft has is what was seen by watch");
    let count = cluster.causeway_json("b-2", &["presence", "count"]).await?;
    assert_eq!((count["keys"].as_u64(), count["home_claims"].as_u64()), (Some(2), Some(1)), "{count}");

    let trace = cluster.causeway_json("a-1", &["trace", &key, &bob.key().to_text()]).await?;
    assert_eq!(trace["delivered"], true, "{trace}");
    let path: Vec<_> = list(&trace["hops"]).iter().filter_map(|hop| hop["node"].as_str()).collect();
    assert_eq!(path, ["a-1", "c-2"], "{trace}");
    let own = cluster.causeway_json("a-1", &["node", "get"]).await?;
    assert_eq!(own["listeners"], serde_json::json!(cluster.node("a-1").listeners.by_name));
    let ping = cluster.causeway("a-1", &["ping", "c-2"]).await?;
    assert!(ping.status.success(), "{}", String::from_utf8_lossy(&ping.stderr));
    let raft = cluster.causeway_json("a-1", &["raft", "status"]).await?;
    assert_eq!(list(&raft["members"]).len(), 6, "{raft}");
    // A node that does not vote tells as much.
    let raft = cluster.causeway_json("a-2", &["raft", "status"]).await?;
    assert_eq!(raft["state"], "learner", "{raft}");
    assert!(
        list(&raft["members"]).iter().all(|member| member["matched_index"].as_u64().is_some_and(|index| index > 0)),
        "{raft}"
    );

    // The map of the operator API is the map clients load, and names every node with a name and an address that TLS can verify.
    let by_operator = cluster.causeway("a-1", &["-o", "json", "derpmap"]).await?;
    let by_operator = DerpMap::from_json(&by_operator.stdout)?;
    let trust = Trust::ca_file(&cluster.ready().ca_file)?;
    let by_http = load_map(&cluster.ready().derpmap_url, Some(&trust)).await?;
    assert_eq!(by_operator, by_http);
    assert!(!cluster.ready().insecure);
    let listed: Vec<_> = by_http.regions.values().flat_map(|region| &region.nodes).collect();
    assert_eq!(listed.len(), 6);
    for (node, in_map) in cluster.nodes().iter().zip(listed) {
        assert_eq!(in_map.host_name, format!("{}.causeway.test", node.name));
        assert_eq!(format!("{}:{}", in_map.ipv4, in_map.derp_port), node.listeners.derp);
        assert!(!in_map.insecure_for_tests);
    }
    drop((alice, bob));
    cluster.finish(&nodes, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_codes_say_what_kind_of_failure_it_was() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let absent = NodePrivate::generate().public().to_text();
    failed_with(&cluster.causeway("a-1", &["presence", "get", &absent]).await?, 3, "");
    failed_with(&cluster.causeway("a-1", &["node", "get", "z-9"]).await?, 3, "z-9");
    failed_with(&cluster.causeway("a-1", &["presence", "get", "nodekey:abc"]).await?, 2, "nodekey:");
    failed_with(&cluster.causeway("a-1", &["dance"]).await?, 2, "dance");
    cluster.stop("a-1").await?;
    failed_with(&cluster.causeway("a-1", &["cluster", "status"]).await?, 4, "operator.sock");
    cluster.start_node("a-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_reloads_the_configuration_of_another_node() -> anyhow::Result<()> {
    // The one voter is a-1.
    let cluster = Cluster::start(1, 2, &[]).await?;
    let file = cluster.node_dir("a-2").join("node.toml");
    let good = std::fs::read_to_string(&file)?;
    std::fs::write(&file, good.replace("[admission]\n", "[admission]\nrecheck_seconds = 1234\n"))?;
    let reloaded = cluster.causeway_json("a-1", &["node", "reload", "a-2"]).await?;
    assert_eq!((&reloaded["name"], &reloaded["changed"]), (&"a-2".into(), &serde_json::json!(["admission.recheck_seconds"])));
    let through = format!("through node {}", cluster.node("a-1").node_id);
    wait_logged(&cluster.node("a-2").log, &["audit", &through, "done"], 1).await?;

    std::fs::write(&file, format!("{good}\n[otlp]\nsample_ratio = 0.5\n"))?;
    let refused = cluster.causeway("a-1", &["node", "reload", "a-2"]).await?;
    failed_with(&refused, 1, "a-2 rejected the new configuration");
    let said = String::from_utf8_lossy(&refused.stdout);
    assert!(said.contains("node.toml: otlp.sample_ratio: cannot be changed without a restart"), "{said}");
    failed_with(&cluster.causeway("a-2", &["node", "reload", "a-1"]).await?, 1, "only voters may forward");
    failed_with(&cluster.causeway("a-1", &["node", "reload", "z-9"]).await?, 3, "z-9");
    std::fs::write(&file, good)?;
    cluster.finish(&["a-1", "a-2"], &Expected::default().line("failed to reload the configuration")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_of_a_fleet_are_kept_in_a_file_and_given_to_another() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).to_str().expect("a path").to_owned();
    let (backup, map, ca) = (path("fleet.toml"), path("map.toml"), path("operators"));
    let old = Cluster::start(1, 1, &[]).await?;
    std::fs::write(&map, "grace_seconds = 77\n[regions.901]\nscore = 0.5\n")?;
    for arguments in [
        &["derpmap", "apply", &map][..],
        &["operator-ca", "new", "--dir", &ca],
        &["cluster", "access", "--join", "closed", "--operator-ca", &format!("{ca}/operator-ca.pem")],
        &["cluster", "backup", &backup, "--without-key"],
    ] {
        let done = old.causeway("a-1", arguments).await?;
        assert!(done.status.success(), "{arguments:?}: {done:?}");
    }
    old.finish(&["a-1"], &Expected::default()).await?;

    let new = Cluster::start(1, 1, &[]).await?;
    // As an editor on another system saves it.
    let text = std::fs::read_to_string(&backup)?;
    assert!(!text.contains("PRIVATE"), "{text}");
    std::fs::write(&backup, format!("\u{feff}{}", text.replace('\n', "\r\n")))?;
    let done = new.causeway("a-1", &["cluster", "restore", &backup]).await?;
    assert!(done.status.success(), "{done:?}");
    let again = path("again.toml");
    new.causeway("a-1", &["cluster", "backup", &again, "--without-key"]).await?;
    let (told, kept): (toml::Table, toml::Table) = (std::fs::read_to_string(&again)?.parse()?, text.parse()?);
    assert!(told["fleet_id"] != kept["fleet_id"], "two fleets");
    for key in ["join", "operator_ca", "derp_map"] {
        assert!(told[key] == kept[key], "{key}: {told}");
    }
    std::fs::write(&backup, text.replace("closed", "ajar"))?;
    failed_with(&new.causeway("a-1", &["cluster", "restore", &backup]).await?, 2, "ajar");
    new.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_release_1405f52_is_restored_whole() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let files = [stored::dir("0.1.0+1405f52").join("backup.toml"), cluster.dir().join("backup.toml")];
    let [old, new] = files.each_ref().map(|file| file.to_str().expect("a path"));
    cluster.causeway_json("a-1", &["cluster", "restore", old]).await?;
    cluster.causeway_json("a-1", &["cluster", "backup", new, "--without-key"]).await?;
    let [written, restored] = files.map(|file| std::fs::read_to_string(file).unwrap().parse::<toml::Table>().unwrap());
    for key in ["join", "operator_ca", "derp_map"] {
        assert_eq!(restored[key], written[key], "{key}");
    }
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
