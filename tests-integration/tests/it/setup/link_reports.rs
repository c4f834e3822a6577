//! What the fleet makes of a link's reports. The tests send them as a link would.

use std::time::SystemTime;

use anyhow::ensure;
use causeway_client::{Endpoint, token};
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::key::NodePrivate;
use causeway_proto::time::unix_us;
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::networks::{Machine, NameList};
use causeway_rpc::wire::tokens::{Answer, Delivery, GetMap, Join, MapChange, MapReport, Request, Use, request};
use causeway_test_support::own_loopback;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::metrics::http_get;
use prost::Message;
use serde_json::json;

use super::{DEADLINE, Network, Ports, Shell, VERIFIED, netns, spare_port, word};
use crate::verify_service::VerifyService;

const NODE: &str = "causewayd --config node/causewayd.toml";
const STATUS: &str = "causeway status | tr -s ' '";

async fn get_map(link_token: &str, port: u16, report: Option<&MapReport>) -> anyhow::Result<Answer> {
    ask(&Ticket::parse(Kind::Link, link_token)?, port, request::Kind::GetMap(GetMap { report: report.cloned(), host: None }))
        .await
}

pub(super) async fn ask(ticket: &Ticket, port: u16, request: request::Kind) -> anyhow::Result<Answer> {
    ask_at(ticket, (own_loopback(), port).into(), request).await
}

async fn ask_at(ticket: &Ticket, address: std::net::SocketAddr, request: request::Kind) -> anyhow::Result<Answer> {
    let endpoint = Endpoint::at(address, "relay.test");
    let mut session = token::connect(&endpoint, ticket.secret()).await?;
    session.send(&Request { kind: Some(request) }.encode_to_vec()).await?;
    Ok(Answer::decode(&session.receive().await?[..])?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_without_its_admission_source_keeps_its_clients_until_it_refuses_a_listed_machine() -> anyhow::Result<()> {
    let (cluster, machine) = (Cluster::start(2, 1, &[]).await?, NodePrivate::generate());
    let [cut, working] = [VerifyService::start(Vec::new()).await?, VerifyService::start(Vec::new()).await?];
    for (node, source) in [("a-1", &cut), ("b-1", &working)] {
        cluster.reconfigure(node, &["admission.open=false", "admission.sources=['verify_url']"])?;
        crate::prober::restart_with(&cluster, node, &format!("admission.verify_url={}", source.url)).await?;
    }
    let printed = String::from_utf8(cluster.causeway("a-1", &["token", "link"]).await?.stdout)?;
    let ticket = Ticket::parse(Kind::Link, &word(&printed.replace('"', " "), "cwl1:")?)?;
    let port = cluster.node("b-1").listeners.derp.parse::<std::net::SocketAddr>()?;
    let listed = Machine {
        key: machine.public().as_bytes().to_vec().into(),
        id: "1".to_owned(),
        name: "nas".to_owned(),
        ..Machine::default()
    };
    ask_at(&ticket, port, request::Kind::Names(NameList { machines: vec![listed], count: 1, ..NameList::default() })).await?;
    let broken = async || Ok::<_, anyhow::Error>(ask_at(&ticket, port, request::Kind::GetMap(GetMap::default())).await?.broken);

    cut.fail();
    ensure!(TestClient::connect(&cluster, "a-1").await.is_err());
    cluster.wait_says("b-1", "status", Some(1), "is unavailable").await?;
    ensure!(TestClient::connect(&cluster, "a-1").await.is_err());
    cluster.wait_says("b-1", "client refusals", Some(0), "a-1").await?;
    ensure!(broken().await?.is_empty());
    wait_for("the relay to count as broken", DEADLINE, async || {
        ensure!(TestClient::connect_as(&cluster, "a-1", machine.clone()).await.is_err());
        Ok((broken().await? == ["a-1"]).then_some(()))
    })
    .await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default().line("admission")).await
}

/// Says that Headscale serves the fleet's map.
async fn current_report(link_token: &str, port: u16, interval_ms: u32) -> anyhow::Result<MapReport> {
    let map = get_map(link_token, port, None).await?.map;
    Ok(MapReport { interval_ms, written: map.clone(), served: map, delivery: Delivery::Current.into(), ..MapReport::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_knows_which_map_is_served_and_names_the_next_step() -> anyhow::Result<()> {
    let fra_ports = Ports::spare()?;
    let nyc_ports = Ports::spare()?;
    let fra = Shell::on_loopback()?;
    let nyc = Shell::on_loopback()?;
    let (first, printed) = fra.start(&format!("causeway init {} --open --region fra", fra_ports.options()), "foreground").await?;
    let link = word(&printed, "cwl1:")?;
    ensure!(!fra.run(STATUS, 0, "fra-1").await?.contains("SERVED MAP"));
    let mut report =
        MapReport { failover: true, other_region_ids: vec![902], ..current_report(&link, fra_ports.derp, 30_000).await? };
    fra.run(STATUS, 0, "alive unknown").await?;
    get_map(&link, fra_ports.derp, Some(&report)).await?;
    fra.run(STATUS, 0, "alive current no").await?;
    fra.run("causeway status -o json", 0, "nothing gives Headscale a new map when a relay fails: run `causeway link --manage`")
        .await?;
    fra.run("causeway token ls | grep 'link .*:'", 0, "default").await?;
    fra.run("echo 'mode = \"plain\"' | causeway derpmap apply --dry-run -", 0, "--no-failover").await?;
    ensure!(!fra.run("echo '# defaults' | causeway derpmap apply --dry-run -", 0, "").await?.contains("--no-failover"));

    let join = format!("causeway join {} {} --region nyc", word(&printed, "cwj1:")?, nyc_ports.options());
    let wanted = Use { region_code: "nyc".to_owned(), region_id: 902, ..Use::default() };
    let in_conflict = Join { wanted: Some(wanted), clock_us: unix_us(SystemTime::now()), will_approve: true, ..Join::default() };
    let answer =
        ask(&Ticket::parse(Kind::Join, &word(&printed, "cwj1:")?)?, fra_ports.derp, request::Kind::Join(in_conflict)).await?;
    ensure!(answer.offer.unwrap_or_default().next_steps.concat().contains("another map has region 902"), answer.error);
    let (second, printed) = nyc.start(&join, "network `default`: restart Headscale").await?;
    ensure!(printed.contains(VERIFIED), "{printed}");
    nyc.until("causeway derpmap | grep nyc-1", 0, "903").await?;
    nyc.until(STATUS, 0, "alive updating").await?;

    report.written = get_map(&link, fra_ports.derp, None).await?.map;
    report.set_delivery(Delivery::Behind);
    get_map(&link, fra_ports.derp, Some(&report)).await?;
    nyc.until("causeway status", 0, "systemctl restart headscale").await?;
    nyc.until("causeway cluster status", 0, "[map_behind]").await?;
    let metrics = format!("http://{}:{}", own_loopback(), nyc_ports.metrics);
    wait_for("a ready node whose map is behind", DEADLINE, async || {
        let is_ready = http_get(&format!("{metrics}/readyz")).await.is_ok();
        let is_behind = http_get(&format!("{metrics}/metrics")).await?.contains(r#"state="alive",served="behind"} 1"#);
        Ok((is_ready && is_behind).then_some(()))
    })
    .await?;

    // Headscale restarts without the link's file. That fails `status`, but nothing that a rollout or a drain depends on.
    get_map(&link, fra_ports.derp, Some(&MapReport { served: "{}".into(), ..report.clone() })).await?;
    nyc.until("causeway status", 1, "failure: network `default`: its clients have no working relay").await?;
    nyc.run("causeway status -o json | tr -d ' '", 0, r#""ok":false"#).await?;
    nyc.until("causeway cluster status", 0, "[map_without_relay]").await?;
    get_map(&link, fra_ports.derp, Some(&report)).await?;
    nyc.until("causeway status", 0, "Clients can connect").await?;

    fra.stop(first).await?;
    nyc.until(STATUS, 0, "network `default` have none of them in their map").await?;
    nyc.until("causeway cluster status || true", 0, "[no_quorum]").await?;
    report.problems.push("first\n\x1b[2Jsecond".to_owned());
    ensure!(get_map(&link, nyc_ports.derp, Some(&report)).await?.try_another);
    let (first, _) = fra.start(NODE, "serving").await?;
    ensure!(!fra.until("causeway status | grep 'its link reports: first'", 0, "second").await?.contains('\x1b'));

    let policy = "admission = { default_network = false, networks = [{ name = 'corp', allow_file = 'keys' }] }";
    let apply = format!("echo nodekey:{} >keys; echo \"{policy}\" >policy; causeway policy apply --yes policy", "1a".repeat(32));
    fra.until("causeway cluster status", 0, "").await?;
    fra.run(&apply, 0, "causeway token link --network NAME").await?;
    nyc.until(STATUS, 0, "admits no client, but has a link").await?;
    fra.run(&format!("causeway token revoke {link}; ! causeway status | grep 'has a link'"), 0, "").await?;
    nyc.stop(second).await?;
    fra.stop(first).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_that_has_moved_reports_its_dead_link_until_that_is_replaced() -> anyhow::Result<()> {
    let old = Ports::spare()?;
    let new_port = spare_port()?;
    let fra = Shell::on_loopback()?;
    let (node, printed) = fra.start(&format!("causeway init {} --open --region fra", old.options()), "foreground").await?;
    let link = word(&printed, "cwl1:")?;
    get_map(&link, old.derp, Some(&current_report(&link, old.derp, 100).await?)).await?;
    fra.stop(node).await?;

    fra.run(&format!("sed -i s/:{}/:{new_port}/ node/causewayd.toml; rm node/data/entries.json", old.derp), 0, "").await?;
    let (node, _) = fra.start(NODE, "serving").await?;
    let status = fra.until("causeway status", 1, "its link has stopped fetching the map").await?;
    ensure!(status.contains("`causeway token link`") && status.contains("none of them in their map"), "{status}");

    let link = word(&fra.run("causeway token link", 0, "").await?, "cwl1:")?;
    get_map(&link, new_port, Some(&current_report(&link, new_port, 30_000).await?)).await?;
    let status = fra.until("causeway status", 0, "Clients can connect").await?;
    ensure!(!status.contains("causeway-link@") && !status.contains("failover"), "{status}");
    let (mut console, printed) = fra.start("causeway ui", "Ctrl-C").await?;
    crate::console::shows(&word(&printed, "http://")?, "Map delivery .* default Headscale .*Alive Current No").await?;
    console.kill().await?;
    fra.stop(node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn map_changes_and_restarts_of_headscale_are_shown_and_recorded_once() -> anyhow::Result<()> {
    const EVENTS: &str = "causeway events | grep -o 'network `default`: .*' | tr '\\n' '|'";
    let (fra_ports, nyc_ports) = (Ports::spare()?, Ports::spare()?);
    let (fra, nyc) = (Shell::on_loopback()?, Shell::on_loopback()?);
    let (first, printed) = fra.start(&format!("causeway init {} --open --region fra", fra_ports.options()), "foreground").await?;
    let join = format!("causeway join {} {} --region nyc", word(&printed, "cwj1:")?, nyc_ports.options());
    let (second, _) = nyc.start(&join, VERIFIED).await?;
    let link = word(&printed, "cwl1:")?;
    let change = |is_restart, text: &str| MapChange { at_us: unix_us(SystemTime::now()), is_restart, text: text.to_owned() };
    let mut report = current_report(&link, fra_ports.derp, 30_000).await?;
    report.silent = vec!["nyc-1".to_owned()];
    report.changes = vec![change(false, "renamed nyc-1\x1b[2J"), change(true, "nyc-1 is silent")];
    for port in [fra_ports.derp, nyc_ports.derp] {
        get_map(&link, port, Some(&report)).await?;
    }
    for shell in [&fra, &nyc] {
        let status = shell.until("causeway status", 0, "gets no answer from `nyc-1`").await?;
        ensure!(status.contains("UTC: renamed nyc-1") && status.contains("last restart of Headscale at 20"), "{status}");
        let events = shell.until(EVENTS, 0, "Headscale was restarted: nyc-1 is silent").await?;
        ensure!(events.contains("the DERP map was changed: renamed nyc-1") && !(events + &status).contains('\x1b'));
    }

    // One node loses its log, and the link goes on repeating its changes.
    fra.stop(first).await?;
    nyc.stop(second).await?;
    nyc.run("rm node/data/events", 0, "").await?;
    let (second, _) = nyc.start(NODE, "serving").await?;
    nyc.until(EVENTS, 0, "Headscale was restarted").await?;
    let (first, _) = fra.start(NODE, "serving").await?;
    report.changes.push(change(false, "added sin-1"));
    get_map(&link, fra_ports.derp, Some(&report)).await?;
    nyc.until("causeway events | grep -c 'node `fra-1` started'", 0, "2").await?;
    for shell in [&fra, &nyc] {
        let events = shell.until(EVENTS, 0, "added sin-1").await?;
        ensure!(events.matches("network `default`").count() == 3, "{events}");
    }
    nyc.stop(second).await?;
    fra.stop(first).await
}

/// The manager is played by its status file.
#[tokio::test(flavor = "multi_thread")]
async fn failover_follows_the_manager_and_the_server_on_which_the_link_runs() -> anyhow::Result<()> {
    const LINK: &str = "causeway derpmap sync --watch --failover --headscale map.yaml --manager-status status.json";
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (fra, fra_ip) = Shell::on(network)?;
    let (nyc, _) = Shell::on(network)?;
    let (hs, _) = Shell::on(network)?;
    let (_first, printed) = fra.start(&format!("causeway init {fra_ip} --region fra --open --dir node"), "foreground").await?;
    let (_second, _) =
        nyc.start(&format!("causeway join {} --region nyc --dir node", word(&printed, "cwj1:")?), VERIFIED).await?;
    let token = word(&printed, "cwl1:")?;
    fra.until("causeway derpmap -o json", 0, "nyc-1").await?;
    fra.run("echo 'mode = \"cross-listed\"' | causeway derpmap apply -", 0, "").await?;
    let mut served = DerpMap::from_json(fra.until("causeway derpmap -o json", 0, "nyc-1@901").await?.as_bytes())?;
    for region in served.regions.values_mut() {
        let own = Node { stun_only: true, cert_name: String::new(), can_port80: false, ..region.nodes[0].clone() };
        region.nodes.splice(1..1, [1, 2].map(|number| Node { name: format!("{}+stun{number}", own.name), ..own.clone() }));
    }
    let report = |shell: &Shell, problem: Option<&str>| {
        let status = json!({ "version": 1, "served": served, "problem": problem, "other_regions": [] });
        std::fs::write(shell.dir.path().join("status.json"), status.to_string())
    };
    let link = format!("env CAUSEWAY_LINK_TOKEN={token} {LINK}");

    report(&hs, None)?;
    let (linked, _) = hs.start(&link, "regions 901, 902").await?;
    nyc.until(STATUS, 0, "alive current yes").await?;
    report(&hs, Some("restarts are held back"))?;
    nyc.until("causeway status", 0, "failover is not assured, because restarts are held back").await?;
    report(&hs, None)?;
    hs.run("touch -d '1 minute ago' status.json", 0, "").await?;
    nyc.until("causeway status", 0, "the service that restarts Headscale is not reporting").await?;
    hs.stop(linked).await?;

    // A shared server is no fault.
    report(&nyc, None)?;
    let (linked, _) = nyc.start(&link, "regions 901, 902").await?;
    fra.until("causeway status", 0, "Headscale runs on the server of `nyc-1`").await?;
    fra.run("causeway status -o json | tr -d ' ' >said; ! grep map_link said; cat said", 0, r#""failover":false"#).await?;
    nyc.stop(linked).await
}
