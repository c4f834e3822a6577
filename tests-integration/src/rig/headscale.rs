//! Headscale with the example configuration of its release.

mod launcher;

use std::path::Path;

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use serde_json::Value;

pub use self::launcher::{Launcher, STOP};
use super::machine::{CERTIFICATE, KEY, Machine, PUBLIC_MAP_HOST};
use super::network::HEADSCALE;
use crate::cluster::{DEADLINE, wait_for};

const PUBLIC_MAP: &str = r#"{"Regions": {"1": {"RegionID": 1, "RegionCode": "public", "Nodes": [
    {"Name": "1a", "RegionID": 1, "HostName": "127.0.0.1", "IPv4": "127.0.0.1", "IPv6": "none", "DERPPort": 1}]}}}"#;

const CONFIG: &str = "/etc/headscale/config.yaml";
const LOG: &str = "headscale";
/// Headscale logs this once per start.
const STARTED: &str = "listening and serving debug";

/// Does what `systemctl restart headscale` would.
pub(super) const RESTART: &str = "/etc/headscale/restart";
/// Restarts take turns. The launcher's files are in /run, which a reboot empties.
const BEFORE_RESTART: &str = "exec </dev/null >>/var/log/headscale.log 2>&1; cd /run; exec 8>headscale.lock; flock 8";
const SERVE: &str = "setsid /usr/local/bin/headscale serve 8>&-";

/// Headscale's `config.yaml`. An edit fails if the example lacks the line that it replaces.
#[derive(Clone, Debug)]
pub struct Config(String);

impl Config {
    /// The example of the release that the tests use, without its check for updates.
    ///
    /// # Errors
    /// Headscale is not built.
    pub fn example() -> anyhow::Result<Self> {
        let file = fixture("headscale").context("Headscale is not built")?.with_extension("yaml");
        Self(std::fs::read_to_string(file)?).set("disable_check_updates:", "false", "true")
    }

    /// Moves the keys, the database and the socket to `dir`.
    #[must_use]
    pub fn in_dir(self, dir: &Path) -> Self {
        let dir = dir.to_string_lossy();
        Self(self.0.replace("/var/lib/headscale", &dir).replace("/var/run/headscale", &dir))
    }

    /// Sets the URL that clients use, and the listener behind it.
    pub fn at(self, url: &str, listener: &str) -> anyhow::Result<Self> {
        self.set("server_url:", "http://127.0.0.1:8080", url)?.set("listen_addr:", "127.0.0.1:8080", listener)
    }

    /// Closes the metrics port, which two servers on one host cannot share.
    pub fn without_metrics(self) -> anyhow::Result<Self> {
        self.set("metrics_listen_addr:", "127.0.0.1:9090", "\"\"")
    }

    /// The edit of an operator who uses only the relays in `map_file`.
    pub fn with_own_map(self, map_file: &str) -> anyhow::Result<Self> {
        let config = self.set("  urls:\n   ", &format!("- https://{PUBLIC_MAP_HOST}/derpmap/default"), "[]")?;
        config.set("  paths:", "[]", &format!("[{map_file}]"))
    }

    /// The file's content.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }

    /// With the address and the certificate of a site.
    pub(super) fn of_site() -> anyhow::Result<Self> {
        let config = Self::example()?.at(&url(), &format!("{HEADSCALE}:443"))?;
        config.set("tls_cert_path:", "\"\"", CERTIFICATE)?.set("tls_key_path:", "\"\"", KEY)
    }

    fn set(self, key: &str, old: &str, new: &str) -> anyhow::Result<Self> {
        let line = format!("\n{key} {old}\n");
        ensure!(self.0.contains(&line), "Headscale's config-example.yaml lacks {line:?}");
        Ok(Self(self.0.replace(&line, &format!("\n{key} {new}\n"))))
    }
}

pub(super) fn url() -> String {
    format!("https://{HEADSCALE}")
}

/// The Headscale of a site.
#[derive(Debug)]
pub(super) struct Headscale {
    pub(super) machine: Machine,
    /// A reusable pre-authentication key.
    pub(super) auth_key: String,
}

impl Headscale {
    pub(super) async fn start(machine: Machine, config: &Config) -> anyhow::Result<Self> {
        machine.write("/var/www/derpmap/default", PUBLIC_MAP)?;
        machine.start(
            "public-map",
            &format!("cd /var/www; openssl s_server -WWW -accept 127.0.0.1:443 -cert {CERTIFICATE} -key {KEY}"),
        )?;
        machine.until_logged("public-map", "ACCEPT").await?;
        machine.write(CONFIG, config.text())?;
        machine.write(RESTART, &launcher::restart_script(BEFORE_RESTART, "", SERVE))?;
        machine.run(&format!("chmod 755 {RESTART}; {RESTART}"))?;
        machine.until_logged(LOG, STARTED).await?;
        let printed = machine.run("headscale users create ann; headscale preauthkeys create --user 1 --reusable")?;
        let auth_key = printed.split_whitespace().last().context("Headscale printed no auth key")?.to_owned();
        Ok(Self { machine, auth_key })
    }

    pub(super) async fn reconfigure(&self, config: &Config) -> anyhow::Result<()> {
        self.machine.write(CONFIG, config.text())?;
        self.restart().await
    }

    /// Restarts Headscale, and returns once it serves again.
    pub(super) async fn restart(&self) -> anyhow::Result<()> {
        let before = self.starts()?;
        self.machine.run(RESTART)?;
        wait_for("Headscale to restart", DEADLINE, async || Ok((self.starts()? > before).then_some(()))).await
    }

    pub(super) fn starts(&self) -> anyhow::Result<usize> {
        self.machine.times_logged(LOG, STARTED)
    }

    pub(super) fn approve_route(&self, client: &str, subnet: &str) -> anyhow::Result<()> {
        let nodes: Vec<Value> = serde_json::from_str(&self.machine.run("headscale nodes list --output json")?)?;
        let node = nodes.iter().find(|node| node["name"] == client).with_context(|| format!("Headscale lacks {client}"))?;
        self.machine.run(&format!("headscale nodes approve-routes --identifier {} --routes {subnet}", node["id"])).map(drop)
    }
}
