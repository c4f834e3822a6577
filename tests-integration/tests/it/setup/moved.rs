//! The second of two servers cannot be dialled any more.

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
    nyc.run("nft 'table inet t { chain c { type filter hook input priority 0; tcp dport 7443 reject; }; }'", 0, "").await?;
    let second = start()?;
    // By then a probe's packet has been lost on the link, and the node lags behind the log.
    nyc.until("causeway cluster status", 0, "stale DERP map").await?;
    for server in [&fra, &nyc] {
        server
            .until(&status("Clients can connect to 2 of 2 relays. A mesh link"), 0, "failure: node `nyc-1` is unreachable")
            .await?;
    }

    nyc.stop(second).await?;
    nyc.host.as_ref().context("its host")?.change_address()?;
    let [router, new] = [1, 3].map(|host| Ipv4Addr::new(10, 90, old.octets()[2], host));
    nyc.run(&format!("nft flush ruleset; ip route replace 10.90.0.0/16 via {router}"), 0, "").await?;
    let _second = start()?;
    for server in [&fra, &nyc] {
        let cause = format!("it advertises {old}:7443, but connects from {new}");
        let said = server.until(&status("Clients can connect to 1 of 2 relays[.]"), 0, &cause).await?;
        ensure!(!said.contains("disk") && !said.contains("MTU"), "{said}");
    }
    Ok(())
}
