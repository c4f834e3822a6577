//! A running link: its failover map for Tailscale, regions whose IDs other maps use, and the faults that it reports.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddrV4;
use std::process::Stdio;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use axum::http::StatusCode;
use causeway_proto::derpmap::Region;
use causeway_proto::derpmap::lint::read_file;
use causeway_proto::time::unix_us;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use causeway_rpc::wire::monitor::{GetFleetRequest, MapLink};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, channel_to, wait_for};
use causeway_tests_integration::logs::Expected;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use super::{Tailnet, outcome};
use crate::derpmap::wait_shown;
use crate::prober::{forward_without_packets, restart_with, wait_two_rounds};

const THREE: &str = "a-1 b-1@901 c-1@901 | b-1 a-1@902 c-1@902 | c-1 a-1@903 b-1@903";

struct Site {
    cluster: Cluster,
    token: String,
    api: String,
    tailnet: Arc<Mutex<Tailnet>>,
    _server: JoinSet<()>,
}

impl Site {
    async fn new(regions: u32, policy: &str) -> anyhow::Result<Self> {
        Self::of(Cluster::start(regions, 1, &[]).await?, policy).await
    }

    async fn of(cluster: Cluster, policy: &str) -> anyhow::Result<Self> {
        let (_, printed) = outcome(&cluster.causeway("a-1", &["token", "link"]).await?);
        let token = printed.split([' ', '\n', '"']).find(|word| word.starts_with("cwl1:")).context(printed.clone())?.to_owned();
        let (api, tailnet, server) = super::serve(policy).await?;
        Ok(Self { cluster, token, api, tailnet, _server: server })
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

    /// Leaves out STUN copies. Substitutes that follow each other are sorted, because their distances on loopback are noise.
    fn entries(&self) -> String {
        let map = read_file(self.tailnet.lock().policy.as_bytes()).map.unwrap_or_default();
        let names = |region: &Region| {
            let mut names: Vec<_> = region.nodes.iter().filter(|node| !node.stun_only).map(|node| node.name.as_str()).collect();
            names.chunk_by_mut(|one, next| one.contains('@') && next.contains('@')).for_each(<[_]>::sort_unstable);
            names.join(" ")
        };
        map.regions.values().map(names).collect::<Vec<_>>().join(" | ")
    }

    fn signal(&self, node: &str, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_raw(self.cluster.node(node).pid.try_into()?).context("a pid")?, signal)?)
    }

    /// Waits until a node's summary of the link passes `test`.
    async fn until_link(&self, node: &str, test: impl Fn(&MapLink) -> bool) -> anyhow::Result<()> {
        let mut monitor = MonitorClient::new(channel_to(self.cluster.node(node).listeners.operator_socket.as_ref()).await?);
        let mut links = Vec::new();
        let waited = wait_for("the link's report", 2 * DEADLINE, async || {
            links = monitor.get_fleet(GetFleetRequest::default()).await?.into_inner().health.unwrap_or_default().map_links;
            Ok(links.iter().any(&test).then_some(()))
        });
        waited.await.with_context(|| format!("{links:?}"))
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
    site.until("a-1 b-1@901 c-1@901 | b-1 a-1@902 c-1@902 | old").await?;
    ensure!(!site.cluster.causeway_json("a-1", &["derpmap"]).await?.to_string().contains('@'), "/derpmap stays plain");
    let is_reported =
        async || Ok(outcome(&site.cluster.causeway("b-1", &["status"]).await?).1.contains("tailnet policy").then_some(()));
    wait_for("the finding", DEADLINE, is_reported).await?;

    let settings = site.cluster.dir().join("map.toml").display().to_string();
    fs::write(&settings, "[regions.902]\nmode = 'plain'\n")?;
    site.cluster.causeway_json("a-1", &["derpmap", "apply", &settings]).await?;
    site.until("a-1 b-1@901 c-1@901 | b-1 | old").await?;
    site.cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_node_moves_last_without_a_quorum() -> anyhow::Result<()> {
    let site = Site::new(3, "{}").await?;
    let signal = |node, signal| site.signal(node, signal);
    let link = site.link()?;
    site.until(THREE).await?;
    let faults = async {
        signal("a-1", Signal::STOP)?;
        site.until("b-1@901 c-1@901 a-1~1 | b-1 a-1@902 c-1@902 | c-1 a-1@903 b-1@903").await?;
        let is_reported =
            |link: &MapLink| link.silent == ["a-1"] && link.change == "a-1 fails its clients: moved it last in region 901";
        site.until_link("c-1", is_reported).await?;

        // The next process never hears from the fleet.
        drop(link);
        signal("b-1", Signal::STOP)?;
        let is_lost = async || {
            Ok((site.sync().args(["--dry-run", "--headscale=none.yaml"]).output().await?.status.code() == Some(4)).then_some(()))
        };
        wait_for("the loss of the quorum", 2 * DEADLINE, is_lost).await?;
        let _link = site.link()?;
        let prefers_the_survivor = async || {
            let map = read_file(site.tailnet.lock().policy.as_bytes()).map.unwrap_or_default();
            Ok(map.regions.values().all(|region| region.nodes[0].name.starts_with("c-1")).then_some(()))
        };
        wait_for("c-1 to be first everywhere", 2 * DEADLINE, prefers_the_survivor).await?;
        ensure!(site.entries().ends_with("| c-1 a-1@903 b-1@903"), "{}", site.entries());
        Ok(())
    };
    let moved = faults.await;
    signal("a-1", Signal::CONT)?;
    signal("b-1", Signal::CONT)?;
    moved?;
    site.cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default().after_freeze()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_the_fleet_has_unlisted_stays_until_it_is_evicted() -> anyhow::Result<()> {
    let site = Site::new(3, "{}").await?;
    let settings = site.cluster.dir().join("map.toml").display().to_string();
    fs::write(&settings, "grace_seconds = 1\n")?;
    site.cluster.causeway_json("a-1", &["derpmap", "apply", &settings]).await?;
    let _link = site.link()?;
    site.until(THREE).await?;

    site.cluster.kill("c-1").await?;
    wait_shown(&site.cluster, &["a-1", "b-1"], "901: a-1 | 902: b-1").await?;
    let dropped_at_us = unix_us(SystemTime::now());
    site.until_link("a-1", |link| link.fetched_at_us > dropped_at_us + 3_000_000 && link.served == "current").await?;
    ensure!(site.entries() == THREE, "{}", site.entries());

    site.cluster.causeway_json("a-1", &["node", "evict", "c-1"]).await?;
    site.until("a-1 b-1@901 | b-1 a-1@902 | a-1@903 b-1@903").await?;
    site.cluster.finish(&["a-1", "b-1"], &Expected::default()).await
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
        site.until(THREE).await?;
        is_lossy.set(true);
        site.until("a-1 b-1@901 c-1@901 | b-1 a-1@902 c-1@902 | a-1@903 b-1@903 c-1~1").await?;
        is_lossy.set(false);
        site.until(&THREE.replace("| c-1", "| c-1~1")).await
    };
    tokio::select! {
        done = scenario => done?,
        () = forward_without_packets(listener, derp, || is_lossy.get()) => anyhow::bail!("the proxy has stopped"),
    }
    site.cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default().line("previous_entry_served")).await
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
    wait_for("the new ID", DEADLINE, is_resolved).await?;
    site.cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_that_removes_the_regions_is_reported_and_repaired() -> anyhow::Result<()> {
    let site = Site::new(1, "{}").await?;
    let _link = site.link()?;
    site.until_status(0, |status| status.contains(" current ")).await?;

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
