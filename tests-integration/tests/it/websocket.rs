//! DERP inside a WebSocket, by Tailscale's own client code built with WebSocket support.

use anyhow::ensure;
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;

#[tokio::test(flavor = "multi_thread")]
async fn interop_stock_clients_talk_through_websockets_of_two_nodes() -> anyhow::Result<()> {
    let Some(program) = fixture("websocket") else { return Ok(()) };
    let cluster = Cluster::start(1, 2, &[]).await?;
    let urls = cluster.nodes().iter().map(|node| format!("https://{}/derp", node.listeners.derp));
    let output = tokio::process::Command::new(program).args(urls).env("SSL_CERT_FILE", &cluster.ready().ca_file).output().await?;
    ensure!(output.status.success(), "stock clients are not content: {}", String::from_utf8_lossy(&output.stderr));
    for node in ["a-1", "a-2"] {
        let accepted = cluster.metrics(node).await?.sum("causeway_derp_websocket_accepts_total", &[]);
        ensure!(accepted == Some(1.0), "{node} counted {accepted:?} WebSockets");
    }
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}
