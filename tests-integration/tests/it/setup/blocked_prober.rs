//! The first of two servers cannot dial the second.

use causeway_client::{ClientBuilder, Endpoint, NodePrivate};

use super::*;

const BLOCK: &str = "nft 'table inet t { chain c { type filter hook output priority 0; oif uplink tcp dport 443 drop; }; }'";

fn log_in(from: &Shell, relay: Ipv4Addr) -> anyhow::Result<()> {
    let endpoint = Endpoint { insecure_for_tests: true, ..Endpoint::new(&format!("{relay}:443"))? };
    let client = ClientBuilder::new(NodePrivate::generate()).endpoint(endpoint);
    from.host.as_ref().context("its host")?.run(async move || Ok(client.log_in().await.map(drop)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_from_outside_outweighs_the_only_prober_until_the_node_really_fails() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (fra, fra_ip) = Shell::on(network)?;
    let (nyc, nyc_ip) = Shell::on(network)?;
    let (laptop, _) = Shell::on(network)?;
    let options = "--dir node --set prober.interval_seconds=1";
    let (_first, printed) = fra.start(&format!("causeway init {fra_ip} --region fra --open {options}"), "foreground").await?;
    let (_second, _) = nyc.start(&format!("causeway join {} --region nyc {options}", word(&printed, "cwj1:")?), VERIFIED).await?;

    log_in(&laptop, nyc_ip)?;
    fra.run(BLOCK, 0, "").await?;
    let failure = "failure: node `nyc-1` fails the probes of node `fra-1`";
    nyc.until("causeway status", 1, failure).await?;
    log_in(&nyc, nyc_ip)?;
    fra.run("causeway derpmap -o json >map.json", 0, "").await?;
    laptop.run(&format!("causeway doctor {}/map.json", fra.dir.path().display()), 0, "").await?;
    nyc.run("causeway status", 1, failure).await?;

    wait_for("the warning", DEADLINE, async || {
        log_in(&laptop, nyc_ip)?;
        Ok(fra.run("causeway status", 0, "new clients do log in, so check the outgoing firewall and DNS of `fra-1`").await.ok())
    })
    .await?;
    fra.run("causeway node drain fra-1; causeway node undrain fra-1", 0, "is drained").await?;

    nyc.run("nft 'table inet t { chain c { type filter hook input priority 0; tcp dport 443 drop; }; }'", 0, "").await?;
    fra.until("causeway status", 1, failure).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_its_region_cannot_dial_keeps_serving_in_the_view_of_both() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (first, ip) = Shell::on(network)?;
    let (second, _) = Shell::on(network)?;
    let (_first, printed) = first.start(&format!("causeway init {ip} --region fra --open --dir node"), "foreground").await?;
    let (_second, _) =
        second.start(&format!("causeway join {} --region fra --dir node", word(&printed, "cwj1:")?), VERIFIED).await?;
    first.run(&BLOCK.replace("443", "7443"), 0, "").await?;
    for server in [&first, &second] {
        server.until("causeway status", 1, "Clients can connect to 2 of 2 relays. A connection between relays is down.").await?;
    }
    Ok(())
}
