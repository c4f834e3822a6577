//! `--own-port`: a relay behind nginx that clients also reach directly.

use causeway_client::{ClientBuilder, Endpoint, NodePrivate};
use causeway_proto::derpmap::lint::read_yaml;
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_tests_integration::client::TestClient;

use super::*;

const PROXY_ONLY: &str = "fra-1:443 | nyc-1:443";
const BOTH: &str = "fra-1:8443 fra-1@proxy:443 | nyc-1:443";
const PUBLIC_PORT: &str = "ss -Hltn | grep -v 127.0.0.1 | grep :8443";

fn drop_own_port(hook: &str, interface: &str) -> String {
    format!("nft 'table inet t {{ chain c {{ type filter hook {hook} priority 0; {interface} != lo tcp dport 8443 drop; }}; }}'")
}

/// `fra-1` behind nginx, `nyc-1` without a proxy, and a third machine for the link and the clients.
struct Fleet {
    fra: Proxied,
    nyc: Shell,
    outside: Shell,
    outside_ip: Ipv4Addr,
    /// Runs `causeway` so that it trusts the proxy.
    causeway: String,
    link_token: String,
    join_token: String,
    first: Child,
    second: Option<Child>,
}

impl Fleet {
    /// Starts only `fra-1`, and returns what `init` has printed.
    async fn new(network: &mut Network, options: &str) -> anyhow::Result<Option<(Self, String)>> {
        let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(None) };
        fra.init += &format!(" --region fra {options}");
        let (first, printed) = fra.start_node().await?;
        let causeway = format!("env SSL_CERT_FILE={}/site.pem causeway", fra.shell.dir.path().display());
        let (nyc, _) = Shell::on(network)?;
        let (outside, outside_ip) = Shell::on(network)?;
        let (link_token, join_token) = (word(&printed, "cwl1:")?, word(&printed, "cwj1:")?);
        Ok(Some((Self { fra, nyc, outside, outside_ip, causeway, link_token, join_token, first, second: None }, printed)))
    }

    async fn join(&mut self) -> anyhow::Result<()> {
        let join = format!("{} join {} --region nyc --dir node", self.causeway, self.join_token);
        self.second = Some(self.nyc.start(&join, VERIFIED).await?.0);
        Ok(())
    }

    fn sync(&self) -> String {
        format!("env CAUSEWAY_LINK_TOKEN={} {} derpmap sync --headscale map.yaml", self.link_token, self.causeway)
    }

    async fn link(&self) -> anyhow::Result<Child> {
        Ok(self.outside.start(&format!("{} --watch --interval 200ms", self.sync()), "901").await?.0)
    }

    fn written(&self) -> anyhow::Result<DerpMap> {
        read_yaml(&fs::read(self.outside.dir.path().join("map.yaml"))?).map.context("the link's file has no map")
    }

    async fn await_map(&self, expected: &str) -> anyhow::Result<Vec<Node>> {
        let is_written = async || Ok(Some(self.written()?).filter(|map| entries(map) == expected));
        let map = wait_for(expected, DEADLINE, is_written).await.with_context(|| format!("{:?}", self.written()))?;
        Ok(map.regions.into_values().flat_map(|region| region.nodes).collect())
    }

    /// Connects a client to each entry, and sends a packet each way.
    fn relay_between(&self, one: &Node, other: &Node) -> anyhow::Result<()> {
        let connect = async |entry: &Node| {
            let key = NodePrivate::generate();
            let builder = ClientBuilder::new(key.clone()).endpoint(Endpoint::of_node(entry).context("no relay")?);
            TestClient::connect_by(builder.ca_file(self.fra.shell.dir.path().join("site.pem"))?, &entry.name, key).await
        };
        self.outside.host.as_ref().context("its host")?.run(async || {
            let (mut a, mut b) = (connect(one).await?, connect(other).await?);
            a.send(b.key(), b"there").await?;
            b.expect(a.key(), b"there").await?;
            b.send(a.key(), b"back").await?;
            a.expect(b.key(), b"back").await?;
            for client in [&a, &b] {
                self.fra
                    .shell
                    .run(
                        &format!("causeway client get nodekey:{} -o json", client.key().to_untyped_hex()),
                        0,
                        &self.outside_ip.to_string(),
                    )
                    .await?;
            }
            Ok(())
        })
    }
}

/// As in `a:443 b:443 | c:443`.
fn entries(map: &DerpMap) -> String {
    let entry = |node: &Node| format!("{}:{}", node.name, node.derp_port().unwrap_or_default());
    let regions = map.regions.values().map(|region| region.nodes.iter().map(entry).collect::<Vec<_>>().join(" "));
    regions.collect::<Vec<_>>().join(" | ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rerun_adds_and_removes_the_port_and_both_paths_relay() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some((mut fleet, printed)) = Fleet::new(network, "").await? else { return Ok(()) };
    ensure!(printed.contains("add --own-port 8443"), "{printed}");
    fleet.join().await?;
    let _link = fleet.link().await?;
    let (fra, init) = (&fleet.fra.shell, &fleet.fra.init);
    fra.run(&format!("{init} --yes"), 0, VERIFIED).await?;
    fra.run(PUBLIC_PORT, 1, "").await?;
    fleet.await_map(PROXY_ONLY).await?;
    fra.run(&format!("{init} --own-port 443 --yes"), 2, "is the proxy's port").await?;
    fleet.nyc.run(&format!("causeway join {} --own-port 8443 --dir node --yes", fleet.join_token), 2, "add --proxy").await?;

    let _added = fra.start(&format!("{init} --own-port 8443 --yes"), "In any firewall, open 8443/tcp.").await?;
    let listed = fleet.await_map(BOTH).await?;
    fleet.relay_between(&listed[0], &listed[1])?;
    fleet.outside.run(&format!("{} doctor map.yaml", fleet.causeway), 0, "fra-1@proxy").await?;
    fra.run("causeway derpmap -o json | grep 8443", 1, "").await?;
    fra.run(&format!("{init} --yes; {PUBLIC_PORT}"), 0, "").await?;

    fra.until("echo 'mode = \"cross-listed\"' | causeway derpmap apply -", 0, "").await?;
    fleet.await_map("fra-1:8443 nyc-1@901:443 fra-1@proxy:443 | nyc-1:443 fra-1@902:8443 fra-1@902@proxy:443").await?;
    fra.until("echo '# defaults' | causeway derpmap apply -", 0, "").await?;

    // Clients keep their map until the control server has read the new one.
    let _removed = fra.start(&format!("{init} --own-port none --yes"), "no longer needs 8443/tcp").await?;
    fleet.await_map(PROXY_ONLY).await?;
    fleet.relay_between(&listed[0], &listed[1])?;
    fra.run("rm node/data/entries.json", 0, "").await?;
    fra.until(PUBLIC_PORT, 1, "").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_is_listed_only_once_it_is_open_and_then_stays() -> anyhow::Result<()> {
    const ADVICE: &str = "open 8443/tcp in the host's and the provider's firewalls";
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some((mut fleet, printed)) = Fleet::new(network, "--own-port 8443").await? else { return Ok(()) };
    ensure!(printed.contains("In any firewall, open 8443/tcp, 443/tcp"), "{printed}");
    fleet.fra.shell.run(&drop_own_port("input", "iif"), 0, "").await?;
    fleet.join().await?;
    fleet.nyc.until("causeway status", 0, ADVICE).await?;
    fleet.fra.shell.run(&fleet.fra.init, 0, ADVICE).await?;
    fleet.outside.run(&fleet.sync(), 0, "").await?;
    fleet.await_map(PROXY_ONLY).await?;

    // The firewall admits only the other node.
    fleet.outside.run(&drop_own_port("output", "oif"), 0, "").await?;
    fleet.fra.shell.run("nft flush ruleset", 0, "").await?;
    fleet.outside.until(&fleet.sync(), 1, "the own port of fra-1, is held back").await?;
    fleet.await_map(PROXY_ONLY).await?;
    fleet.outside.run(&format!("nft flush ruleset; {}", fleet.sync()), 0, "").await?;
    fleet.await_map(BOTH).await?;
    fleet.nyc.until("causeway status >status; ! grep -e 8443/tcp -e behind status", 0, "").await?;

    // No other node could verify it again.
    fleet.nyc.stop(fleet.second.take().context("nyc-1 runs")?).await?;
    fleet.fra.shell.stop(fleet.first).await?;
    fleet.first = fleet.fra.shell.start(&format!("{CAUSEWAY}d --config node/causewayd.toml"), "").await?.0;
    fleet.outside.until(&fleet.sync(), 0, "").await?;
    let map = entries(&fleet.written()?);
    ensure!(map.starts_with("fra-1:8443 fra-1@proxy:443"), "{map}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_pin_of_the_own_port() -> anyhow::Result<()> {
    const PIN: &str = "grep -o 'sha256-raw:[0-9a-f]*' node/data/entries.json";
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    fra.serve_without(&[]).await?;
    let shell = &fra.shell;
    shell.run("echo 'correct horse' >pass", 0, "").await?;
    let (mut node, _) = shell.start(&format!("{} --own-port 8443", fra.init), "foreground").await?;
    let pin = shell.until(PIN, 0, "").await?;
    shell.run("causeway cluster backup backup --with-key --passphrase-file pass", 0, "").await?;
    node.kill().await?;
    shell.until("ss -Hltn | grep -e :8443 -e :7443", 1, "").await?;

    shell.run("mv node lost", 0, "").await?;
    let restore = format!("{CAUSEWAY} init --restore backup --passphrase-file pass --dir node");
    let (_node, printed) = shell.start(&restore, "foreground").await?;
    ensure!(printed.contains("is as before") && printed.contains("open 8443/tcp"), "{printed}");
    shell.until(&format!("{PUBLIC_PORT}; {PIN}"), 0, &pin).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_gets_a_hint_and_no_question() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    fra.serve_without(&[]).await?;
    let (_terminal, printed) = fra.shell.start(&format!("script -qfec '{}' /dev/null", fra.init), "foreground").await?;
    ensure!(printed.contains("--own-port") && !printed.contains("[y/N]"), "{printed}");
    Ok(())
}
