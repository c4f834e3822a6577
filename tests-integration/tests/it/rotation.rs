//! The runbook of `docs/operations/rotation.md`: every key and certificate of a fleet is changed while its clients talk.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_ops::internals::Authority;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::numbered::Pairs;
use futures::future::try_join;
use tokio_util::sync::CancellationToken;

const NODES: [&str; 3] = ["a-1", "b-1", "c-1"];
/// On a busy machine anything may take this long.
const DEADLINE: Duration = Duration::from_secs(30);

/// How many packets waited for too long, as they do on a machine that stands still for a moment.
async fn waited_too_long(cluster: &Cluster) -> anyhow::Result<f64> {
    let mut waited = 0.0;
    for node in NODES {
        waited +=
            cluster.metrics(node).await?.sum("causeway_packets_dropped_total", &[("reason", "queue_head")]).unwrap_or_default();
    }
    Ok(waited)
}

async fn warnings(cluster: &Cluster, node: &str) -> anyhow::Result<String> {
    Ok(cluster.causeway_json(node, &["cluster", "status"]).await?["warnings"].to_string())
}

async fn done(cluster: &Cluster, node: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = cluster.causeway(node, arguments).await?;
    ensure!(output.status.success(), "{arguments:?} at {node}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

async fn change_mesh_key(cluster: &Cluster) -> anyhow::Result<()> {
    let key = &cluster.ready().mesh_key_file;
    let next = key.with_file_name("mesh.key.next");
    ensure!(key.file_name() == Some("mesh.key".as_ref()), "{}", key.display());
    done(cluster, "a-1", &["mesh-key", "new", next.to_str().context("a path")?]).await?;
    done(cluster, "a-1", &["node", "reload"]).await?;
    wait_for("the others to be named", DEADLINE, async || {
        let said = warnings(cluster, "a-1").await?;
        Ok(["node `b-1`", "node `c-1`", "is not known"].iter().all(|part| said.contains(part)).then_some(()))
    })
    .await?;
    for node in ["b-1", "c-1"] {
        done(cluster, node, &["node", "reload"]).await?;
    }
    for node in NODES {
        wait_for("every node to use the next key", DEADLINE, async || {
            Ok(warnings(cluster, node).await?.contains("every node uses the next mesh key").then_some(()))
        })
        .await?;
    }
    std::fs::rename(next, key)?;
    for node in NODES {
        done(cluster, node, &["node", "reload"]).await?;
    }
    for node in NODES {
        wait_for("the end of the change", DEADLINE, async || {
            Ok((!warnings(cluster, node).await?.contains("mesh key")).then_some(()))
        })
        .await?;
        cluster.wait_healthy(node, DEADLINE).await?;
    }
    Ok(())
}

/// Asks the operator port of `c-1` with the certificate of `name`; whether that is taken.
async fn may_ask(cluster: &Cluster, name: &str) -> anyhow::Result<bool> {
    let file = |file: &str| cluster.dir().join(file);
    let mut command = tokio::process::Command::new(cluster.programs().causeway());
    command.args(["--endpoint", &cluster.node("c-1").listeners.operator, "--ca"]).arg(file("fleet-ca.pem"));
    command
        .arg("--cert")
        .arg(file(name).join(format!("{name}.pem")))
        .arg("--key")
        .arg(file(name).join(format!("{name}-key.pem")));
    Ok(command.args(["node", "ls"]).stdin(Stdio::null()).output().await?.status.success())
}

async fn change_operators_ca(cluster: &Cluster) -> anyhow::Result<()> {
    std::fs::write(cluster.dir().join("fleet-ca.pem"), cluster.causeway("a-1", &["cluster", "ca"]).await?.stdout)?;
    // Each has a certificate of a CA of his own.
    for (name, keep) in [("alice", None), ("bob", Some("--keep-operator-ca"))] {
        let dir = cluster.dir().join(name).display().to_string();
        done(cluster, "a-1", &["operator-ca", "new", "--dir", &dir]).await?;
        done(cluster, "a-1", &["operator-ca", "issue", name, "--role", "operator", "--dir", &dir]).await?;
        let (access, ca) = (["cluster", "access", "--operator-ca"], format!("{dir}/operator-ca.pem"));
        done(cluster, "a-1", &access.into_iter().chain([&*ca]).chain(keep).collect::<Vec<_>>()).await?;
        wait_for("the CA to be taken", DEADLINE, async || Ok(may_ask(cluster, name).await?.then_some(()))).await?;
    }
    ensure!(may_ask(cluster, "alice").await?, "both are good during the change");
    let ca = cluster.dir().join("bob/operator-ca.pem").display().to_string();
    done(cluster, "a-1", &["cluster", "access", "--operator-ca", &ca]).await?;
    wait_for("the end of the old CA", DEADLINE, async || Ok((!may_ask(cluster, "alice").await?).then_some(()))).await?;
    ensure!(may_ask(cluster, "bob").await?, "the new one stays good");
    Ok(())
}

async fn change_certificates(cluster: &Cluster) -> anyhow::Result<()> {
    const EXPIRY: &str = "causeway_ingress_certificate_expiry_timestamp_seconds";
    let ca = &cluster.ready().ca_file;
    let authority = Authority::load(ca, &ca.with_file_name("ca-key.pem"))?;
    for node in NODES {
        let before = cluster.metrics(node).await?.sum(EXPIRY, &[]);
        let address = cluster.node(node).listeners.derp.parse::<std::net::SocketAddr>()?.ip();
        let issued = authority.issue_server(&[&format!("{node}.causeway.test")], &[address], 7)?;
        std::fs::write(cluster.node_dir(node).join("cert.pem"), issued.certificate_pem)?;
        std::fs::write(cluster.node_dir(node).join("key.pem"), issued.key_pem)?;
        wait_for("the new certificate", DEADLINE, async || {
            Ok((cluster.metrics(node).await?.sum(EXPIRY, &[]) != before).then_some(()))
        })
        .await?;
        TestClient::connect(cluster, node).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_certificates_are_changed_and_no_client_notices() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3, 1, &["operator.listen=127.0.0.1:0"]).await?;
    let old_key = std::fs::read_to_string(&cluster.ready().mesh_key_file)?;
    cluster.guard_secret(old_key.trim());
    let pairs = Pairs::connect(&cluster, [("a-1", "b-1"), ("b-1", "c-1"), ("c-1", "a-1")]).await?;
    let stop = CancellationToken::new();
    let changes = async {
        let changed = async {
            change_mesh_key(&cluster).await.context("the mesh key")?;
            change_operators_ca(&cluster).await.context("the operators' CA")?;
            change_certificates(&cluster).await.context("the certificates")
        };
        let changed = changed.await;
        stop.cancel();
        changed
    };
    // Nobody lets them go: they stay on the same connections.
    let (heard, ()) = try_join(pairs.talk(&cluster, None, &stop), changes).await?;
    let lost: usize = heard.iter().map(|heard| heard.lost().len()).sum();
    let waited = waited_too_long(&cluster).await?;
    ensure!(
        heard.iter().all(|heard| heard.sent > 100) && lost as f64 <= waited && lost <= 3,
        "{waited} waited for too long: {heard:?}"
    );
    // A node that starts now has only the new key.
    cluster.stop("b-1").await?;
    cluster.start_node("b-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    // Those who do not know the next mesh key yet say so, and files that are replaced one after the other do not fit together for a moment.
    cluster.finish(&NODES, &Expected::default().line("wrong mesh key").line("failed to reload the certificate")).await
}
