//! `init` and `join` with other arguments, on a server that has a node.

use super::addresses::{point, with_dns};
use super::*;
use crate::verify_service::VerifyService;

const CONFIG: &str = "node/causewayd.toml";

/// Replaces the address of a server with the next one of its network.
async fn renumber(server: &Shell, old: Ipv4Addr) -> anyhow::Result<Ipv4Addr> {
    let new = Ipv4Addr::from_bits(old.to_bits() + 1);
    let line = format!(
        "set -- $(ip -o addr show to {old}); route=$(ip route | grep via); ip addr del $4 dev $2; ip addr add {new}/24 dev $2; \
         ip route add $route"
    );
    server.run(&line, 0, "").await.map(|_| new)
}

#[test]
fn only_what_the_arguments_name_changes_in_a_file_of_release_0_3_0() -> anyhow::Result<()> {
    if !is_installed("openssl") {
        return Ok(());
    }
    with_dns(async |[server, _], dns| {
        point(dns, "a.test.", "10.90.1.2").await;
        point(dns, "b.test.", "10.90.1.9").await;
        point(dns, "other.test.", "10.90.2.2").await;
        let openssl = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -addext subjectAltName=DNS:a.test -out c -keyout k";
        server.run(&format!("ip addr add 10.90.1.9 dev lo; mkdir node; {openssl}"), 0, "").await?;
        let by_address = "host_name = '10.90.1.2'\nipv4 = '10.90.1.2'\nipv6 = 'none'\n[tls]\nself_signed = true # mine";
        let acme = "host_name = 'a.test'\nipv4 = '10.90.1.2'\nmesh = 'a.test:7443'\n[tls.acme]\ndomains = ['a.test']";
        let outdated = "host_name = 'b.test'\nipv4 = '10.90.1.2' # mine\n[tls]\nself_signed = true\n[derp]\nlisten = '[::]:9443'";
        let dynamic = "host_name = 'a.test'\n[tls]\nself_signed = true\n[prober]\ncheck_addresses = false";
        let proxied = "host_name = 'a.test'\nderp_port = 443\n[tls]\nself_signed = true\n[derp]\nlisten = '127.0.0.1:0'\n\
                       plain_http_listen = '127.0.0.1:3340'\n[http]\ntrusted_proxies = ['127.0.0.1/32']";
        for (installed, arguments, code, present, absent) in [
            (by_address, "a.test", 0, "+challenge = \"tls-alpn-01\"|+# mine|-ipv6", "+listen"),
            (by_address, "10.90.1.9", 0, "+ipv4 = \"10.90.1.9\"", "-self_signed"),
            (by_address, "10.90.1.2 --region ams", 0, "+name = \"Amsterdam\"", "-id"),
            (by_address, "a.test --proxy caddy", 0, "reverse_proxy|+derp_port = 443", "acme"),
            (by_address, "a.test --cert-file c --key-file k", 0, "+cert_file|-self_signed", "acme"),
            (by_address, "b.test --cert-file c --key-file k", 2, "is not for b.test", "@@"),
            (by_address, "10.90.2.2", 2, "--set advertise.ipv4=10.90.2.2", "@@"),
            (by_address, "10.90.2.2 --set advertise.ipv4=10.90.2.2", 0, "+host_name", "acme"),
            (by_address, "other.test", 2, "does not reach this server", "@@"),
            (by_address, "missing.test", 2, "create its DNS record", "@@"),
            (by_address, "10.90.1.2 --name b", 2, "`name` of an installed node", "@@"),
            (by_address, "10.90.1.2 --region-id 950", 2, "`region.id` of an installed node", "@@"),
            (acme, "b.test", 0, "+domains = [\"b.test\"]|+mesh = \"b.test:7443\"|+ipv4 = \"10.90.1.9\"", "self_signed"),
            (acme, "a.test --port 9443", 0, "http-01|9443/tcp and 80/tcp", "-domains"),
            (acme, "a.test --dynamic-dns", 0, "-ipv4|+check_addresses", "+ipv4"),
            (acme, "10.90.1.2", 0, "+self_signed|-[tls.acme]", "+listen"),
            (acme, "10.90.1.2 --acme", 2, "private address", "shortlived"),
            (
                acme,
                "10.90.1.2 --acme --set tls.acme.directory=https://10.90.1.2/",
                0,
                "http-01|shortlived|-domains",
                "self_signed",
            ),
            (
                by_address,
                "10.90.1.2 --acme --set tls.acme.directory=https://10.90.1.2/",
                0,
                "http-01|shortlived|-self_signed",
                "tls-alpn",
            ),
            (outdated, "b.test", 0, "+ipv4 = \"10.90.1.9\" # mine", "-listen"),
            (outdated, "b.test --acme", 0, "http-01", "-listen"),
            (dynamic, "b.test", 0, "+host_name|stays self-signed", "+ipv4"),
            (proxied, "b.test --port 444", 0, "+derp_port = 444", "-listen"),
            (proxied, "a.test --acme", 0, "+listen = \"[::]:443\"|-trusted_proxies", "http-01"),
        ] {
            let dir = server.dir.path().display();
            let text = format!(
                "# Written by: causeway init HOST --open\nname = 'fra-1'\nadmission.require_policy = true\nstandalone = true\ndata_dir = '{dir}/node/data'\n\
                 [region]\nid = 901\ncode = 'fra'\nname = 'Frankfurt'\n[advertise]\n{installed}\n"
            );
            fs::write(server.dir.path().join(CONFIG), &text)?;
            let said = server.run(&format!("beside causeway init {arguments} --open --dir node --dry-run"), code, "").await?;
            ensure!(present.split('|').all(|part| said.contains(part)) && !said.contains(absent), "{arguments}: {said}");
            assert_eq!(fs::read_to_string(server.dir.path().join(CONFIG))?, text);
        }
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_url_passes_the_lockout_guard_and_the_rest_of_the_policy_stays() -> anyhow::Result<()> {
    let server = Shell::on_loopback()?;
    let old = VerifyService::start(Vec::new()).await?;
    let new = VerifyService::start(Vec::new()).await?;
    let base = |service: &VerifyService| service.url.split("/verify").next().unwrap_or_default().to_owned();
    let init = format!("causeway init {}", loopback_options()?);
    let (node, printed) = server.start(&format!("{init} --headscale '{}'", old.url), "foreground").await?;
    let edit = "(causeway policy get; printf '[limits]\\nconnections_per_key = 9 # mine') | causeway policy apply -";
    server.run(edit, 0, "revision 2").await?;
    let dir = server.dir.path().join("node");
    let options = format!("--headscale={}/default.yaml --names={}", dir.display(), base(&old));
    fs::write(dir.join("default.env"), format!("CAUSEWAY_LINK_TOKEN='{}'\nOPTIONS='{options}'\n", word(&printed, "cwl1:")?))?;

    // Without the query, which the new server needs too.
    let moved = format!("{init} --headscale {}", base(&new));
    server.run(&moved, 1, "add --yes").await?;
    server.run(&format!("{init} --open --yes"), 2, "admits clients in another way").await?;
    new.fail();
    server.run(&format!("{moved} --yes"), 1, "the policy was not changed").await?;
    new.allow(Vec::new());
    server.run(&format!("{moved} --dry-run"), 0, "+verify_url").await?;
    server.run(&format!("echo n | script -qec '{moved}' /dev/null"), 1, "nothing was changed").await?;
    server.run("causeway policy get", 0, "revision = 2").await?;
    server.run(&format!("echo y | script -qec '{moved} --region-name Hesse' /dev/null"), 0, "(Hesse)").await?;
    server.run("causeway policy get | grep '9 # mine'; causeway policy get", 0, &base(&new)).await?;
    server.run("cat node/default.env", 0, &base(&new)).await?;
    server.run(&format!("{moved} --region-name Hesse"), 0, VERIFIED).await?;

    server.run(&format!("causeway policy undo; {moved} --yes"), 0, "has been edited since").await?;
    server.run(&format!("grep Hesse {CONFIG}; causeway policy get"), 0, &base(&old)).await?;
    // Nothing has restarted it.
    server.stop(node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_init_changes_stays_open_without_a_link() -> anyhow::Result<()> {
    let (server, old) = (Shell::on_loopback()?, Ports::spare()?);
    let init = |ports: Ports| format!("causeway init {} --open --yes", ports.options());
    let (_first, _) = server.start(&init(old), "foreground").await?;
    let (second, _) = server.start(&init(Ports { derp: spare_port()?, ..old }), "foreground").await?;
    server.until("causeway status", 0, "also serves its former address").await?;
    std::net::TcpStream::connect((causeway_test_support::own_loopback(), old.derp))?;
    server.stop(second).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_server_changes_its_port_and_address_and_its_links_follow() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (fra, ip) = Shell::on(network)?;
    let (hs, _) = Shell::on(network)?;
    let init = |options: &str| format!("causeway init {ip} --open --dir node --yes {options}");
    let (_first, printed) = fra.start(&init("--region fra"), "foreground").await?;
    let link = |token: &str| format!("causeway link {token} --no-names --dir node");
    let local_token = word(&fra.run("causeway token link", 0, "").await?, "cwl1:")?;
    for (server, token) in [(&hs, word(&printed, "cwl1:")?), (&fra, local_token)] {
        let (linked, _) = server.start(&link(&token), "up to date").await?;
        server.stop(linked).await?;
    }
    let limit = "(causeway policy get; printf '[regions.fra.limits]\\nconnections_per_key = 9') | causeway policy apply -";
    fra.run(&format!("{limit}; echo '# mine' >>{CONFIG}; cp {CONFIG} before"), 0, "").await?;
    fra.run(&init("--port 7443"), 2, "is taken").await?;

    fra.run("nft 'table inet t { chain c { type filter hook input priority 0; tcp dport 9444 reject; }; }'", 0, "").await?;
    let (mut interrupted, _) = fra.start(&init("--port 9444 --region ams"), "waiting").await?;
    fra.run(&format!("kill -INT {}", interrupted.id().context("it has exited")?), 0, "").await?;
    ensure!(interrupted.wait().await?.code() == Some(1));
    fra.run(&format!("cmp before {CONFIG}; cat log"), 0, "as they were").await?;
    fra.run(&init("--port 9444 --region ams --wait 1s"), 1, "as they were").await?;
    fra.run(&format!("cmp before {CONFIG}"), 0, "").await?;

    let (_second, said) = fra.start(&init("--port 9443"), "foreground").await?;
    ensure!(said.contains(VERIFIED) && said.contains("open 9443/tcp") && said.contains("restart Headscale"), "{said}");
    fra.run("causeway policy get | grep ams", 1, "").await?;
    let (_third, _) = fra.start(&init("--port 443 --region ams"), VERIFIED).await?;
    let policy = fra.run("causeway policy get", 0, "[regions.ams.limits]").await?;
    ensure!(!policy.contains("regions.fra"), "{policy}");

    let new = renumber(&fra, ip).await?.to_string();
    let (_fourth, said) = fra.start(&format!("causeway init {new} --dir node --yes"), "foreground").await?;
    ensure!(said.contains("901 (Amsterdam)") && said.contains("The link on this server now has the new address"), "{said}");
    for (server, token) in [(&hs, word(&said, "cwl1:")?), (&fra, String::new())] {
        let _link = server.start(&link(&token), "up to date").await?;
        server.run("cat node/default.yaml", 0, &new).await?;
    }
    fra.run(&format!("causeway init {new} --open --dir node"), 0, VERIFIED).await?;
    fra.run(&format!("cat {CONFIG}"), 0, "# mine").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_rename_their_region_and_change_their_addresses() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (a, a_ip) = Shell::on(network)?;
    let (b, b_ip) = Shell::on(network)?;
    let init = |host: Ipv4Addr, options: &str| format!("causeway init {host} --open --dir node {options}");
    let (_a, printed) = a.start(&init(a_ip, "--region fra"), "foreground").await?;
    let token = word(&printed, "cwj1:")?;
    let join = |options: &str| format!("causeway join {token} --dir node {options}");
    let _b = b.start(&join("--region fra"), VERIFIED).await?;
    let budget = "printf '[regions.fra.limits]\\negress_bytes_per_month = 1000000000000'";
    a.run(&format!("causeway token revoke {token}; (causeway policy get; {budget}) | causeway policy apply -"), 0, "").await?;
    b.run(&join("--region fra"), 0, "stays as it is").await?;
    b.run(&join("--region-name Europe"), 1, "To change the node, add --yes").await?;
    b.run(&join("--region eu --yes"), 1, "on a voter").await?;

    a.until("causeway node drain fra-2 --why disk", 0, "").await?;
    a.run(&init(a_ip, "--region eu --yes --wait 1s"), 1, "fra-2 is in maintenance (disk)").await?;
    a.run("causeway node undrain fra-2", 0, "").await?;
    let _a = a.start(&init(a_ip, "--region eu --region-name Europe --yes"), "On fra-2, run").await?;
    let _b = b.start(&join("--region eu --region-name Europe --yes"), "901 (Europe)").await?;
    a.until("causeway budget | grep -c TB", 0, "2").await?;

    let b_ip = renumber(&b, b_ip).await?;
    let _b = b.start(&join(&format!("{b_ip} --yes")), VERIFIED).await?;
    let a_ip = renumber(&a, a_ip).await?;
    let _a = a.start(&init(a_ip, "--yes"), VERIFIED).await?;
    b.until("causeway derpmap -o json", 0, &a_ip.to_string()).await?;
    b.until("causeway status", 0, "2 of 2").await?;
    b.run(&init(b_ip, "--yes"), 0, "its settings match").await?;
    a.until("causeway status", 0, "2 of 2").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_join_does_not_report_success() -> anyhow::Result<()> {
    let [fra, nyc] = [Shell::on_loopback()?, Shell::on_loopback()?];
    let (first, printed) = fra.start(&format!("causeway init {} --open", loopback_options()?), "foreground").await?;
    let join = format!("causeway join {} {} --region nyc --self-signed", word(&printed, "cwj1:")?, loopback_options()?);
    // With a wrong port, the final check lasts until the signal.
    let (mut joining, _) = nyc.start(&format!("{join} --set advertise.derp_port={}", spare_port()?), "starting the node").await?;
    nyc.run(&format!("kill -INT {}", joining.id().context("it has exited")?), 0, "").await?;
    ensure!(joining.wait().await?.code() == Some(1));
    ensure!(!nyc.run("cat log", 0, "interrupted after the node has joined").await?.contains("foreground"));
    fra.stop(first).await
}
