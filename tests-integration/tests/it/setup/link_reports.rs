//! What the fleet makes of a link's reports. The tests send them as a link would.

use std::time::SystemTime;

use anyhow::ensure;
use causeway_client::{Endpoint, token};
use causeway_proto::time::unix_us;
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::tokens::{Answer, Delivery, GetMap, Join, MapReport, Request, Use, request};
use causeway_test_support::own_loopback;
use prost::Message;

use super::{Ports, Shell, VERIFIED, spare_port, word};

const NODE: &str = "causewayd --config node/causewayd.toml";
const STATUS: &str = "causeway status | tr -s ' '";

async fn get_map(link_token: &str, port: u16, report: Option<&MapReport>) -> anyhow::Result<Answer> {
    ask(&Ticket::parse(Kind::Link, link_token)?, port, request::Kind::GetMap(GetMap { report: report.cloned() })).await
}

pub(super) async fn ask(ticket: &Ticket, port: u16, request: request::Kind) -> anyhow::Result<Answer> {
    let endpoint = Endpoint::at((own_loopback(), port).into(), "relay.test");
    let mut session = token::connect(&endpoint, ticket.secret()).await?;
    session.send(&Request { kind: Some(request) }.encode_to_vec()).await?;
    Ok(Answer::decode(&session.receive().await?[..])?)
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
    fra.run(STATUS, 0, "alive current yes").await?;
    fra.run("causeway token ls | grep 'link .*:'", 0, "default").await?;
    fra.run("echo 'mode = \"plain\"' | causeway derpmap apply --dry-run -", 0, "--no-failover").await?;
    ensure!(!fra.run("echo '# defaults' | causeway derpmap apply --dry-run -", 0, "").await?.contains("--no-failover"));

    let join = format!("causeway join {} {} --region nyc", word(&printed, "cwj1:")?, nyc_ports.options());
    let wanted = Use { region_code: "nyc".to_owned(), region_id: 902, ..Use::default() };
    let in_conflict = Join { wanted: Some(wanted), clock_us: unix_us(SystemTime::now()), ..Join::default() };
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
    let metrics = format!("curl -fsS http://{}:{}", own_loopback(), nyc_ports.metrics);
    nyc.until(&format!("{metrics}/readyz; {metrics}/metrics"), 0, r#"state="alive",served="behind"} 1"#).await?;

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
    let status = fra.until("causeway status", 0, "systemctl status causeway-link@default").await?;
    ensure!(status.contains("`causeway token link`") && status.contains("none of them in their map"), "{status}");

    let link = word(&fra.run("causeway token link", 0, "").await?, "cwl1:")?;
    get_map(&link, new_port, Some(&current_report(&link, new_port, 30_000).await?)).await?;
    let status = fra.until("causeway status", 0, "Clients can connect").await?;
    ensure!(!status.contains("causeway-link@"), "{status}");
    fra.stop(node).await
}
