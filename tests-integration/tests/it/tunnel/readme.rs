//! The README's tunnel commands as printed: real ssh and a directory between two machines behind NATs that pass only 443/tcp,
//! through a self-signed fleet that admits no DERP client.

use causeway_tests_integration::files::{write_private, write_program};
use causeway_tests_integration::lone::LoneNode;
use causeway_tests_integration::netns::{self, Host, Network};
use causeway_tests_integration::ssh::{self, Site};
use rustix::process::Signal;

use super::*;

/// Long enough to be interrupted, and short enough for debug builds on a busy machine to transfer it within the deadline.
const PHOTO_LEN: u64 = 40_000_000;
const CHUNK_LEN: usize = 1_000_000;

/// A shell on a host.
struct Terminal<'a> {
    host: &'a Host,
    user: User,
}

impl<'a> Terminal<'a> {
    fn open(site: &Site, host: &'a Host, name: &str) -> anyhow::Result<Self> {
        let mut user = User::new(site.dir(), name)?;
        // ssh ignores HOME, so it gets its key and an empty configuration as options.
        let options = "-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR";
        let script = format!("#!/bin/sh\nexec /usr/bin/ssh {options} -i '{}' \"$@\"\n", site.key_file().display());
        write_program(&user.home.join("ssh"), &script)?;
        let path = format!("{}:{}:{}", user.home.display(), user.programs.dir().display(), std::env::var("PATH")?);
        user.environment = vec![("PATH", path), ("SHELL", "/bin/sh".to_owned())];
        Ok(Self { host, user })
    }

    /// Types the command, and pastes `text` at its prompt.
    async fn pastes(&self, start: &str, text: &str) -> anyhow::Result<Child> {
        let mut child = self.types(start, &[])?;
        child.stdin.as_mut().context("piped")?.write_all(format!("{text}\n").as_bytes()).await?;
        Ok(child)
    }

    async fn exposes(&self, invitation: &str) -> anyhow::Result<(Child, String)> {
        succeeded(&finished(self.pastes("causeway login", invitation).await?).await?)?;
        started(self.types("causeway expose", &[])?).await
    }

    /// Logs in, and runs `cat` there.
    async fn ssh(&self, address: &str) -> anyhow::Result<Child> {
        std::fs::write(self.user.home.join("home.txt"), address)?;
        let mut ssh = self.types("ssh ", &[("USER", "root")])?;
        ssh.stdin.as_mut().context("piped")?.write_all(b"echo ready; exec cat\n").await?;
        loop {
            match read_line(ssh.stdout.as_mut().context("piped")?).await?.as_str() {
                "ready\n" => return Ok(ssh),
                "" => anyhow::bail!("ssh has failed: {:?}", finished(ssh).await?),
                _ => {}
            }
        }
    }

    /// Types the line of the README's section on tunnels that begins with `start`, with `values` for its placeholders.
    fn types(&self, start: &str, values: &[(&str, &str)]) -> anyhow::Result<Child> {
        let readme = causeway_test_support::document("README.md");
        let (_, section) = readme.split_once("## Tunnels and files").context("the README has no section on tunnels")?;
        let line =
            section.lines().find(|line| line.starts_with(start)).with_context(|| format!("the README has no `{start}`"))?;
        let line = values.iter().fold(line.to_owned(), |line, (placeholder, value)| line.replacen(placeholder, value, 1));
        Ok(self.user.prepare(self.host.command("sh")).args(["-c", &format!("exec {line}")]).spawn()?)
    }
}

/// Starts a node at the address `number` of this host. `seeds` are such numbers too.
async fn node(dir: &Path, number: u8, seeds: &[u8]) -> anyhow::Result<(Ipv4Addr, LoneNode)> {
    let (address, root, own) = (netns::address(number), dir.display(), dir.join(format!("n{number}")));
    let seeds: Vec<_> = seeds.iter().map(|seed| format!("{}:7443", netns::address(*seed))).collect();
    std::fs::create_dir(&own)?;
    let config = format!(
        "name = 'n{number}'\ndata_dir = '{root}/n{number}/data'\nmesh_key_file = '{root}/mesh.key'\n\
         region = {{ id = 90{number}, code = 'r{number}' }}\nadvertise = {{ host_name = '{address}', ipv4 = '{address}' }}\n\
         tls.self_signed = true\nderp.listen = '{address}:443'\nmesh.listen = '{address}:7443'\nstun.listen = ''\n\
         metrics.listen = ''\ndiscovery.static = {seeds:?}\n\
         admission = {{ sources = ['allow_file'], allow_file = '{root}/allowed' }}\n"
    );
    std::fs::write(own.join("node.toml"), config)?;
    Ok((address, LoneNode::start(&own.join("node.toml"), &[], &own).await?))
}

/// Starts three nodes at the addresses of this host.
async fn fleet(dir: &Path) -> anyhow::Result<Vec<(Ipv4Addr, LoneNode)>> {
    write_private(&dir.join("mesh.key"), &causeway_proto::key::MeshKey::generate().expose_hex())?;
    std::fs::write(dir.join("allowed"), "# nobody\n")?;
    let nodes = futures::future::try_join_all([1, 2, 3].map(|number| node(dir, number, &[1, 2, 3]))).await?;
    nodes[0].1.said(&["cluster", "init", "--expect", "3"]).await?;
    for (_, node) in &nodes {
        node.said(&["cluster", "status", "--wait", "healthy=60s"]).await?;
    }
    Ok(nodes)
}

/// The relays that `host` has connections to.
fn relays_in_use(host: &Host) -> anyhow::Result<String> {
    Ok(String::from_utf8(host.command("ss").args(["-Htn", "state", "established", "dport = :443"]).output()?.stdout)?)
}

/// Sends a chunk through `cat` at the other end, and calls `fault` when half of it has come back.
async fn echoes(ssh: &mut Child, fault: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (mut chunk, mut back) = (vec![0; CHUNK_LEN], vec![0; CHUNK_LEN]);
    rand::fill(&mut chunk[..]);
    let (input, output) = (ssh.stdin.as_mut().context("piped")?, ssh.stdout.as_mut().context("piped")?);
    let (sent, read) = (chunk.split_at(CHUNK_LEN / 2), back.split_at_mut(CHUNK_LEN / 2));
    tokio::try_join!(input.write_all(sent.0), output.read_exact(read.0))?;
    fault()?;
    timeout(DEADLINE, async { tokio::try_join!(input.write_all(sent.1), output.read_exact(read.1)) })
        .await
        .context("ssh hangs")??;
    ensure!(back == chunk, "the data is corrupt");
    Ok(())
}

#[test]
fn ssh_and_files_survive_new_addresses_and_the_loss_of_their_relay() -> anyhow::Result<()> {
    if !ssh::is_available() {
        return Ok(());
    }
    let (site, mut network) = (Site::new()?, Network::new(3)?);
    let (home_router, laptop_router) = (network.client()?, network.client()?);
    network.hub().run(async || {
        let (home, laptop) = (home_router.behind_nat(443)?, laptop_router.behind_nat(443)?);
        let _sshd = site.boot_on(&home, "server")?;
        let mut nodes = fleet(site.dir()).await?;
        let (at_home, at_laptop) = (Terminal::open(&site, &home, "alice")?, Terminal::open(&site, &laptop, "bob")?);
        let mut at_node = Terminal::open(&site, network.hub(), "admin")?;
        at_node.user.environment.push(("CAUSEWAY_SOCKET", nodes[0].1.ready.listeners.operator_socket.clone()));

        succeeded(&finished(at_node.types("causeway tunnel enable", &[])?).await?)?;
        let (_, invitation) = started(at_node.types("causeway tunnel invite", &[])?).await?;
        let (_exposed, address) = at_home.exposes(&invitation).await?;
        let mut ssh = at_laptop.ssh(&address).await?;

        let photos = at_home.user.home.join("photos");
        std::fs::create_dir(&photos)?;
        let mut photo = vec![0; PHOTO_LEN as usize];
        rand::fill(&mut photo[..]);
        std::fs::write(photos.join("large.raw"), &photo)?;
        let (sender, code) = started(at_home.types("causeway send", &[])?).await?;
        let receiver = at_laptop.pastes("causeway receive", &code).await?;
        let partial = at_laptop.user.home.join("photos.causeway-part/data/photos/large.raw");
        let arrived = || partial.metadata().map_or(0, |partial| partial.len());
        wait_for("the transfer to begin", DEADLINE, async || Ok((arrived() > 0).then_some(()))).await?;
        signal(&receiver, Signal::STOP)?;
        ensure!((1..PHOTO_LEN).contains(&arrived()), "the transfer is over already");

        let in_use = relays_in_use(&laptop)?;
        let relay = nodes.iter().position(|(address, _)| in_use.contains(&format!("{address}:443"))).context(in_use)?;
        echoes(&mut ssh, || {
            // With SIGKILL.
            drop(nodes.remove(relay));
            signal(&receiver, Signal::CONT)
        })
        .await
        .context("after the loss of the relay")?;
        succeeded(&finished(receiver).await?)?;
        succeeded(&finished(sender).await?)?;
        ensure!(std::fs::read(at_laptop.user.home.join("photos/large.raw"))? == photo, "the photo differs");

        echoes(&mut ssh, || laptop_router.change_address()).await.context("after the laptop's new address")?;
        echoes(&mut ssh, || home_router.change_address()).await.context("after the home's new address")?;
        succeeded(&finished(ssh).await?)
    })
}

#[test]
fn ssh_behind_haproxy_outlives_every_node() -> anyhow::Result<()> {
    if !ssh::is_available() {
        return Ok(());
    }
    let (site, mut network) = (Site::new()?, Network::new(6)?);
    let (home_router, laptop_router) = (network.client()?, network.client()?);
    network.hub().run_within(5 * DEADLINE, async || {
        // The balancer's port is the only one that either end can reach.
        let (home, laptop) = (home_router.behind_nat(8443)?, laptop_router.behind_nat(8443)?);
        let (_sshd, mut nodes) = (site.boot_on(&home, "server")?, fleet(site.dir()).await?);
        let (balancer, config) = (format!("{}:8443", netns::address(1)), site.dir().join("haproxy.cfg"));
        let servers = [1, 2, 3, 4, 5, 6]
            .map(|number| format!("server n{number} {}:443 check inter 500\n", netns::address(number)))
            .concat();
        let timeouts = "timeout connect 5s\ntimeout client 10m\ntimeout server 10m";
        std::fs::write(&config, format!("listen derp\nmode tcp\nbind {balancer}\nbalance roundrobin\n{timeouts}\n{servers}"))?;
        let _haproxy =
            Command::from(network.hub().command("haproxy")).args(["-db", "-q", "-f"]).arg(config).kill_on_drop(true).spawn()?;
        wait_for("HAProxy", DEADLINE, async || Ok(TcpStream::connect(&balancer).await.ok())).await?;

        nodes[0].1.said(&["tunnel", "enable"]).await?;
        let invitation = nodes[0].1.said(&["tunnel", "invite", "alice", "--relay", &balancer]).await?;
        let (at_home, at_laptop) = (Terminal::open(&site, &home, "alice")?, Terminal::open(&site, &laptop, "bob")?);
        let (_exposed, address) = at_home.exposes(&invitation).await?;
        let mut ssh = at_laptop.ssh(&address).await?;
        for old in 1..=3 {
            nodes.push(node(site.dir(), old + 3, &[old + 1, old + 2]).await?);
            nodes[3].1.said(&["cluster", "status", "--wait", "healthy=60s"]).await?;
            let voters = [1, 2, 3].map(|later| format!("n{}", old + later));
            nodes[1].1.said(&["cluster", "voters", &voters.join(",")]).await?;
            // With SIGKILL.
            echoes(&mut ssh, || {
                drop(nodes.remove(0));
                Ok(())
            })
            .await
            .with_context(|| format!("after the loss of n{old}"))?;
            let evict = async || Ok(nodes[0].1.said(&["node", "evict", &format!("n{old}")]).await.ok());
            wait_for("the eviction", DEADLINE, evict).await?;
        }
        succeeded(&finished(ssh).await?)?;
        succeeded(&finished(at_laptop.ssh(&address).await?).await?)
    })
}
