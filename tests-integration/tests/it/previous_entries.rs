//! A node that restarts with another entry serves the previous ones too.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use anyhow::{Context as _, ensure};
use causeway_client::probe::{self, Check, Visitor};
use causeway_client::{ClientBuilder, Endpoint, NodePrivate};
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_test_support::own_loopback;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::lone::LoneNode;
use causeway_tests_integration::ports;
use tempfile::TempDir;

struct Server {
    dir: TempDir,
    ip: Ipv4Addr,
    derp: SocketAddr,
}

impl Server {
    fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ip = own_loopback();
        let derp = ports::spare(ip)?;
        let config = format!(
            "name = 'a-1'\nadmission.open = true\ndata_dir = '{}/data'\nstandalone = true\n[region]\nid = 901\ncode = 'a'\n[advertise]\nhost_name = '{ip}'\n\
             ipv4 = '{ip}'\nipv6 = 'none'\n[tls]\nself_signed = true\n[derp]\nlisten = '{derp}'\n[stun]\nlisten = '{derp}'\n\
             [mesh]\nlisten = ''\n[metrics]\nlisten = ''\n",
            dir.path().display()
        );
        fs::write(dir.path().join("node.toml"), config)?;
        Ok(Self { dir, ip, derp })
    }

    /// Starts the node as `init` does after a change.
    async fn start(&self, sets: &str) -> anyhow::Result<(LoneNode, Node)> {
        let data_dir = self.dir.path().join("data");
        let _lock = data_dir.exists().then(|| confirm_port_change(&data_dir)).transpose()?;
        self.start_by_hand(sets).await
    }

    /// Returns the node and its entry. Dropping the node kills it.
    async fn start_by_hand(&self, sets: &str) -> anyhow::Result<(LoneNode, Node)> {
        let sets: Vec<String> = sets.split_whitespace().map(str::to_owned).collect();
        let node = LoneNode::start(&self.dir.path().join("node.toml"), &sets, self.dir.path()).await?;
        until_status(&node, "").await?;
        let map = DerpMap::from_json(node.said(&["-o", "json", "derpmap"]).await?.as_bytes())?;
        Ok((node, map.regions.into_values().flat_map(|region| region.nodes).next().context("no entry")?))
    }

    fn other_ports(&self) -> anyhow::Result<String> {
        Ok(format!("derp.listen={0} stun.listen={0}", ports::spare(self.ip)?))
    }

    async fn check(&self, entry: &Node) -> anyhow::Result<()> {
        log_in(entry).await?;
        let stun = probe::check_stun(&[self.ip.into()], entry.stun_port()).await;
        ensure!(stun.iter().all(|check: &Check| check.code.is_none()), "{stun:?}");
        Ok(())
    }
}

/// A node that starts while the result lives keeps its previous ports.
pub(crate) fn confirm_port_change(data_dir: &Path) -> anyhow::Result<fs::File> {
    let file = fs::File::create(data_dir.join(probe::PORT_CHANGE_LOCK_FILE))?;
    file.lock()?;
    Ok(file)
}

async fn log_in(entry: &Node) -> anyhow::Result<()> {
    let client = ClientBuilder::new(NodePrivate::generate()).endpoint(Endpoint::of_node(entry).context("no relay")?);
    Visitor::log_in(&client).await.map(drop).with_context(|| format!("{entry:?}"))
}

async fn until_status(node: &LoneNode, part: &str) -> anyhow::Result<String> {
    wait_for(part, DEADLINE, async || Ok(node.said(&["status"]).await.ok().filter(|said| said.contains(part)))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_outlast_two_changes_a_crash_and_a_revert_until_the_operator_ends_them() -> anyhow::Result<()> {
    let server = Server::new()?;
    let moved = format!("advertise.host_name=b.test {}", server.other_ports()?);
    let mut entries = Vec::new();
    for sets in ["", "advertise.host_name=a.test", &moved, &moved, ""] {
        let (_node, entry) = server.start(sets).await?;
        entries.push(entry);
        for entry in &entries {
            server.check(entry).await.context(sets.to_owned())?;
        }
    }
    ensure!(entries[0] == entries[4] && entries[0].cert_name != entries[1].cert_name);
    let (node, current) = server.start("").await?;
    for entry in &entries {
        server.check(entry).await?;
    }
    until_status(&node, "former address (a.test").await?;
    let said = until_status(&node, "former address (b.test").await?;
    ensure!(said.matches("also serves its former address").count() == 2, "{said}");

    fs::remove_file(said.split(' ').find(|word| word.ends_with("entries.json")).context("no file is named")?)?;
    let port = entries[2].derp_port().context("no port")?;
    wait_for("the port to be free", DEADLINE, async || Ok(TcpListener::bind((server.ip, port)).ok())).await?;
    ensure!(log_in(&entries[1]).await.is_err());
    server.check(&current).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_the_old_pin_of_the_same_name_gets_in_until_that_certificate_is_deleted() -> anyhow::Result<()> {
    let server = Server::new()?;
    let (_, old) = server.start("").await?;
    let key = rcgen::KeyPair::generate()?;
    let file = server.dir.path().join("new.pem");
    fs::write(&file, key.serialize_pem() + &rcgen::CertificateParams::new([server.ip.to_string()])?.self_signed(&key)?.pem())?;
    let (node, new) = server.start(&format!("tls.self_signed=false tls.cert_file={0} tls.key_file={0}", file.display())).await?;
    log_in(&new).await?;
    ensure!(log_in(&old).await.is_err());
    wait_for("a login with the old pin", DEADLINE, async || Ok(log_in(&old).await.ok())).await?;

    fs::remove_dir_all(server.dir.path().join("data/tls"))?;
    until_status(&node, "cannot be served, because its certificate was deleted").await?;
    ensure!(log_in(&old).await.is_err() && log_in(&old).await.is_err());
    log_in(&new).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_was_turned_off_or_given_to_another_program_is_not_taken_back() -> anyhow::Result<()> {
    let server = Server::new()?;
    server.start("").await?;
    let moved = format!("{} stun.listen=''", server.other_ports()?);
    let (node, _) = server.start(&moved).await?;
    until_status(&node, "without STUN").await?;
    UdpSocket::bind(server.derp)?;
    node.stop().await?;

    let other_program = TcpListener::bind(server.derp)?;
    server.start(&moved).await?;
    drop(other_program);
    let (node, _) = server.start(&moved).await?;
    until_status(&node, "no longer listens on its port").await?;
    TcpListener::bind(server.derp)?;
    node.stop().await?;

    fs::write(server.dir.path().join("data/entries.json"), "damaged")?;
    let (_node, entry) = server.start(&moved).await?;
    log_in(&entry).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undone_entry_ends_soon_unless_a_client_dials_it() -> anyhow::Result<()> {
    let server = Server::new()?;
    server.start("").await?;
    let (_, undone) = server.start(&server.other_ports()?).await?;
    let (node, _) = server.start("").await?;
    ensure!(!until_status(&node, "").await?.contains("former address"));
    server.check(&undone).await?;
    until_status(&node, "for up to 24 more hours").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_new_proxy_the_old_port_stays_open_unless_the_proxy_needs_it() -> anyhow::Result<()> {
    let server = Server::new()?;
    let (_, direct) = server.start("").await?;
    let proxied = |port: u16| {
        format!(
            "advertise.derp_port={port} derp.listen={0}:0 derp.plain_http_listen={0}:0 http.trusted_proxies={0}/32",
            server.ip
        )
    };
    let (node, _) = server.start(&proxied(ports::spare(server.ip)?.port())).await?;
    server.check(&direct).await?;
    node.stop().await?;

    let (node, _) = server.start(&proxied(server.derp.port())).await?;
    until_status(&node, "a proxy with another certificate now has its port").await?;
    until_status(&node, "provided that the proxy or NAT still forwards it").await?;
    TcpListener::bind(server.derp)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_was_changed_by_hand_is_free_while_one_that_init_changed_stays() -> anyhow::Result<()> {
    let server = Server::new()?;
    let [second, third] = [ports::spare(server.ip)?, ports::spare(server.ip)?];
    let (_, first) = server.start("").await?;
    server.start(&format!("derp.listen={second}")).await?;
    let moved = format!("derp.listen={third} stun.listen={third}");
    for _ in 0..2 {
        let (node, current) = server.start_by_hand(&moved).await?;
        TcpListener::bind(second)?;
        UdpSocket::bind(server.derp)?;
        log_in(&first).await?;
        server.check(&current).await?;
        until_status(&node, "no longer listens on its port").await?;
    }

    // As release 0.4.0 writes the file: the port that it keeps stays, and the next one does not.
    let file = server.dir.path().join("data/entries.json");
    let mut content: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&fs::read(&file)?)?;
    content.remove("confirmed").context("the field is missing")?;
    fs::write(&file, serde_json::to_vec(&content)?)?;
    let _node = server.start_by_hand(&server.other_ports()?).await?;
    TcpListener::bind(third)?;
    UdpSocket::bind(third)?;
    log_in(&first).await
}
