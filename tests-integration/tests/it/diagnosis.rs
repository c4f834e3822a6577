//! What `causeway client get` answers about a client that cannot connect, or is slow.

mod agreement;
mod paths;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

/// Waits until the first answer has this cause, and contains `text`.
pub(crate) async fn wait_for_answer(cluster: &Cluster, client: &str, cause: &str, text: &str) -> anyhow::Result<()> {
    let mut shown = Value::Null;
    let waited = wait_for(cause, DEADLINE, async || {
        let output = cluster.causeway("a-1", &["client", "get", client, "-ojson"]).await?;
        shown = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let answer = &shown["answers"][0];
        Ok((answer["cause"] == cause && answer.to_string().contains(text)).then_some(()))
    });
    waited.await.with_context(|| format!("{shown:#}"))
}

/// Receives packets and answers pings. Ends only with an error, as does [`transfer`].
async fn listen(client: &mut TestClient) -> anyhow::Result<()> {
    loop {
        client.packet_within(DEADLINE).await?;
    }
}

/// Also offers about 5 Mbit/s to `to`.
async fn transfer(client: &mut TestClient, to: NodePublic) -> anyhow::Result<()> {
    let sender = client.sender().clone();
    let send = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            sender.send(&to, &[7; 6_000]).await?;
        }
    };
    during(listen(client), send).await
}

async fn during(
    background: impl Future<Output = anyhow::Result<()>>,
    test: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    tokio::select! {
        end = background => end,
        end = test => end,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_counts_once_and_is_healthy_silent_or_gone() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let mut phone = TestClient::connect(&cluster, "b-1").await?;
    let key = phone.key().to_text();
    during(listen(&mut phone), wait_for_answer(&cluster, &key, "none", "Loss cannot be seen")).await?;
    wait_for_answer(&cluster, &key, "silent", "b-1").await?;
    let hurried = cluster.causeway_json("a-1", &["client", "get", &key, "--timeout=5s"]).await?;
    ensure!(hurried["answers"][0]["cause"] == "unmeasured" && hurried["answers"][1]["cause"] == "expiry_unknown", "{hurried}");

    let again = TestClient::connect_as(&cluster, "a-1", phone.private()).await?;
    let status = String::from_utf8(cluster.causeway("a-1", &["status"]).await?.stdout)?;
    ensure!(status.contains("1 machine is connected."), "{status}");
    again.close().await;
    phone.close().await;
    wait_for_answer(&cluster, &key, "disconnected", "has not been connected since 20").await?;

    let stranger = cluster.causeway("a-1", &["client", "get", &NodePrivate::generate().public().to_text()]).await?;
    ensure!(
        stranger.status.code() == Some(3) && String::from_utf8_lossy(&stranger.stderr).contains("never been seen"),
        "{stranger:?}"
    );
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_shows_between_two_pushes_until_the_next_login() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let key = NodePrivate::generate();
    let list = |key: &NodePrivate, expiry: &str| {
        json!({ "nodes": [{ "id": "7", "nodeKey": key.public().to_text(), "givenName": "phone", "expiry": expiry }] }).to_string()
    };
    let (headscale, served) = watch::channel(list(&key, "2999-01-01T00:00:00Z"));
    let api = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", api.local_addr()?);
    let routes = axum::Router::new().fallback(move || std::future::ready(served.borrow().clone()));
    TaskTracker::new().spawn(axum::serve(api, routes).into_future());
    let _sync = tokio::process::Command::new(cluster.programs().causeway())
        .args(["--socket", &cluster.node("b-1").listeners.operator_socket])
        .args(["derpmap", "sync", "--watch", "--interval=1h", "--no-verify", "--names", &url, "--headscale"])
        .arg(cluster.dir().join("derp.yaml"))
        .env("HEADSCALE_API_KEY", "unused")
        .kill_on_drop(true)
        .spawn()?;
    wait_for_answer(&cluster, "phone", "never_seen", "tailscale netcheck").await?;

    let mut phone = TestClient::connect_as(&cluster, "a-1", key.clone()).await?;
    headscale.send(list(&key, "2020-01-01T00:00:00.5Z"))?;
    wait_for_answer(&cluster, "phone", "expired", "expired in Headscale").await?;
    ensure!(phone.packet_within(DEADLINE).await.is_err(), "the machine stays connected");
    ensure!(TestClient::connect_as(&cluster, "a-1", key.clone()).await.is_err(), "the machine logs in again");
    wait_for_answer(&cluster, "phone", "expired", "Log in again").await?;

    let mut phone = TestClient::connect(&cluster, "a-1").await?;
    headscale.send(list(&phone.private(), "0001-01-01T00:00:00Z"))?;
    during(listen(&mut phone), wait_for_answer(&cluster, "phone", "none", "It is connected")).await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
