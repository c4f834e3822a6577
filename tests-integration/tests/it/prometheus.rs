//! The alert rules and the dashboard as they are shipped, with a real Prometheus.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_client::TaskTracker;
use causeway_client::tx3::{Identity, Peer};
use causeway_proto::checks::Code;
use causeway_test_support::own_loopback;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::ports;
use causeway_tests_integration::programs::{is_installed, output_of, repository};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket};

use crate::tx3::regions::{echo, relay};

const RULES: &str = "ops/prometheus/alerts.yml";
const RULE_TESTS: &str = "ops/prometheus/alerts.test.yml";
const DASHBOARD: &str = "ops/grafana/causeway.json";

fn read(file: &str) -> anyhow::Result<String> {
    fs::read_to_string(repository().join(file)).with_context(|| file.to_owned())
}

struct Prometheus {
    address: SocketAddr,
    _process: tokio::process::Child,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let targets = cluster.nodes().iter().map(|node| {
            let address = node.listeners.metrics.trim_start_matches("http://").trim_end_matches("/metrics");
            json!({ "targets": [address] })
        });
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [repository().join(RULES)],
            "scrape_configs": [{ "job_name": "causeway", "static_configs": targets.collect::<Vec<_>>() }],
        });
        let (dir, address) = (cluster.dir(), ports::spare(own_loopback())?);
        fs::write(dir.join("prometheus.yml"), config.to_string())?;
        let mut command = tokio::process::Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", &format!("--web.listen-address={address}")]);
        let process =
            command.current_dir(dir).stderr(fs::File::create(dir.join("prometheus.log"))?).kill_on_drop(true).spawn()?;
        Ok(Self { address, _process: process })
    }

    /// The samples of `query` that are numbers, or `None` while Prometheus starts.
    async fn query(&self, query: &str) -> anyhow::Result<Option<Vec<Value>>> {
        let mut url = format!("http://{}/api/v1/query?query=", self.address);
        query.bytes().try_for_each(|byte| write!(url, "%{byte:02x}"))?;
        let response = tokio::process::Command::new("curl").args(["--silent", "--noproxy", "*", &url]).output().await?;
        let Ok(response) = serde_json::from_slice::<Value>(&response.stdout) else { return Ok(None) };
        let samples = response["data"]["result"].as_array().with_context(|| format!("{query}: {response}"))?;
        Ok(Some(samples.iter().filter(|sample| sample["value"][1] != "NaN").cloned().collect()))
    }

    /// Waits until exactly these alerts are in `state`, each as `ALERT NODE`.
    async fn wait_alerts(&self, state: &str, expected: &[&str]) -> anyhow::Result<()> {
        let (mut seen, what) = (BTreeSet::new(), format!("{expected:?} to be {state}"));
        let waited = wait_for(&what, DEADLINE, async || {
            let Some(alerts) = self.query(&format!("ALERTS{{alertstate='{state}'}}")).await? else { return Ok(None) };
            let label = |alert: &Value, name: &str| alert["metric"][name].as_str().unwrap_or_default().to_owned();
            seen = alerts.iter().map(|alert| format!("{} {}", label(alert, "alertname"), label(alert, "node_name"))).collect();
            Ok(seen.iter().eq(expected).then_some(()))
        });
        waited.await.with_context(|| format!("they are {seen:?}"))
    }
}

async fn set_budget(cluster: &Cluster, config: &str, bytes: u64) -> anyhow::Result<()> {
    fs::write(cluster.node_dir("a-1").join("node.toml"), format!("{config}\n[limits]\negress_bytes_per_month = {bytes}\n"))?;
    cluster.causeway_json("a-1", &["node", "reload"]).await.map(drop)
}

/// Gives each panel something to show: failed connections, and a stream of each protocol.
async fn use_every_protocol(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.node("a-1");
    for listener in [&node.listeners.derp, node.tx3.split('/').nth(2).context("an address")?, &node.turbotunnel] {
        TcpStream::connect(listener).await?.write_all(&[0xff; 100]).await?;
    }
    let upgrade = b"GET /derp HTTP/1.1\r\nHost: node\r\nUpgrade: DERP\r\nConnection: Upgrade\r\n\r\nnot a login";
    TcpStream::connect(&node.listeners.plain_http).await?.write_all(upgrade).await?;
    UdpSocket::bind("127.0.0.1:0").await?.send_to(&[0x40; 100], &node.quicpipe).await?;
    let mut turbo = Command::new(cluster.programs().causeway());
    turbo.args(["turbo", "connect", &node.turbotunnel, "echo", "--tls-ca"]).arg(&cluster.ready().ca_file);
    output_of(turbo.env("HOME", cluster.dir()).env_remove("XDG_CONFIG_HOME"))?;
    let target = echo(cluster, "a-1", &TaskTracker::new()).await?.digest.context("a digest")?;
    let (initiator, address) = (Peer::new(Identity::generate()?)?, relay(cluster, "b-1")?.with_digest(target));
    wait_for("a stream across nodes", DEADLINE, async || Ok(initiator.connect(&address).await.ok().map(drop))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alert_fires_and_clears_and_every_panel_has_data() -> anyhow::Result<()> {
    if !is_installed("prometheus") || !is_installed("curl") {
        return Ok(());
    }
    let protocols = [
        "tx3.listen=127.0.0.1:0",
        "turbo.listen=127.0.0.1:0",
        "turbo.clients=['everybody']",
        "turbo.services=['echo']",
        "quicpipe.listen=127.0.0.1:0",
        "quicpipe.allow_anonymous=true",
        "quicpipe.allow_private=true",
    ];
    let cluster = Cluster::start(2, 1, &protocols).await?;
    let (prometheus, config) = (Prometheus::start(&cluster)?, fs::read_to_string(cluster.node_dir("a-1").join("node.toml"))?);
    let (alice, mut bob) = (TestClient::connect(&cluster, "a-1").await?, TestClient::connect(&cluster, "b-1").await?);
    cluster.wait_route("a-1", bob.key()).await?;
    // Far more than the mesh traffic, which counts too.
    for _ in 0..160 {
        alice.send(bob.key(), &[4; 50_000]).await?;
        bob.packet().await?;
    }

    set_budget(&cluster, &config, 10_000_000).await?;
    prometheus.wait_alerts("firing", &["CausewayEgressBudgetRunningOut a-1"]).await?;
    set_budget(&cluster, &config, 900).await?;
    prometheus.wait_alerts("firing", &["CausewayEgressBudgetSpent a-1"]).await?;
    let finding = "ALERTS and on (code) causeway_health_finding{code='egress_budget_spent', node_name='a-1'}";
    wait_for("the same code in the status", DEADLINE, async || {
        Ok(prometheus.query(finding).await?.filter(|found| !found.is_empty()))
    })
    .await?;
    set_budget(&cluster, &config, 1 << 40).await?;
    prometheus.wait_alerts("firing", &[]).await?;

    use_every_protocol(&cluster).await?;
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)?)?;
    let targets = dashboard["panels"].as_array().into_iter().flatten().filter_map(|panel| panel["targets"].as_array()).flatten();
    let interpolate = |query: &str| query.replace("$node", ".*").replace("$__rate_interval", "1m");
    let mut empty: Vec<String> = targets.filter_map(|target| target["expr"].as_str()).map(interpolate).collect();
    ensure!(!read(DASHBOARD)?.contains("{{instance}}"), "a legend shows an address");
    ensure!(empty.len() > 30, "{empty:?}");
    // A healthy fleet has no findings.
    let findings = empty.extract_if(.., |query| query.contains("causeway_health_finding")).next().context("no such panel")?;
    let waited = wait_for("data in every panel", DEADLINE, async || {
        for query in empty.clone() {
            if prometheus.query(&query).await?.is_some_and(|samples| !samples.is_empty()) {
                empty.retain(|other| *other != query);
            }
        }
        Ok(empty.is_empty().then_some(()))
    });
    waited.await.with_context(|| format!("{empty:#?}"))?;

    cluster.kill("b-1").await?;
    prometheus.wait_alerts("pending", &["CausewayNodeDown b-1"]).await?;
    wait_for("a finding", DEADLINE, async || Ok(prometheus.query(&findings).await?.filter(|found| !found.is_empty()))).await?;
    cluster.finish(&["a-1"], &Expected::default().line("monthly egress budget")).await?;

    // Grafana would show the last value of a range, and colour it by the default threshold of 80.
    for panel in dashboard["panels"].as_array().into_iter().flatten().filter(|panel| panel["type"] == "stat") {
        let (target, defaults) = (&panel["targets"][0], &panel["fieldConfig"]["defaults"]);
        ensure!(target["instant"] == true && defaults["noValue"] == "unknown" && defaults["thresholds"].is_object(), "{panel}");
        let expected = Vec::from_iter((panel["title"] == "Nodes up").then_some("0"));
        wait_for(&format!("{} to show a dead fleet", panel["title"]), DEADLINE, async || {
            let samples = prometheus.query(target["expr"].as_str().unwrap_or_default()).await?.context("no answer")?;
            Ok(samples.iter().map(|sample| &sample["value"][1]).eq(&expected).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn promtool_objects_only_to_three_released_units() -> anyhow::Result<()> {
    if !is_installed("promtool") || !is_installed("curl") {
        return Ok(());
    }
    let cluster = Cluster::start(1, 1, &["tx3.listen=127.0.0.1:0", "turbo.listen=127.0.0.1:0"]).await?;
    let script = format!("curl -s --noproxy '*' {} | promtool check metrics", cluster.node("a-1").listeners.metrics);
    let remarks = String::from_utf8(Command::new("sh").args(["-c", &script]).output()?.stderr)?;
    ensure!(remarks.lines().count() == 3 && remarks.lines().all(|line| line.contains("use base unit")), "{remarks}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[test]
fn each_rule_passes_its_unit_test() -> anyhow::Result<()> {
    if !is_installed("promtool") {
        return Ok(());
    }
    output_of(Command::new("promtool").args(["test", "rules"]).arg(repository().join(RULE_TESTS)))?;
    let (rules, tests) = (read(RULES)?, read(RULE_TESTS)?);
    let mut alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    ensure!(alerts.all(|alert| tests.contains(&format!("alertname=\"{alert}\""))), "an alert has no test");
    for labels in rules.lines().filter(|line| line.trim().starts_with("labels: ")) {
        // Only CausewayCheckFailing and CausewayPeerUnreachable take their code from the metric.
        let code = labels.split_once("code: ").map(|(_, code)| code.trim_end_matches(" }"));
        ensure!(code.is_none_or(|code| Code::named(code).is_some()), "not in the catalogue: {labels}");
    }
    ensure!(!rules.contains("{{ $labels.instance }}"), "an alert names a node by its address");
    ensure!(rules.matches("- alert: ").count() == rules.matches(", code: ").count() + 2, "an alert has no code");
    Ok(())
}

#[test]
fn the_chart_ships_the_same_rules_and_dashboard() -> anyhow::Result<()> {
    if !is_installed("helm") {
        return Ok(());
    }
    let values = "image.repository=causeway,domain=example.com,meshKey.secretName=key,monitoring.labels.release=prometheus,\
                  policy.secretName=policy,monitoring.networks={10.244.0.0/16},\
                  monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true";
    let mut helm = Command::new("helm");
    helm.args(["template", "--show-only=templates/monitoring.yaml", "--set", values]).arg("ops/helm/causeway");
    let rendered = output_of(helm.current_dir(repository()))?;
    ensure!(read(RULES)?.lines().all(|line| rendered.contains(line)), "{rendered}");
    let dashboard = rendered.lines().find_map(|line| line.trim().strip_prefix("causeway.json: ")).context("a dashboard")?;
    ensure!(serde_json::from_str::<String>(dashboard)? == read(DASHBOARD)?);
    ensure!(rendered.matches("release: prometheus").count() == 3, "{rendered}");
    Ok(())
}
