//! Spans say what became of a packet or a request.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context as _, ensure};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;

use super::{Exports, Hop};

impl Hop {
    /// An attribute of the span, or an empty string.
    fn get(&self, name: &str) -> String {
        let attribute = self.span.attributes.iter().find(|attribute| attribute.key == name);
        match attribute.and_then(|attribute| attribute.value.as_ref()?.value.as_ref()) {
            Some(Value::StringValue(text)) => text.clone(),
            Some(Value::BoolValue(value)) => value.to_string(),
            Some(Value::IntValue(value)) => value.to_string(),
            _ => String::new(),
        }
    }

    fn has_failed(&self) -> bool {
        self.span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_spans_of_packets_to_a_stalled_receiver_agree_with_the_metrics() -> anyhow::Result<()> {
    let mut exports = Exports::collect().await?;
    let cluster = exports.cluster(2).await?;
    let (alice, mut bob) = (TestClient::connect(&cluster, "a-1").await?, TestClient::connect(&cluster, "b-1").await?);
    cluster.wait_route("a-1", bob.key()).await?;
    alice.send(NodePrivate::generate().public(), b"to nobody").await?;
    alice.send(bob.key(), b"read").await?;
    bob.expect(alice.key(), b"read").await?;
    // Bob reads no more.
    let mut sent = 2.0;
    wait_for("the receiver to be disconnected", DEADLINE, async || {
        for _ in 0..100 {
            alice.send(bob.key(), &[4; 50_000]).await?;
            sent += 1.0;
        }
        let errors = cluster.metrics("b-1").await?.sum("causeway_packets_dropped_total", &[("reason", "write_error")]);
        Ok(errors.filter(|errors| *errors > 0.0))
    })
    .await?;
    wait_for("every packet to be read", DEADLINE, async || {
        Ok(cluster.metrics("a-1").await?.sum("causeway_packets_accepted_total", &[]).filter(|accepted| *accepted == sent))
    })
    .await?;
    cluster.wait_balanced(&["a-1"]).await?;
    let forwarded = cluster.metrics("a-1").await?.sum("causeway_packets_delivered_total", &[]).context("a metric")?;
    wait_for("the link to be empty", DEADLINE, async || {
        Ok(cluster.metrics("b-1").await?.sum("causeway_packets_accepted_total", &[]).filter(|accepted| *accepted == forwarded))
    })
    .await?;
    cluster.wait_balanced(&["b-1"]).await?;

    let counts = exports.until(|traces| {
        let mut counts: BTreeMap<(String, &str, String), f64> = BTreeMap::new();
        for hop in traces.values().flatten().filter(|hop| ["origin", "target"].contains(&hop.span.name.as_str())) {
            let is_dropped = hop.get("outcome") == "dropped";
            assert_eq!(hop.has_failed(), is_dropped);
            assert_eq!(hop.get("outcome") == "delivered", hop.get("to") == "client");
            assert_eq!((hop.get("causeway.node"), hop.get("causeway.region")), (hop.node.clone(), hop.node[..1].to_owned()));
            let label = if is_dropped { "reason" } else { "to" };
            *counts.entry((hop.node.clone(), label, hop.get(label))).or_default() += 1.0;
        }
        (counts.values().sum::<f64>() >= sent + forwarded).then_some(counts)
    });
    let counts = counts.await.context("a span for each packet at each node")?;
    for ((node, label, value), count) in &counts {
        let metric = if *label == "reason" { "causeway_packets_dropped_total" } else { "causeway_packets_delivered_total" };
        ensure!(
            cluster.metrics(node).await?.sum(metric, &[(*label, value.as_str())]) == Some(*count),
            "{node} {value}: {counts:?}"
        );
    }
    for expected in ["link", "client", "unknown_dest", "queue_head", "write_error", "gone_disconnected"] {
        ensure!(counts.keys().any(|(_, _, value)| value == expected), "no {expected}: {counts:?}");
    }
    drop((alice, bob));
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await?;
    exports.server.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_is_delivered_and_requests_have_their_status() -> anyhow::Result<()> {
    let mut exports = Exports::collect().await?;
    let [endpoint, ratio] = &exports.settings;
    let cluster = Cluster::start(3, 1, &[endpoint, ratio, "prober.interval_seconds=1"]).await?;
    ensure!(cluster.presence("a-1", NodePrivate::generate().public()).await?.is_none());
    let seen = exports.until(|traces| {
        let find = |name: &str| traces.values().flatten().find(|hop| hop.span.name.ends_with(name));
        let (probe, failed, answered) = (find("target")?, find("/GetPresence")?, find("/GetClusterStatus")?);
        assert_eq!([probe.get("probe"), probe.get("outcome")], ["true", "delivered"]);
        assert!(!probe.has_failed() && probe.get("why").contains("probe"));
        assert!(!failed.has_failed() && !answered.has_failed(), "an absent key is no error of the server");
        assert_eq!([failed.get("rpc.method"), failed.get("rpc.status_code")], ["causeway.v1.Operator/GetPresence", "NOT_FOUND"]);
        assert_eq!([failed.get("rpc.grpc.status_code"), failed.get("causeway.node")], ["5", "a-1"]);
        assert_eq!(answered.get("rpc.grpc.status_code"), "0");
        Some(())
    });
    seen.await.context("a probe and two requests")?;

    cluster.kill("b-1").await?;
    cluster.kill("c-1").await?;
    let client = TestClient::connect(&cluster, "a-1").await?;
    let failed = |hop: &Hop| hop.span.name == "propose" && hop.has_failed();
    exports.until(|traces| traces.values().flatten().any(failed).then_some(())).await.context("a failed proposal")?;
    drop(client);
    cluster.finish(&["a-1"], &Expected::default()).await?;
    exports.server.abort();
    Ok(())
}

/// Two keys that logs and spans show alike. One pair in a billion is, so this takes about 40,000 keys.
fn keys_that_look_alike() -> [NodePrivate; 2] {
    let mut seen = HashMap::new();
    loop {
        let key = NodePrivate::generate();
        if let Some(other) = seen.insert(key.public().to_string(), key.clone()) {
            return [key, other];
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_take_a_key_as_spans_show_it_unless_it_is_ambiguous() -> anyhow::Result<()> {
    let [key, twin] = keys_that_look_alike();
    let cluster = Cluster::start(2, 1, &[]).await?;
    let (alice, bob) = (TestClient::connect_as(&cluster, "a-1", key).await?, TestClient::connect(&cluster, "b-1").await?);
    cluster.wait_agreed().await?;
    let (src, dst) = (alice.key().to_string(), bob.key().to_string());
    for command in ["presence", "client"] {
        ensure!(cluster.causeway_json("b-1", &[command, "get", &src]).await?["key"] == alice.key().to_text());
    }
    ensure!(cluster.causeway_json("b-1", &["trace", &src, &dst]).await?["delivered"] == true);

    let refusal = async |key: &str| {
        let output = cluster.causeway("a-1", &["presence", "get", key]).await?;
        ensure!(!output.status.success());
        Ok(String::from_utf8(output.stderr)?)
    };
    ensure!(refusal("[a/b+c]").await?.contains("no connected or refused client has the key [a/b+c]"));
    let twin = TestClient::connect_as(&cluster, "b-1", twin).await?;
    let said = refusal(&src).await?;
    ensure!(said.contains("matches 2 keys") && said.contains(&twin.key().to_text()), "{said}");
    drop((alice, bob, twin));
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
