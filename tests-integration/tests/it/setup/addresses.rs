//! The addresses that `init` and `join` publish for a name, and the warnings about them.

use std::net::IpAddr;

use causeway_control::testing::DnsServer;

use super::neighbours::machine;
use super::*;

const OPTIONS: &str = "--self-signed --dir node --set prober.interval_seconds=1";

/// Runs `test` with two servers, 10.90.1.2 and 10.90.2.2, and their resolver.
pub(super) fn with_dns(test: impl AsyncFnOnce(&[Shell; 2], &DnsServer) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let servers = [machine(network)?.0, machine(network)?.0];
    for server in &servers {
        fs::write(server.dir.path().join("etc/resolv.conf"), format!("nameserver {}\n", netns::address(1)))?;
        fs::write(server.dir.path().join("etc/nsswitch.conf"), "hosts: files dns\n")?;
    }
    network.hub().run(async move || test(&servers, &DnsServer::start((netns::address(1), 53).into()).await?).await)
}

pub(super) async fn point(dns: &DnsServer, name: &str, addresses: &str) {
    let addresses: Vec<IpAddr> = addresses.split(' ').flat_map(str::parse).collect();
    dns.set_addresses(name, 1, &addresses).await;
}

/// `ipv4` and `ipv6` of a dry run.
async fn published(server: &Shell, command: &str) -> anyhow::Result<[String; 2]> {
    let config: toml::Table = server.run(&format!("beside causeway {command} --dry-run 2>/dev/null"), 0, "").await?.parse()?;
    Ok(["ipv4", "ipv6"].map(|key| config["advertise"].get(key).and_then(toml::Value::as_str).unwrap_or_default().to_owned()))
}

#[test]
fn init_publishes_only_addresses_that_lead_clients_to_it() -> anyhow::Result<()> {
    with_dns(async |[server, _], dns| {
        fs::write(server.dir.path().join("etc/hosts"), "127.0.1.1 fra.test\n10.90.1.2 fra.example.com\n")?;
        server.run("ip addr add 100.64.0.1 dev lo; ip addr add 2001:db8::1 dev lo", 0, "").await?;
        let _other_server = std::net::TcpListener::bind((netns::address(1), 443))?;
        for (records, options, expected) in [
            ("10.90.1.2", "", ["10.90.1.2", ""]),
            ("10.90.1.2 2001:db8::1", "", ["10.90.1.2", "2001:db8::1"]),
            ("10.90.0.1 10.90.1.2 2001:db8::2", "", ["10.90.1.2", "none"]),
            ("10.90.2.2 2001:db8::1", "", ["", "2001:db8::1"]),
            ("100.64.0.1 127.0.0.1", "", ["", ""]),
            ("10.90.1.2", "--proxy nginx", ["10.90.1.2", ""]),
            ("10.90.0.1", "--proxy nginx", ["", ""]),
            ("10.90.1.2", "--dynamic-dns", ["", ""]),
            ("10.90.1.2 2001:db8::1", "--set advertise.ipv6=none", ["10.90.1.2", "none"]),
        ] {
            point(dns, "fra.test.", records).await;
            let init = format!("init fra.test --open --dir node {options}");
            assert_eq!(published(server, &init).await?, expected, "{records} {options}");
        }
        let init = "init fra.example.com --open --dir node";
        assert_eq!(published(server, init).await?, ["10.90.1.2", ""]);
        server.run("ip route add default via 10.90.1.1", 0, "").await?;
        assert_eq!(published(server, init).await?, ["", ""], "it may be split DNS");
        server.run("causeway init 10.90.1.2 --open --dir node --dynamic-dns", 2, "needs a DNS name").await.map(drop)
    })
}

#[test]
fn join_is_verified_by_the_fleet_and_status_reports_a_changed_record() -> anyhow::Result<()> {
    with_dns(async |[fra, nyc], dns| {
        point(dns, "fra.test.", "10.90.1.2").await;
        point(dns, "nyc.test.", "10.90.2.2").await;
        let (_first, printed) =
            fra.start(&format!("beside causeway init fra.test --open --dynamic-dns {OPTIONS}"), "foreground").await?;
        // As behind a NAT without hairpinning.
        nyc.run("nft 'table inet t { chain c { type filter hook input priority 0; iif lo tcp dport 443 reject; }; }'", 0, "")
            .await?;
        let join = format!("join {} nyc.test {OPTIONS}", word(&printed, "cwj1:")?);
        assert_eq!(published(nyc, &join).await?, ["10.90.2.2", ""]);
        nyc.run(&format!("nft flush ruleset; beside causeway {join} --region-id 901"), 2, "omit it to get 902").await?;
        let (_second, _) = nyc.start(&format!("beside causeway {join} --region-id 950"), "in region 950").await?;

        point(dns, "nyc.test.", "10.90.2.3").await;
        let said = fra
            .until("causeway status", 0, "nyc.test resolves to 10.90.2.3, but the DERP map sends clients to 10.90.2.2")
            .await?;
        ensure!(!said.contains("must resolve"), "{said}");
        Ok(())
    })
}

#[test]
fn an_installation_without_addresses_only_gets_a_warning() -> anyhow::Result<()> {
    with_dns(async |[server, _], dns| {
        point(dns, "fra.test.", "10.90.1.2").await;
        let init = format!("beside causeway init fra.test --open {OPTIONS}");
        server.stop(server.start(&init, "foreground").await?.0).await?;
        server.run("sed -i /^ipv4/d node/causewayd.toml; cp node/causewayd.toml before", 0, "").await?;
        let advice = "set `ipv4 = \"10.90.1.2\"` under `[advertise]`";
        let (_node, _) = server.start(&init, advice).await?;
        server.until("cmp before node/causewayd.toml; causeway status", 0, advice).await.map(drop)
    })
}

#[test]
fn a_link_finds_the_only_server_by_its_name_after_the_published_address_is_gone() -> anyhow::Result<()> {
    with_dns(async |[fra, hs], dns| {
        point(dns, "fra.test.", "10.90.1.2").await;
        let (_node, printed) = fra.start(&format!("beside causeway init fra.test --open {OPTIONS}"), "foreground").await?;
        let sync = format!("CAUSEWAY_LINK_TOKEN={} beside causeway derpmap sync --headscale map.yaml", word(&printed, "cwl1:")?);
        hs.run(&format!("{sync}; sed -i s/10.90.1.2/10.90.1.9/ map.yaml; {sync}; cat map.yaml"), 0, "10.90.1.2").await.map(drop)
    })
}
