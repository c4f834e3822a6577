//! Machine names in the CLI and in the debug pages.

use causeway_tests_integration::metrics::http_get;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn names_work_wherever_keys_do() -> anyhow::Result<()> {
    let networks: [Listed; 2] =
        [("acme", "", &["laptop, ann", "nas, bob", "<script>\u{1b}[2J, ann"]), ("home", "", &["nas, carol"])];
    let fleet = Fleet::start(2, &networks, &["admission.default_network=false", "http.debug_networks=127.0.0.0/8"]).await?;
    let cluster = &fleet.cluster;
    ensure!(TestClient::connect(cluster, "a-1").await.is_err(), "the default network is open");
    let (laptop, nas) = (fleet.connect("acme/laptop", "a-1").await?, fleet.connect("acme/nas", "b-1").await?);
    let _others = (fleet.connect("home/nas", "a-1").await?, fleet.connect("acme/<script>\u{1b}[2J", "b-1").await?);
    cluster.wait_agreed().await?;
    cluster.wait_route("a-1", nas.key()).await?;
    let run = async |arguments: &[&str]| anyhow::Ok(outcome(&cluster.causeway("b-1", arguments).await?));

    let entry = cluster.causeway_json("b-1", &["presence", "get", "laptop"]).await?;
    let identity = json!([entry["key"], entry["name"], entry["user"], entry["network"], entry["claims"][0]["node"]]);
    ensure!(identity == json!([laptop.key().to_text(), "laptop", "ann", "acme", "a-1"]), "{entry}");
    let (code, printed, _) = run(&["presence", "get", &nas.key().to_text()]).await?;
    ensure!(code == Some(0) && printed.contains("nas (user bob, network acme)"), "{printed}");
    let (code, _, errors) = run(&["presence", "get", "nas"]).await?;
    ensure!(code == Some(2) && errors.contains("acme/nas") && errors.contains("home/nas"), "{errors}");
    let (code, _, errors) = run(&["presence", "get", "toaster"]).await?;
    ensure!(code == Some(3) && errors.contains("no machine is named \"toaster\""), "{errors}");
    let (code, printed, _) = run(&["trace", "laptop", "acme/nas"]).await?;
    ensure!(code == Some(0) && printed.starts_with("from laptop") && printed.contains("deliver"), "{printed}");

    let (_, printed, _) = run(&["presence", "ls", "--user", "ann"]).await?;
    ensure!(printed.lines().count() == 3 && printed.contains("laptop") && printed.contains("<script>\\u{1b}[2J"), "{printed}");
    let home = cluster.causeway_json("b-1", &["presence", "ls", "--network", "home"]).await?;
    ensure!(home.as_array().is_some_and(|list| list.len() == 1) && home[0]["user"] == "carol", "{home}");

    // Names for the closed default network would never show.
    let api = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", api.local_addr()?);
    TaskTracker::new().spawn(axum::serve(api, axum::Router::new().fallback(r#"{"nodes":[]}"#)).into_future());
    let mut sync = tokio::process::Command::new(cluster.programs().causeway());
    sync.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).env("HEADSCALE_API_KEY", "unused");
    sync.args(["derpmap", "sync", "--no-verify", "--names", &url, "--headscale"]).arg(cluster.dir().join("derp.yaml"));
    let (code, _, errors) = outcome(&sync.output().await?);
    ensure!(code == Some(2) && errors.contains("--network with one of: acme, home"), "{errors}");

    let page = http_get(&cluster.node("b-1").listeners.metrics.replace("/metrics", "/debug/clients/?all")).await?;
    ensure!(page.contains("&lt;script&gt;") && !page.contains("<script>"), "{page}");

    let key = laptop.key();
    laptop.close().await;
    wait_for("the claim to go", DEADLINE, async || Ok(cluster.presence("b-1", key).await?.is_none().then_some(()))).await?;
    let (code, printed, _) = run(&["presence", "get", "laptop"]).await?;
    ensure!(code == Some(3) && printed.contains("last seen on a-1 at 20") && printed.contains("the client closed"), "{printed}");
    fleet.cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_pushes_headscales_names_which_outlast_a_restart() -> anyhow::Result<()> {
    let (mut cluster, api) = (Cluster::start(2, 1, &[]).await?, TcpListener::bind("127.0.0.1:0").await?);
    cluster.guard_secret("hskey-api-secret");
    let key = NodePrivate::generate();
    let nodes = json!({ "nodes": [{ "id": "7", "nodeKey": key.public().to_text(), "givenName": "nas", "ipAddresses": ["100.64.0.7", "fd7a:115c:a1e0::7"], "user": { "name": "ann" } }] });
    let file = cluster.dir().join("derp.yaml");
    let command = |api_key: &str, network: &str| {
        let mut command = tokio::process::Command::new(cluster.programs().causeway());
        command.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).env("HEADSCALE_API_KEY", api_key);
        command.args([
            "derpmap",
            "sync",
            "--no-verify",
            "--network",
            network,
            "--names",
            &format!("http://{}", api.local_addr()?),
        ]);
        command.arg("--headscale").arg(&file).kill_on_drop(true);
        anyhow::Ok(command)
    };
    let serve = async || {
        let (mut stream, mut request) = (api.accept().await?.0, Vec::new());
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await?);
        }
        let request = String::from_utf8(request)?;
        let status = if request.starts_with("GET /api/v1/node ") && request.contains("hskey-api-secret") { 200 } else { 401 };
        anyhow::Ok(stream.write_all(format!("HTTP/1.1 {status} -\r\nConnection: close\r\n\r\n{nodes}").as_bytes()).await?)
    };
    let sync = async |api_key: &str, network: &str| {
        let mut command = command(api_key, network)?;
        let (output, served) = tokio::join!(command.output(), serve());
        served.and(Ok(outcome(&output?)))
    };
    let (code, _, errors) = sync("expired", "default").await?;
    ensure!(code == Some(2) && errors.contains("headscale apikeys create"), "{errors}");
    let (code, _, errors) = sync("hskey-api-secret", "acme").await?;
    ensure!(code == Some(3) && errors.contains("acme"), "{errors}");
    let (code, _, errors) = sync("hskey-api-secret", "default").await?;
    ensure!(code == Some(0) && errors.contains("pushed the names of 1 machines"), "{errors}");

    // With an expired key, a watch keeps asking and keeps publishing the map.
    let mut watch = command("expired", "default")?.args(["--watch", "--interval=50ms"]).spawn()?;
    for _ in 0..2 {
        tokio::time::timeout(DEADLINE, serve()).await??;
    }
    std::fs::remove_file(&file)?;
    wait_for("the map", DEADLINE, async || Ok(file.exists().then_some(()))).await?;
    watch.kill().await?;

    cluster.kill("b-1").await?;
    cluster.start_node("b-1").await?;
    let client = TestClient::connect_as(&cluster, "b-1", key).await?;
    cluster.wait_route("a-1", client.key()).await?;
    let anns = cluster.causeway_json("a-1", &["presence", "ls", "--user", "ann"]).await?;
    ensure!(anns[0]["name"] == "nas" && anns[0]["key"] == client.key().to_text(), "{anns}");
    for command in [["presence", "get", "100.64.0.7"], ["client", "get", "fd7a:115c:a1e0:0::7"]] {
        ensure!(cluster.causeway_json("a-1", &command).await?["key"] == client.key().to_text());
    }
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
