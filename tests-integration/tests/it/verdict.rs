//! What the status, the guards, rollouts and the DERP map make of a node that clients cannot use.

mod admission;
mod partitions;

use std::net::SocketAddrV4;
use std::path::Path;

use anyhow::{Context as _, ensure};
use causeway_rpc::v1::{ClusterStatus, NodeSummary, Verdict};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, PROBES, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::metrics::http_status;
use causeway_tests_integration::ports;
use causeway_tests_integration::programs::other_build;
use causeway_tests_integration::proxy::MeshProxies;
use serde_json::Value;
use tokio::process::Command;

use crate::derpmap::{apply, expire_certificate, wait_shown};
use crate::prober::{restart_with, status};

/// The setting that publishes the node's DERP port, or one on which nothing listens.
fn published_port(cluster: &Cluster, node: &str, is_right: bool) -> anyhow::Result<String> {
    let derp: SocketAddrV4 = cluster.node(node).listeners.derp.parse()?;
    Ok(format!("advertise.derp_port={}", if is_right { derp.port() } else { ports::spare(*derp.ip())?.port() }))
}

/// Waits for these verdicts, in the order of the nodes' names, and for exactly these codes of findings about nodes.
async fn wait_verdicts(cluster: &Cluster, verdicts: &[Verdict], codes: &[&str]) -> anyhow::Result<ClusterStatus> {
    let mut last = None;
    let what = format!("{verdicts:?} with {codes:?}");
    let waited = wait_for(&what, DEADLINE, async || {
        let seen = last.insert(status(cluster).await?);
        let findings = seen.health.iter().flat_map(|health| &health.findings).filter(|finding| !finding.node.is_empty());
        let is_met = seen.nodes.iter().map(NodeSummary::verdict).eq(verdicts.iter().copied())
            && findings.map(|found| &found.code).eq(codes);
        Ok(is_met.then(|| seen.clone()))
    });
    waited.await.with_context(|| format!("{last:#?}"))
}

/// Waits until `causeway status` has exactly these findings about nodes. Returns its JSON and its text.
async fn wait_causes(cluster: &Cluster, codes: &[&str]) -> anyhow::Result<(Value, String)> {
    let mut seen = Value::Null;
    let what = format!("the causes {codes:?}");
    let waited = wait_for(&what, DEADLINE, async || {
        seen = serde_json::from_slice(&cluster.causeway("a-1", &["status", "-o", "json"]).await?.stdout)?;
        let findings = seen["findings"].as_array().into_iter().flatten().filter(|found| found["nodes"][0].is_string());
        Ok(findings.filter_map(|found| found["code"].as_str()).eq(codes.iter().copied()).then_some(()))
    });
    waited.await.with_context(|| format!("{seen:#}"))?;
    Ok((seen, String::from_utf8(cluster.causeway("a-1", &["status"]).await?.stdout)?))
}

async fn readiness(cluster: &Cluster, node: &str) -> anyhow::Result<u16> {
    Ok(http_status(&cluster.node(node).listeners.metrics.replace("/metrics", "/readyz")).await?.0)
}

async fn apply_policy(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let file = cluster.dir().join("policy.toml");
    std::fs::write(&file, text)?;
    cluster.causeway_json("a-1", &["policy", "apply", "--yes", &file.to_string_lossy()]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_probe_verifies_a_certificate_for_another_name() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let other = rcgen::generate_simple_self_signed(["other.test".to_owned()])?;
    wait_verdicts(&cluster, &[Verdict::Verified], &[]).await?;
    cluster.stop("a-1").await?;
    std::fs::write(cluster.node_dir("a-1").join("cert.pem"), other.cert.pem())?;
    std::fs::write(cluster.node_dir("a-1").join("key.pem"), other.signing_key.serialize_pem())?;
    std::fs::remove_file(cluster.node_dir("a-1").join("data/probes.json"))?;
    cluster.start_node("a-1").await?;
    let (_, text) = wait_causes(&cluster, &["certificate_unusable"]).await?;
    ensure!(text.starts_with("New clients cannot connect.") && readiness(&cluster, "a-1").await? == 503, "{text}");

    // A proxy might present another certificate, so only the probe can tell.
    restart_with(&cluster, "a-1", r#"http.trusted_proxies=["127.0.0.2"]"#).await?;
    wait_verdicts(&cluster, &[Verdict::Unverified], &["certificate_wrong_name"]).await?;
    cluster
        .finish(&["a-1"], &Expected::default().line("no client can verify this node").line("certificate is for other.test"))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_node_is_not_counted_and_its_remedy_names_the_policy() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    apply_policy(&cluster, "[nodes.a-2.limits]\negress_bytes_per_month = 1").await?;
    wait_verdicts(&cluster, &[Verdict::Verified, Verdict::Unverified], &["egress_budget_spent", "node_full"]).await?;
    let (seen, text) = wait_causes(&cluster, &["egress_budget_spent"]).await?;
    ensure!(text.starts_with("Clients can connect to 1 of 2 relays.") && seen["relays"][1]["state"] == "full", "{text}");
    ensure!(text.contains("egress_bytes_per_month in the fleet's policy"), "{text}");

    for (node, is_overridden) in [("a-1", false), ("a-2", true)] {
        let file = cluster.node_dir(node).join("node.toml");
        let before = std::fs::read_to_string(&file)?;
        let edited = format!("{before}\n[limits]\negress_bytes_per_month = 1000000000000\n");
        // Neither an unchanged file nor the removal of the key fails.
        for (text, fails) in [(&edited, is_overridden), (&edited, false), (&before, false)] {
            std::fs::write(&file, text)?;
            let done = cluster.causeway(node, &["node", "reload"]).await?;
            ensure!(done.status.code() == Some(if fails { 4 } else { 0 }), "{done:?}");
            ensure!(String::from_utf8_lossy(&done.stderr).contains("has no effect") == fails, "{done:?}");
        }
    }
    let expected = Expected::default().line("monthly egress budget").line("the change has no effect");
    cluster.finish(&["a-1", "a-2"], &expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_link_fails_no_node_and_keeps_only_the_third_from_a_drain() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    let leader = cluster.causeway_json("a-1", &["cluster", "status"]).await?["leader"].as_str().context("a leader")?.to_owned();
    let ends: Vec<&str> = ["a-1", "b-1", "c-1"].into_iter().filter(|node| *node != leader).collect();
    let _client = TestClient::connect(&cluster, ends[0]).await?;
    proxies.cut(ends[0], ends[1]).await;
    ensure!(!wait_verdicts(&cluster, &[Verdict::Verified; 3], &["link_down"; 2]).await?.healthy);
    let (_, text) = wait_causes(&cluster, &["link_down"]).await?;
    ensure!(text.starts_with("Clients can connect to 3 of 3 relays. A connection between relays is down."), "{text}");

    let drain = cluster.causeway(&leader, &["node", "drain", &leader]).await?;
    ensure!(!drain.status.success() && String::from_utf8_lossy(&drain.stderr).contains("so they depend on"), "{drain:?}");
    cluster.causeway_json(&leader, &["node", "drain", ends[0]]).await?;
    cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_checks_its_own_entry_and_remembers_that_it_passed() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    wait_verdicts(&cluster, &[Verdict::Verified], &[]).await?;
    restart_with(&cluster, "a-1", &published_port(&cluster, "a-1", false)?).await?;
    ensure!(!wait_verdicts(&cluster, &[Verdict::Failing], &["port_refused"]).await?.healthy);

    // Without that memory it is like a node behind a NAT without hairpinning, which only its clients can verify.
    cluster.stop("a-1").await?;
    std::fs::remove_file(cluster.node_dir("a-1").join("data/probes.json"))?;
    cluster.start_node("a-1").await?;
    ensure!(wait_verdicts(&cluster, &[Verdict::Unverified], &["port_refused"]).await?.healthy);
    let client = TestClient::connect(&cluster, "a-1").await?;
    wait_verdicts(&cluster, &[Verdict::Verified], &[]).await?;
    drop(client);
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_restart_of_its_only_prober_does_not_fail_a_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let restarts = async {
        for _ in 0..3 {
            wait_verdicts(&cluster, &[Verdict::Verified; 2], &[]).await?;
            cluster.stop("b-1").await?;
            cluster.start_node("b-1").await?;
        }
        wait_verdicts(&cluster, &[Verdict::Verified; 2], &[]).await
    };
    let blame = async {
        loop {
            let seen = status(&cluster).await?;
            if seen.nodes.first().is_some_and(|node| node.verdict() == Verdict::Failing) {
                return anyhow::Ok(seen);
            }
        }
    };
    wait_verdicts(&cluster, &[Verdict::Verified; 2], &[]).await?;
    tokio::select! {
        restarted = restarts => drop(restarted?),
        seen = blame => anyhow::bail!("{:#?}", seen?.health),
    }
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_ca_only_warns_and_two_closed_ports_fail_both_nodes() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &["prober.ca_file=\"\"", "prober.interval_seconds=1"]).await?;
    ensure!(wait_verdicts(&cluster, &[Verdict::Unverified; 2], &["certificate_untrusted"; 2]).await?.healthy);
    let _client = TestClient::connect(&cluster, "a-1").await?;

    restart_with(&cluster, "b-1", &published_port(&cluster, "b-1", false)?).await?;
    wait_verdicts(&cluster, &[Verdict::Verified, Verdict::Failing], &["port_refused", "certificate_untrusted"]).await?;
    for command in [&["node", "drain", "a-1"][..], &["node", "evict", "a-1", "--lose-quorum"]] {
        let output = cluster.causeway("a-1", command).await?;
        ensure!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("clients cannot use"), "{output:?}");
    }

    restart_with(&cluster, "a-1", &published_port(&cluster, "a-1", false)?).await?;
    ensure!(!wait_verdicts(&cluster, &[Verdict::Failing; 2], &["port_refused"; 2]).await?.healthy);
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_from_the_mesh_cannot_leave_until_it_stops_serving() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    wait_verdicts(&cluster, &[Verdict::Verified; 2], &[]).await?;
    proxies.cut("a-1", "b-1").await;
    // This also ends the connections to its address from before the proxies.
    cluster.stop("b-1").await?;
    cluster.start_node("b-1").await?;
    wait_verdicts(&cluster, &[Verdict::Unverified, Verdict::Unknown], &["link_down"]).await?;
    let leave = cluster.causeway("a-1", &["node", "leave", "b-1"]).await?;
    ensure!(!leave.status.success() && String::from_utf8_lossy(&leave.stderr).contains("accepts logins"), "{leave:?}");

    cluster.stop("b-1").await?;
    cluster.causeway_json("a-1", &["node", "leave", "b-1"]).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_does_not_move_clients_to_a_node_that_refuses_them() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let (client, list) = (TestClient::connect(&cluster, "a-1").await?, cluster.dir().join("denied"));
    std::fs::write(&list, client.key().to_text())?;
    cluster.reconfigure("b-1", &[r#"admission.sources=["deny_file"]"#])?;
    restart_with(&cluster, "b-1", &format!("admission.deny_file={}", list.display())).await?;
    wait_verdicts(&cluster, &[Verdict::Verified; 2], &[]).await?;
    let drain = cluster.causeway("a-1", &["node", "drain", "a-1"]).await?;
    ensure!(!drain.status.success() && String::from_utf8_lossy(&drain.stderr).contains("clients cannot use"), "{drain:?}");
    drop(client);
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

/// Rolls out `program`, and returns whether that succeeded, with the messages.
async fn roll_out(cluster: &Cluster, program: &Path, wait: &str) -> anyhow::Result<(bool, String)> {
    let version = String::from_utf8(Command::new(program).arg("--version").output().await?.stdout)?;
    let restart = r#""$0" dev stop {node} --dir "$1" && "$0" dev start {node} --dir "$1""#;
    let mut rollout = Command::new(cluster.programs().causeway());
    rollout.args(["--socket", &cluster.node("a-1").listeners.operator_socket, "rollout", "--watch=1s", "--wait", wait]);
    rollout.args(["--to", version.trim().trim_start_matches("causewayd "), "--", "sh", "-c", restart]);
    rollout.arg(cluster.programs().causeway()).arg(cluster.dir().join("fleet")).env("CAUSEWAYD", program).envs(PROBES);
    let output = rollout.output().await?;
    Ok((output.status.success(), String::from_utf8(output.stderr)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_rollout_stops_at_the_first_node_which_leaves_the_map_until_it_is_rolled_back() -> anyhow::Result<()> {
    let nodes = ["a-1", "a-2", "a-3"];
    let cluster = Cluster::start(1, 3, &["raft.profile=wan"]).await?;
    let (old, new) = (cluster.programs().causewayd(), cluster.dir().join("causewayd"));
    other_build(&old, &new)?;
    wait_verdicts(&cluster, &[Verdict::Verified; 3], &[]).await?;
    for node in nodes {
        cluster.reconfigure(node, &[&published_port(&cluster, node, false)?])?;
    }
    let (succeeded, said) = roll_out(&cluster, &new, "10s").await?;
    let (broken, working): (Vec<&str>, Vec<&str>) = nodes.iter().partition(|node| said.contains(&format!("{node}: installing")));
    ensure!(!succeeded && broken.len() == 1, "{said}");
    wait_verdicts(
        &cluster,
        &nodes.map(|node| if node == broken[0] { Verdict::Failing } else { Verdict::Verified }),
        &["port_refused"],
    )
    .await?;
    wait_for("the end of the lease", DEADLINE, async || Ok(status(&cluster).await?.leases.is_empty().then_some(()))).await?;

    let (succeeded, said) = roll_out(&cluster, &new, "1s").await?;
    ensure!(!succeeded && !said.contains("installing"), "{said}");
    let drain = cluster.causeway("a-1", &["node", "drain", working[0]]).await?;
    ensure!(String::from_utf8_lossy(&drain.stderr).contains(&format!("`{}` is unavailable", broken[0])), "{drain:?}");
    apply(&cluster, "grace_seconds = 2").await?;
    // However short the grace period, this takes 30 s.
    let without = format!("901: {}", working.join(" "));
    wait_for(&without, 2 * DEADLINE, async || Ok(wait_shown(&cluster, &working, &without).await.ok())).await?;

    cluster.reconfigure(broken[0], &[&published_port(&cluster, broken[0], true)?])?;
    let (succeeded, said) = roll_out(&cluster, &old, "60s").await?;
    ensure!(succeeded && said.matches("installing").count() == 1, "{said}");
    wait_verdicts(&cluster, &[Verdict::Verified; 3], &["previous_entry_served"]).await?;
    wait_shown(&cluster, &nodes, "901: a-1 a-2 a-3").await?;
    cluster.finish(&nodes, &Expected::default().line("previous_entry_served")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_that_all_nodes_share_fails_the_status_but_not_servingz() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let answers = async |node: &str, code: u16| {
        let url = cluster.node(node).listeners.metrics.replace("/metrics", "/servingz");
        wait_for(&format!("{code} from {url}"), DEADLINE, async || Ok((http_status(&url).await?.0 == code).then_some(()))).await
    };
    expire_certificate(&cluster, "b-1").await?;
    answers("b-1", 503).await?;
    expire_certificate(&cluster, "a-1").await?;
    answers("a-1", 200).await?;
    answers("b-1", 200).await?;
    ensure!(!status(&cluster).await?.healthy);
    let map = cluster.causeway_json("a-1", &["derpmap"]).await?;
    ensure!(map["Regions"]["901"]["Nodes"][0]["Name"] == "a-1" && map["Regions"]["902"]["Nodes"][0]["Name"] == "b-1", "{map}");
    let expected = Expected::default().line("the DERP certificate expires soon").line("the DERP certificate has expired");
    cluster.finish(&["a-1", "b-1"], &expected).await
}
