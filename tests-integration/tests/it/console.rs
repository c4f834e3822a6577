//! `causeway ui` against a real fleet: the guards of its server, and then `ops/web/tests` in Chromium.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_proto::key::NodePrivate;
use causeway_test_support::fixture;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::Expected;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// With the two named ones, more than a page.
const IDLE_CLIENTS: usize = 26;

/// Checks the status of one request, and returns the whole response.
async fn expect(address: &str, request: &str, headers: &[&str], status: u16) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("{request} HTTP/1.1\r\n{}\r\nConnection: close\r\n\r\n", headers.join("\r\n")).as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request} {headers:?}: {response}");
    for header in ["content-security-policy: default-src 'none'", "x-content-type-options: nosniff"] {
        ensure!(response.contains(header), "{request}: {response}");
    }
    Ok(response)
}

async fn check_guards(url: &str) -> anyhow::Result<()> {
    let (address, token) =
        url.strip_prefix("http://").and_then(|rest| rest.split_once("/#token=")).context("an unexpected URL")?;
    ensure!(address.starts_with("127.0.0.1:") && token.len() == 32, "{url}");
    // As through `ssh -L` from another port.
    let (host, bearer) = ("Host: localhost:1", &*format!("Authorization: Bearer {token}"));
    ensure!(expect(address, "GET /api/fleet", &[host, bearer], 200).await?.contains(r#""view_of":"a-1""#));
    ensure!(!expect(address, "GET /", &[host], 200).await?.contains(token));

    for endpoint in ["fleet", "clients", "refusals", "diagnosis", "derpmap", "trace", "events", "usage", "usage-csv", "budgets"] {
        expect(address, &format!("GET /api/{endpoint}?token={token}"), &[host], 401).await?;
    }
    for wrong in ["", &token[1..], &format!("{token}0"), &"0".repeat(token.len())] {
        expect(address, "GET /api/fleet", &[host, &format!("Authorization: Bearer {wrong}")], 401).await?;
    }
    for path in ["/", "/api/fleet"] {
        expect(address, &format!("GET {path}"), &["Host: console.example", bearer], 403).await?;
        expect(address, &format!("GET {path}"), &[bearer], 403).await?;
        expect(address, &format!("POST {path}"), &[host, bearer], 405).await?;
    }
    expect(address, "GET /../package.json", &[host], 404).await?;
    for (query, error) in [
        ("clients?limit=101", "invalid limit: expected 1 to 100"),
        ("events?limit=0", "invalid limit: expected 1 to 2000"),
        ("usage?by=colour&days=1&offset=0&limit=1", "invalid by"),
        ("trace?from=&to=laptop", "two clients"),
    ] {
        let response = expect(address, &format!("GET /api/{query}"), &[host, bearer], 400).await?;
        ensure!(response.contains(error), "{response}");
    }
    Ok(())
}

/// Never returns. The browser tests end by killing the nodes, so errors are expected.
async fn keep_sending(from: &TestClient, to: &mut TestClient) {
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    loop {
        pace.tick().await;
        if from.send(to.key(), &[4; 10_000]).await.is_ok() {
            to.packet_within(DEADLINE).await.ok();
        }
    }
}

/// Starts `causeway ui` for node `a-1`, and returns it with its URL.
async fn start_console(cluster: &Cluster) -> anyhow::Result<(Child, String)> {
    let mut command = Command::new(cluster.programs().causeway());
    command.args(["ui", "--socket", &cluster.node("a-1").listeners.operator_socket]);
    let mut ui = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let url = BufReader::new(ui.stdout.take().context("no output")?).lines().next_line().await?.context("no URL")?;
    Ok((ui, url))
}

/// Waits until the text of the overview at `url` matches `pattern` in Chromium.
pub(crate) async fn shows(url: &str, pattern: &str) -> anyhow::Result<()> {
    let Some(browser) = fixture("console") else { return Ok(()) };
    let status = Command::new(browser).args(["overview.js", pattern]).env("CONSOLE_URL", url).kill_on_drop(true).status().await?;
    ensure!(status.success(), "the console does not show {pattern}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_serves_only_valid_requests_with_its_token() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let (mut ui, url) = start_console(&cluster).await?;
    check_guards(&url).await?;
    ui.kill().await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_shows_the_fleet_in_chromium() -> anyhow::Result<()> {
    let Some(browser_tests) = fixture("console") else { return Ok(()) };
    let ([laptop, hostile], list) = ([(); 2].map(|()| NodePrivate::generate()), tempfile::NamedTempFile::new()?);
    let [laptop_key, hostile_key] = [&laptop, &hostile].map(|key| key.public().to_text());
    std::fs::write(&list, format!("{laptop_key} laptop, ann\n{hostile_key} <script>, <b>bob</b>\n"))?;
    let networks = format!("admission.networks=[{{ name = 'acme', allow_file = '{}' }}]", list.path().display());
    let budget = "limits.egress_bytes_per_month=100000000000";
    let (banned, deny_list) = (NodePrivate::generate(), tempfile::NamedTempFile::new()?);
    std::fs::write(&deny_list, banned.public().to_text())?;
    let deny = ["admission.sources=deny_file", &format!("admission.deny_file={}", deny_list.path().display())];
    let sets = [&networks, budget, "prober.interval_seconds=5", "region.latitude=50.1", "region.longitude=8.7"];
    let cluster = Cluster::start(3, 1, &[&sets[..], &deny].concat()).await?;
    ensure!(TestClient::connect_as(&cluster, "c-1", banned).await.is_err());

    let laptop = TestClient::connect_as(&cluster, "b-1", laptop).await?;
    let mut hostile = TestClient::connect_as(&cluster, "c-1", hostile).await?;
    let _idle = futures::future::try_join_all((0..IDLE_CLIENTS).map(|_| TestClient::connect(&cluster, "b-1"))).await?;
    cluster.wait_route("b-1", hostile.key()).await?;
    laptop.send(NodePrivate::generate().public(), b"to be dropped").await?;

    let (causeway, socket) = (cluster.programs().causeway(), &cluster.node("a-1").listeners.operator_socket);
    let (mut ui, url) = start_console(&cluster).await?;
    let mut tests = Command::new(browser_tests);
    tests.env("CONSOLE_URL", &url).env("LAPTOP_KEY", laptop_key).env("CAUSEWAY", causeway).env("SOCKET", socket);
    tests.env("FLEET_DIR", cluster.node_dir("a-1").parent().context("no fleet directory")?).kill_on_drop(true);
    tokio::select! {
        status = tests.status() => ensure!(status?.success(), "the browser tests failed"),
        () = keep_sending(&laptop, &mut hostile) => {}
    }
    ui.kill().await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}
