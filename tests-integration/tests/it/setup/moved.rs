//! Servers whose address changes, or that cannot be dialled any more.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_mesh_port_and_a_new_address_are_each_one_failure_and_never_the_neighbours() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let [(fra, ip), (nyc, old)] = [Shell::on(network)?, Shell::on(network)?];
    let (_first, printed) = fra.start(&format!("causeway init {ip} --region fra --dir node --open"), "foreground").await?;
    let (second, _) = nyc.start(&format!("causeway join {} --region nyc --dir node", word(&printed, "cwj1:")?), VERIFIED).await?;
    fra.until("causeway status", 0, "Clients can connect to 2 of 2 relays.").await?;
    let start = || anyhow::Ok(nyc.command("exec causewayd --config node/causewayd.toml")?.stdout(Stdio::null()).spawn()?);
    let status = |headline: &str| {
        format!("! causeway status >said; cat said; grep -q '^{headline}' said; test $(grep -c ^failure: said) = 1")
    };

    // Its lease must end when it serves again, or that would hide the broken link.
    fra.run("causeway node drain nyc-1", 0, "is drained").await?;
    nyc.stop(second).await?;
    // A second address, from which it connects, is no sign of a move.
    nyc.run(&format!("ip addr add 10.90.2.9/32 dev lo; ip route add {ip} via 10.90.2.1 src 10.90.2.9"), 0, "").await?;
    nyc.run("nft 'table inet t { chain c { type filter hook input priority 0; tcp dport 7443 reject; }; }'", 0, "").await?;
    let second = start()?;
    // By then a probe's packet has been lost on the link, and the node lags behind the log.
    nyc.until("causeway cluster status", 0, "stale DERP map").await?;
    for server in [&fra, &nyc] {
        server
            .until(
                &status("Clients can connect to 2 of 2 relays. A connection between relays is down"),
                0,
                "failure: node `nyc-1` is unreachable",
            )
            .await?;
        server.run("! causeway status | grep 'connects from'", 0, "").await?;
    }

    nyc.run(&format!("ip route del {ip}"), 0, "").await?;
    nyc.stop(second).await?;
    let new = change_address(&nyc, old).await?;
    nyc.run("nft flush ruleset", 0, "").await?;
    let _second = start()?;
    for server in [&fra, &nyc] {
        let cause = format!("it advertises {old}:7443, but connects from {new}");
        let said = server.until(&status("Clients can connect to 1 of 2 relays[.]"), 0, &cause).await?;
        ensure!(!said.contains("disk") && !said.contains("MTU"), "{said}");
    }
    Ok(())
}

/// Returns the server's new address.
async fn change_address(server: &Shell, old: Ipv4Addr) -> anyhow::Result<Ipv4Addr> {
    server.host.as_ref().context("its host")?.change_address()?;
    let [router, new] = [1, 3].map(|host| Ipv4Addr::new(10, 90, old.octets()[2], host));
    server.run(&format!("ip route replace 10.90.0.0/16 via {router}"), 0, "").await?;
    Ok(new)
}

/// Edits the configuration with sed, and starts the node.
async fn start_edited(server: &Shell, script: &str) -> anyhow::Result<Child> {
    server.run(&format!("sed -i '{script}' node/causewayd.toml"), 0, "").await?;
    Ok(server.start("causewayd --config node/causewayd.toml", "serving").await?.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_server_reports_its_new_address_unless_a_nat_has_the_old_one() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (fra, old) = Shell::on(network)?;
    let init = format!("causeway init {old} --region fra --dir node --open --set prober.interval_seconds=1");
    fra.stop(fra.start(&init, "foreground").await?.0).await?;
    let new = change_address(&fra, old).await?;
    let node = start_edited(&fra, "").await?;
    let said = fra.until("causeway status", 1, &format!("failure: node `fra-1`: it advertises {old}, but")).await?;
    ensure!(said.contains(&format!("`causeway init {new} --yes`")) && said.matches("node `fra-1`").count() == 1, "{said}");

    let nat = format!("nft 'table ip t {{ chain c {{ type nat hook output priority 0; ip daddr {old} dnat to {new}; }}; }}'");
    fra.run(&nat, 0, "").await?;
    fra.until("causeway status >said; ! grep advertises said", 0, "").await?;

    fra.stop(node).await?;
    fra.run("nft flush ruleset", 0, "").await?;
    let _node = fra.start(&format!("causeway init {new} --yes --dir node"), VERIFIED).await?;
    fra.until("causeway status", 0, &format!("cannot be served, because this machine no longer has the address {old}"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_and_one_of_three_return_with_a_new_address_and_region_code() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let [(fra, fra_ip), (nyc, nyc_ip), (sin, _)] = [Shell::on(network)?, Shell::on(network)?, Shell::on(network)?];
    let (first, printed) = fra.start(&format!("causeway init {fra_ip} --region fra --dir node --open"), "foreground").await?;
    let join = |printed: &str, region: &str| {
        anyhow::Ok(format!("causeway join {} --region {region} --dir node", word(printed, "cwj1:")?))
    };
    let (second, _) = nyc.start(&join(&printed, "nyc")?, VERIFIED).await?;

    fra.stop(first).await?;
    let new = change_address(&fra, fra_ip).await?;
    let _first = start_edited(&fra, &format!(r#"s/{fra_ip}/{new}/; s/"fra"/"ber"/; s/Frankfurt/Berlin/"#)).await?;
    let map =
        nyc.until("causeway status; causeway status | grep '2 of 2 relays[.]'; causeway -o json derpmap", 0, "Berlin").await?;
    ensure!(map.contains(&new.to_string()) && map.contains("\"ber\""), "{map}");

    let _third = sin.start(&join(&fra.run("causeway token join", 0, "").await?, "sin")?, VERIFIED).await?;
    fra.until("causeway cluster voters fra-1,nyc-1,sin-1", 0, "").await?;
    nyc.stop(second).await?;
    let new = change_address(&nyc, nyc_ip).await?;
    let _second = start_edited(&nyc, &format!(r#"s/{nyc_ip}/{new}/; s/"nyc"/"ewr"/"#)).await?;
    for server in [&fra, &nyc, &sin] {
        server.until("causeway -o json derpmap | grep ewr; causeway status", 0, "3 of 3 relays.").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_fetches_the_new_entry_through_the_previous_one() -> anyhow::Result<()> {
    let old = Ports::spare()?;
    let new_port = spare_port()?;
    let [fra, hs] = [Shell::on_loopback()?, Shell::on_loopback()?];
    let (node, printed) = fra.start(&format!("causeway init {} --open --region fra", old.options()), "foreground").await?;
    let sync =
        format!("CAUSEWAY_LINK_TOKEN={} causeway derpmap sync --headscale map.yaml; cat map.yaml", word(&printed, "cwl1:")?);
    hs.run(&sync, 0, &old.derp.to_string()).await?;
    fra.stop(node).await?;
    let node = start_edited(&fra, &format!("s/:{}/:{new_port}/", old.derp)).await?;
    fra.until("causeway status", 0, "Clients can connect to 1 of 1 relays.").await?;
    hs.until(&sync, 0, &new_port.to_string()).await?;
    fra.stop(node).await
}
