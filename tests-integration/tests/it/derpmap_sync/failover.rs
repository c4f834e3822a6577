//! A running link: its failover map for Tailscale, regions whose IDs other maps use, and the faults that it reports.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddrV4;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use axum::http::StatusCode;
use causeway_proto::derpmap::Region;
use causeway_proto::derpmap::lint::read_file;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use super::{Tailnet, outcome, serve_one};
use crate::prober::{forward_without_packets, restart_with, wait_two_rounds};

struct Site {
    cluster: Cluster,
    token: String,
    api: String,
    tailnet: Arc<Mutex<Tailnet>>,
    server: JoinSet<()>,
}

impl Site {
    async fn new(regions: u32, policy: &str) -> anyhow::Result<Self> {
        Self::of(Cluster::start(regions, 1, &[]).await?, policy).await
    }

    async fn of(cluster: Cluster, policy: &str) -> anyhow::Result<Self> {
        let (_, printed) = outcome(&cluster.causeway("a-1", &["token", "link"]).await?);
        let token = printed.split([' ', '\n', '"']).find(|word| word.starts_with("cwl1:")).context(printed.clone())?.to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let tailnet = Arc::new(Mutex::new(Tailnet { policy: policy.to_owned(), ..Tailnet::default() }));
        let mut site = Self {
            cluster,
            token,
            api: format!("http://{}", listener.local_addr()?),
            tailnet: Arc::clone(&tailnet),
            server: JoinSet::new(),
        };
        site.server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                drop(serve_one(stream, &tailnet).await);
            }
        });
        Ok(site)
    }

    fn sync(&self) -> Command {
        let mut command = Command::new(self.cluster.programs().causeway());
        command.args(["derpmap", "sync"]).env_clear().env("CAUSEWAY_LINK_TOKEN", &self.token).kill_on_drop(true);
        command
    }

    fn link(&self) -> anyhow::Result<Child> {
        let mut command = self.sync();
        command.args(["--tailscale", "--failover", "--watch", "--interval=1s"]).stdout(Stdio::null());
        Ok(command.env("TAILSCALE_BASE_URL", &self.api).env("TAILSCALE_API_KEY", "token").spawn()?)
    }

    /// Waits until `causeway status` exits with `code`, and its output passes `test`.
    async fn until_status(&self, code: i32, test: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let status = async || anyhow::Ok(outcome(&self.cluster.causeway("a-1", &["status"]).await?));
        let waited = wait_for("the status", 3 * DEADLINE, async || {
            let (exit, printed) = status().await?;
            Ok((exit == Some(code) && test(&printed)).then_some(()))
        });
        waited.await.context(status().await?.1)
    }

    fn entries(&self) -> String {
        let map = read_file(self.tailnet.lock().policy.as_bytes()).map.unwrap_or_default();
        let names = |region: &Region| region.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(" ");
        map.regions.values().map(names).collect::<Vec<_>>().join(" | ")
    }

    async fn until(&self, expected: &str) -> anyhow::Result<()> {
        wait_for(expected, 2 * DEADLINE, async || Ok((self.entries() == expected).then_some(())))
            .await
            .with_context(|| self.entries())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_cross_lists_all_regions_but_those_of_other_maps_and_those_with_a_mode() -> anyhow::Result<()> {
    let old = r#"{"RegionID": 903, "RegionCode": "old", "Nodes": [{"Name": "old", "RegionID": 903, "HostName": "old.test"}]}"#;
    let site = Site::new(3, &format!(r#"{{"derpMap": {{"Regions": {{"903": {old}}}}}}}"#)).await?;
    let _link = site.link()?;
    site.until("a-1 b-1@901 c-1@901 | b-1 c-1@902 a-1@902 | old").await?;
    ensure!(!site.cluster.causeway_json("a-1", &["derpmap"]).await?.to_string().contains('@'), "/derpmap stays plain");
    let is_reported =
        async || Ok(outcome(&site.cluster.causeway("b-1", &["status"]).await?).1.contains("tailnet policy").then_some(()));
    wait_for("the finding", DEADLINE, is_reported).await?;

    let settings = site.cluster.dir().join("map.toml").display().to_string();
    fs::write(&settings, "[regions.902]\nmode = 'plain'\n")?;
    site.cluster.causeway_json("a-1", &["derpmap", "apply", &settings]).await?;
    site.until("a-1 b-1@901 c-1@901 | b-1 | old").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_moves_last_without_a_quorum() -> anyhow::Result<()> {
    let site = Site::new(3, "{}").await?;
    let signal = |node: &str, signal| {
        let pid = Pid::from_raw(site.cluster.node(node).pid.try_into()?).context("a pid")?;
        anyhow::Ok(kill_process(pid, signal)?)
    };
    let link = site.link()?;
    site.until("a-1 b-1@901 c-1@901 | b-1 c-1@902 a-1@902 | c-1 a-1@903 b-1@903").await?;
    let faults = async {
        signal("a-1", Signal::STOP)?;
        site.until("b-1@901 c-1@901 a-1~silent | b-1 c-1@902 a-1@902~silent | c-1 b-1@903 a-1@903~silent").await?;

        // The next process never hears from the fleet.
        drop(link);
        signal("b-1", Signal::STOP)?;
        let is_lost = async || {
            Ok((site.sync().args(["--dry-run", "--headscale=none.yaml"]).output().await?.status.code() == Some(4)).then_some(()))
        };
        wait_for("the loss of the quorum", 2 * DEADLINE, is_lost).await?;
        let _link = site.link()?;
        site.until("c-1@901 a-1~silent b-1@901~silent | c-1@902 b-1~silent a-1@902~silent | c-1 b-1@903~silent a-1@903~silent")
            .await
    };
    let moved = faults.await;
    signal("a-1", Signal::CONT)?;
    signal("b-1", Signal::CONT)?;
    moved?;
    ensure!(site.tailnet.lock().writes == 3, "no silent node came first in between");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_fails_the_fleets_probes_moves_last_although_it_answers_the_link() -> anyhow::Result<()> {
    let site = Site::of(Cluster::start(3, 1, &["prober.interval_seconds=1"]).await?, "{}").await?;
    let derp: SocketAddrV4 = site.cluster.node("c-1").listeners.derp.parse()?;
    let listener = TcpListener::bind((*derp.ip(), 0)).await?;
    let port = listener.local_addr()?.port();
    let is_lossy = Cell::new(false);
    let scenario = async {
        restart_with(&site.cluster, "c-1", &format!("advertise.derp_port={port}")).await?;
        wait_two_rounds(&site.cluster).await?;
        let _link = site.link()?;
        site.until("a-1 b-1@901 c-1@901 | b-1 c-1@902 a-1@902 | c-1 a-1@903 b-1@903").await?;
        is_lossy.set(true);
        site.until("a-1 b-1@901 c-1@901~silent | b-1 a-1@902 c-1@902~silent | a-1@903 b-1@903 c-1~silent").await
    };
    tokio::select! {
        done = scenario => done,
        () = forward_without_packets(listener, derp, || is_lossy.get()) => anyhow::bail!("the proxy has stopped"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_of_headscales_other_file_is_not_replaced() -> anyhow::Result<()> {
    let site = Site::new(2, "").await?;
    let [config, other, map] =
        ["config.yaml", "other.yaml", "map.yaml"].map(|name| site.cluster.dir().join(name).display().to_string());
    fs::write(&config, format!("metrics_listen_addr: ''\nderp:\n  paths: [{other}, {map}]\n"))?;
    let publish_beside = async |id: u32| {
        let node = format!("{{name: old, regionid: {id}, hostname: old.test}}");
        fs::write(&other, format!("regions:\n  {id}: {{regionid: {id}, regioncode: old, nodes: [{node}]}}\n"))?;
        let (code, printed) = outcome(&site.sync().args(["--headscale", &map, "--headscale-config", &config]).output().await?);
        ensure!(printed.contains(&format!("region ID {id} is already in use in {other}")), "{printed}");
        let written = fs::read_to_string(&map)?;
        anyhow::Ok((code, written.contains("901:"), written.contains("902:")))
    };
    assert_eq!(publish_beside(902).await?, (Some(1), true, false));
    assert_eq!(publish_beside(901).await?, (Some(0), true, true), "clients may depend on a published region");

    // After the remedy, the fleet keeps 901 as a retired region.
    restart_with(&site.cluster, "a-1", "region.id=905").await?;
    let is_resolved = async || {
        let (code, printed) = outcome(&site.sync().args(["--headscale", &map, "--headscale-config", &config]).output().await?);
        Ok((code == Some(0) && printed.contains("regions 902, 905") && !printed.contains("in use")).then_some(()))
    };
    wait_for("the new ID", DEADLINE, is_resolved).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_that_removes_the_regions_is_reported_and_repaired() -> anyhow::Result<()> {
    let site = Site::new(1, "{}").await?;
    let _link = site.link()?;
    site.until_status(0, |status| status.contains(" current ") && status.contains("tailscale debug derp-map")).await?;

    *site.tailnet.lock() = Tailnet { policy: "{}".to_owned(), rejection: Some("locked"), ..Tailnet::default() };
    site.until_status(1, |status| status.contains("no working relay") && !status.contains(" current ")).await?;
    site.tailnet.lock().rejection = None;
    site.until_status(0, |status| status.contains(" current ") && status.contains("Git or Terraform")).await?;
    ensure!(site.entries() == "a-1");
    site.cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_api_key_is_a_finding_until_headscale_accepts_it() -> anyhow::Result<()> {
    let site = Site::new(1, "").await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut link = site.sync();
    link.args(["--watch", "--interval=1s", "--names", &format!("http://{}", listener.local_addr()?), "--headscale"]);
    let _link = link.arg(site.cluster.dir().join("map.yaml")).env("HEADSCALE_API_KEY", "key").stdout(Stdio::null()).spawn()?;
    let (answer, answers) = tokio::sync::watch::channel(StatusCode::UNAUTHORIZED);
    let headscale = axum::Router::new().fallback(async move || (*answers.borrow(), r#"{"nodes": []}"#));
    let is_reported = |status: &str| status.contains("names are not updated") && status.contains("headscale apikeys create");
    let scenario = async {
        site.until_status(0, |status| status.contains(" alive ") && !is_reported(status)).await?;
        site.until_status(0, is_reported).await?;
        answer.send(StatusCode::OK)?;
        site.until_status(0, |status| !is_reported(status)).await
    };
    tokio::select! {
        done = scenario => done?,
        ended = axum::serve(listener, headscale) => anyhow::bail!("the API has stopped: {ended:?}"),
    }
    site.cluster.finish(&["a-1"], &Expected::default()).await
}
