//! The fleet's webhook.

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::Expected;
use data_encoding::BASE64;
use http::{StatusCode, Uri};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use crate::verify_service::VerifyService;

const SECRET: &str = "T0-B0-secret";

/// Serves a webhook, which accepts only the path [`SECRET`]. Returns its URL without a path, and the messages.
async fn serve() -> anyhow::Result<(String, mpsc::Receiver<String>)> {
    let ((sender, messages), listener) = (mpsc::channel(16), TcpListener::bind("127.0.0.1:0").await?);
    let url = format!("http://{}", listener.local_addr()?);
    let receive = async move |uri: Uri, body: String| {
        if uri.path().ends_with(SECRET) && sender.send(body).await.is_ok() { StatusCode::OK } else { StatusCode::NOT_FOUND }
    };
    TaskTracker::new().spawn(axum::serve(listener, axum::Router::new().fallback(receive)).into_future());
    Ok((url, messages))
}

async fn set(cluster: &Cluster, url: &str, code: i32, part: &str) -> anyhow::Result<()> {
    let file = cluster.dir().join("url");
    std::fs::write(&file, format!("{url}\r\n"))?;
    let output = cluster.causeway("a-1", &["cluster", "webhook", "--test", "--url-file", &file.to_string_lossy()]).await?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.code() == Some(code) && said.contains(part) && !said.contains(SECRET), "{}: {said}", output.status);
    Ok(())
}

async fn next(messages: &mut mpsc::Receiver<String>) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&tokio::time::timeout(2 * DEADLINE, messages.recv()).await?.context("no server")?)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_delivery_shows_in_the_status_until_one_succeeds() -> anyhow::Result<()> {
    let (mut cluster, (url, mut messages)) = (Cluster::start(1, 1, &[]).await?, serve().await?);
    cluster.guard_secret(SECRET);
    set(&cluster, &format!("http://hooks.example.com/{SECRET}"), 2, "expected https").await?;
    set(&cluster, &format!("{url}/{SECRET}/revoked"), 1, "status 404").await?;
    cluster.wait_says("a-1", "status", Some(0), "was not delivered").await?;
    set(&cluster, &format!("{url}/{SECRET}"), 0, "has accepted a test message").await?;
    ensure!(next(&mut messages).await?["text"].as_str().is_some_and(|text| text.contains("a test message")));
    cluster.wait_healthy("a-1", DEADLINE).await?;
    let backup = cluster.dir().join("backup.toml").display().to_string();
    cluster.causeway_json("a-1", &["cluster", "backup", &backup, "--without-key"]).await?;
    let backup = std::fs::read_to_string(backup)?;
    let decoded = backup.split(['"', '\'']).filter_map(|word| BASE64.decode(word.as_bytes()).ok()).flatten();
    let readable = backup.clone() + &String::from_utf8_lossy(&Vec::from_iter(decoded));
    ensure!(backup.contains(causeway_rpc::policy::LINKS_ITEM) && !readable.contains(SECRET), "{readable}");
    cluster.wait_says("a-1", "cluster webhook --remove", Some(0), "no webhook").await?;
    cluster.wait_says("a-1", "cluster webhook --test", Some(3), "no webhook").await?;
    cluster.finish(&["a-1"], &Expected::default().line("webhook")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admission_failure_that_spreads_is_reported_again_with_every_node() -> anyhow::Result<()> {
    let (cluster, (url, mut messages)) = (Cluster::start(2, 1, &[]).await?, serve().await?);
    let sources = [VerifyService::start(Vec::new()).await?, VerifyService::start(Vec::new()).await?];
    for (node, source) in ["a-1", "b-1"].into_iter().zip(&sources) {
        cluster.reconfigure(node, &["admission.open=false", "admission.sources=['verify_url']"])?;
        crate::prober::restart_with(&cluster, node, &format!("admission.verify_url={}", source.url)).await?;
    }
    set(&cluster, &format!("{url}/{SECRET}"), 0, "").await?;
    next(&mut messages).await?;
    for (source, nodes) in sources.iter().zip(["node `a-1`: ", "nodes `a-1`, `b-1`: "]) {
        source.fail();
        let message = next(&mut messages).await?;
        ensure!(message["began"][0]["message"].as_str().is_some_and(|text| text.starts_with(nodes)), "{message}");
    }
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_reported_once_and_a_survivor_without_a_quorum_reports_too() -> anyhow::Result<()> {
    let (mut cluster, (url, mut messages)) = (Cluster::start(3, 1, &[]).await?, serve().await?);
    cluster.guard_secret(SECRET);
    set(&cluster, &format!("{url}/{SECRET}"), 0, "").await?;
    next(&mut messages).await?;

    // A second message about one change would be taken for the next one.
    cluster.kill("a-1").await?;
    let message = next(&mut messages).await?;
    ensure!(message["began"][0]["node"] == "a-1" && message["began"][0]["code"] == "node_unreachable", "{message}");
    cluster.start_node("a-1").await?;
    let message = next(&mut messages).await?;
    ensure!(message["ended"][0]["node"] == "a-1" && message["began"][0].is_null(), "{message}");

    cluster.kill("a-1").await?;
    cluster.kill("b-1").await?;
    let message = next(&mut messages).await?;
    ensure!(message["reported_by"] == "c-1" && message["began"][0].is_object(), "{message}");
    cluster.finish(&["c-1"], &Expected::default()).await
}
