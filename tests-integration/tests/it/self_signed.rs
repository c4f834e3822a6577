//! A server without a DNS name: stock clients take its self-signed certificate by the pin in the DERP map, and no other.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use causeway_test_support::{fixture, own_loopback};
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::cutting_proxy::{CuttingProxy, Faults};
use causeway_tests_integration::lone::LoneNode;
use causeway_tests_integration::ports;
use rcgen::{CertificateParams, Issuer, KeyPair};

#[tokio::test(flavor = "multi_thread")]
async fn interop_a_stock_client_takes_the_pinned_certificate_and_refuses_another() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let Some(program) = fixture("derp-go") else { return Ok(()) };
    let text = format!(
        "name = 'a-1'\nadmission.open = true\ndata_dir = '{}/data'\nstandalone = true\n[region]\nid = 901\ncode = 'a'\n[advertise]\nhost_name = '127.0.0.1'\n\
         ipv4 = '127.0.0.1'\n[tls]\nself_signed = true\n[derp]\nlisten = '127.0.0.1:0'\n[stun]\nlisten = ''\n\
         [mesh]\nlisten = ''\n[metrics]\nlisten = ''\n",
        dir.path().display()
    );
    let config = dir.path().join("node.toml");
    fs::write(&config, text)?;
    let node = LoneNode::start(&config, &[], dir.path()).await?;
    let map: serde_json::Value = serde_json::from_str(&node.said(&["-o", "json", "derpmap"]).await?)?;
    let entry = &map["Regions"]["901"]["Nodes"][0];
    let pin = entry["CertName"].as_str().context("CertName")?.to_owned();
    ensure!(pin.strip_prefix("sha256-raw:").is_some_and(|hex| hex.len() == 64), "{map}");
    // What an operator would paste is told at start.
    let told = node.logged(&["clients need its pin"], 1).await?.remove(0);
    ensure!(told.contains("HostName") && told.contains("CertName") && told.matches(&pin).count() == 2, "{told}");

    let stock_client = async |pin: &str| -> anyhow::Result<std::process::Output> {
        let mut map = map.clone();
        map["Regions"]["901"]["Nodes"][0]["CertName"] = pin.into();
        let file = dir.path().join("map.json");
        fs::write(&file, map.to_string())?;
        // No CA is given: only the pin can make it trust the node.
        let mut command = tokio::process::Command::new(&program);
        Ok(command.arg("-map").arg(&file).args(["-strict", "one-node", "ping"]).output().await?)
    };
    let output = stock_client(&pin).await?;
    let (said, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "a stock client does not take the pin:\n{said}{errors}");
    ensure!(said.lines().filter(|line| line.starts_with("ok ")).count() == 2, "{said}");

    let wrong = format!("sha256-raw:{}", "00".repeat(32));
    for refused in [wrong.as_str(), ""] {
        let output = stock_client(refused).await?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(
            !output.status.success() && said.contains("cert"),
            "`{refused}` is taken, or refused for another reason:\n{said}"
        );
    }
    node.stop().await
}

/// Waits until the map has a `CertName` other than `old`, and returns it. None is the empty string.
async fn next_pin(node: &LoneNode, old: &str) -> anyhow::Result<String> {
    wait_for("the pin to change", DEADLINE, async || {
        let map: serde_json::Value = serde_json::from_str(&node.said(&["-o", "json", "derpmap"]).await?)?;
        let pin = map["Regions"]["900"]["Nodes"][0]["CertName"].as_str().unwrap_or_default();
        Ok((pin != old).then(|| pin.to_owned()))
    })
    .await
}

/// Imports and starts a derper whose certificate, if it has one, is in `dir`.
async fn imported(listen: SocketAddr, dir: &Path, sets: &[String]) -> anyhow::Result<LoneNode> {
    let (host, certs) = (listen.ip(), dir.display());
    let flags =
        format!("-hostname {host} -a {listen} -http-port -1 -stun=false -certmode manual -certdir {certs} -c {certs}/key");
    LoneNode::imported(&flags.split(' ').map(str::to_owned).collect::<Vec<_>>(), sets, dir).await
}

fn common_sets() -> Vec<String> {
    ["prober.enabled=true", "metrics.listen=''", "advertise.ipv6=none"].map(str::to_owned).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_certificate_of_an_imported_derper_is_pinned_while_it_is_self_signed() -> anyhow::Result<()> {
    let (dir, ip, key) = (tempfile::tempdir()?, own_loopback(), KeyPair::generate()?);
    let (file, params) = (dir.path().join(format!("{ip}.crt")), CertificateParams::new([ip.to_string()])?);
    fs::write(file.with_extension("key"), key.serialize_pem())?;
    fs::write(&file, params.self_signed(&key)?.pem())?;
    let node = imported(ports::spare(ip)?, dir.path(), &common_sets()).await?;
    let first = next_pin(&node, "").await?;
    node.said(&["doctor"]).await?;

    fs::write(&file, params.self_signed(&key)?.pem())?;
    let second = next_pin(&node, &first).await?;
    node.said(&["doctor"]).await?;

    // This CA has the same name as the certificate.
    fs::write(&file, params.signed_by(&key, &Issuer::new(params.clone(), KeyPair::generate()?))?.pem())?;
    ensure!(next_pin(&node, &second).await?.is_empty());
    node.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pin_is_published_while_the_proxy_passes_tls_through() -> anyhow::Result<()> {
    let (dir, other_dir, ip) = (tempfile::tempdir()?, tempfile::tempdir()?, own_loopback());
    let (front, back, other) = (ports::spare(ip)?, ports::spare(ip)?, ports::spare(ip)?);
    let mut sets = common_sets();
    let other_node = imported(other, other_dir.path(), &sets).await?;
    sets.push(format!("advertise.derp_port={}", front.port()));
    sets.extend([format!("derp.plain_http_listen={ip}:0"), "http.trusted_proxies=127.0.0.1/32".to_owned()]);
    let node = imported(back, dir.path(), &sets).await?;
    let proxy = CuttingProxy::start(front, back, Faults::default(), 0).await?;
    let pin = next_pin(&node, "").await?;
    node.said(&["doctor"]).await?;

    // The node restarts while the proxy leads nowhere.
    node.stop().await?;
    proxy.lead_to(&[ports::spare(ip)?]);
    let node = LoneNode::start(&dir.path().join("out/causewayd.toml"), &sets, dir.path()).await?;
    ensure!(node.logged(&["clients need its pin"], 2).await?.len() == 2 && next_pin(&node, "").await? == pin);

    proxy.lead_to(&[other]);
    ensure!(next_pin(&node, &pin).await?.is_empty());

    // Clients that reach the other server by its pin must not lose that.
    let file = dir.path().join("derp.yaml");
    let sync = ["derpmap", "sync", "--headscale", file.to_str().context("UTF-8")?];
    other_node.said(&sync).await?;
    fs::write(&file, fs::read_to_string(&file)?.replace(&format!(": {}", other.port()), &format!(": {}", front.port())))?;
    let output = node.causeway(&sync).await?;
    ensure!(output.status.code() == Some(1) && fs::read_to_string(&file)?.contains("sha256-raw:"), "{output:?}");
    node.stop().await
}
