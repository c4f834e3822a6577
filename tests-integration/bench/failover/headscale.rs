//! Headscale with the example configuration of its release.

use anyhow::{Context as _, ensure};

use super::machine::{CERTIFICATE, KEY, Machine, PUBLIC_MAP_HOST};
use super::network::HEADSCALE;

const PUBLIC_MAP: &str = r#"{"Regions": {"1": {"RegionID": 1, "RegionCode": "public", "Nodes": [
    {"Name": "1a", "RegionID": 1, "HostName": "127.0.0.1", "IPv4": "127.0.0.1", "IPv6": "none", "DERPPort": 1}]}}}"#;

pub(super) const CONFIG: &str = "/etc/headscale/config.yaml";

/// Does what `systemctl restart headscale` would.
pub(super) const RESTART: &str = "/etc/headscale/restart";
const RESTART_SCRIPT: &str = r#"#!/bin/sh
exec </dev/null >>/var/log/headscale.log 2>&1
if [ -e /run/headscale.pid ]; then
    read -r pid </run/headscale.pid
    kill "$pid"
    while [ -e "/proc/$pid" ]; do sleep 0.02; done
fi
setsid /usr/local/bin/headscale serve &
echo $! >/run/headscale.pid
"#;

pub(super) fn url() -> String {
    format!("https://{HEADSCALE}")
}

/// The example configuration, with an address and a certificate.
pub(super) fn stock_config(example: &str) -> anyhow::Result<String> {
    let config = set(example, "server_url:", "http://127.0.0.1:8080", &url())?;
    let config = set(&config, "listen_addr:", "127.0.0.1:8080", &format!("{HEADSCALE}:443"))?;
    let config = set(&config, "tls_cert_path:", "\"\"", CERTIFICATE)?;
    set(&config, "tls_key_path:", "\"\"", KEY)
}

/// The edit of an operator who uses only the relays in `map_file`.
pub(super) fn with_own_map(config: &str, map_file: &str) -> anyhow::Result<String> {
    let config = set(config, "  urls:\n   ", &format!("- https://{PUBLIC_MAP_HOST}/derpmap/default"), "[]")?;
    set(&config, "  paths:", "[]", &format!("[{map_file}]"))
}

fn set(config: &str, key: &str, old: &str, new: &str) -> anyhow::Result<String> {
    let line = format!("\n{key} {old}\n");
    ensure!(config.contains(&line), "Headscale's config-example.yaml lacks {line:?}");
    Ok(config.replace(&line, &format!("\n{key} {new}\n")))
}

/// Starts Headscale, and returns a reusable auth key.
pub(super) async fn start(machine: &Machine, config: &str) -> anyhow::Result<String> {
    machine.write("/var/www/derpmap/default", PUBLIC_MAP)?;
    machine.start(
        "public-map",
        &format!("cd /var/www; openssl s_server -WWW -accept 127.0.0.1:443 -cert {CERTIFICATE} -key {KEY}"),
    )?;
    machine.until_logged("public-map", "ACCEPT").await?;
    machine.write(CONFIG, config)?;
    machine.write(RESTART, RESTART_SCRIPT)?;
    machine.run(&format!("chmod 755 {RESTART}; {RESTART}"))?;
    machine.until_logged("headscale", "listening and serving debug").await?;
    let printed = machine.run("headscale users create ann; headscale preauthkeys create --user 1 --reusable")?;
    Ok(printed.split_whitespace().last().context("Headscale printed no auth key")?.to_owned())
}
