//! The README's tunnel commands as printed: real ssh and a directory between two machines behind NATs that pass only 443/tcp,
//! through a self-signed fleet that admits no DERP client.

use causeway_tests_integration::files::write_program;
use causeway_tests_integration::lone::LoneNode;
use causeway_tests_integration::netns::{self, Host, Network};
use causeway_tests_integration::ssh::{self, Site};
use rustix::process::Signal;

use super::*;

const README: &str = include_str!("../../../../README.md");

/// Long enough to be interrupted, and short enough for debug builds on a busy machine to transfer it within the deadline.
const PHOTO_LEN: u64 = 40_000_000;
const CHUNK_LEN: usize = 1_000_000;

/// A shell on a host.
struct Terminal<'a> {
    host: &'a Host,
    user: User,
}

impl Terminal<'_> {
    /// Types the README's line that begins with `start`, with `values` for its placeholders.
    fn types(&self, start: &str, values: &[(&str, &str)]) -> anyhow::Result<Child> {
        let line = README.lines().find(|line| line.starts_with(start)).with_context(|| format!("the README has no `{start}`"))?;
        let line = values.iter().fold(line.to_owned(), |line, (placeholder, value)| line.replacen(placeholder, value, 1));
        Ok(self.user.prepare(self.host.command("sh")).args(["-c", &format!("exec {line}")]).spawn()?)
    }
}

/// Starts three nodes at the addresses of this host.
async fn fleet(dir: &Path) -> anyhow::Result<Vec<(Ipv4Addr, LoneNode)>> {
    let addresses = [1, 2, 3].map(netns::address);
    causeway_tests_integration::files::write_private(
        &dir.join("mesh.key"),
        &causeway_proto::key::MeshKey::generate().expose_hex(),
    )?;
    std::fs::write(dir.join("allowed"), "# nobody\n")?;
    let (seeds, root, mut nodes) = (addresses.map(|address| format!("{address}:7443")), dir.display(), Vec::new());
    for (address, number) in addresses.into_iter().zip(1..) {
        let own = dir.join(format!("n{number}"));
        std::fs::create_dir(&own)?;
        let config = format!(
            "name = 'n{number}'\ndata_dir = '{root}/n{number}/data'\nmesh_key_file = '{root}/mesh.key'\n\
             region = {{ id = 90{number}, code = 'r{number}' }}\nadvertise = {{ host_name = '{address}', ipv4 = '{address}' }}\n\
             tls.self_signed = true\nderp.listen = '{address}:443'\nmesh.listen = '{address}:7443'\nstun.listen = ''\n\
             metrics.listen = ''\ndiscovery.static = {seeds:?}\n\
             admission = {{ sources = ['allow_file'], allow_file = '{root}/allowed' }}\n"
        );
        std::fs::write(own.join("node.toml"), config)?;
        nodes.push((address, LoneNode::start(&own.join("node.toml"), &[], &own).await?));
    }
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
        let (dir, bin) = (site.dir().to_owned(), site.dir().join("bin"));
        let mut nodes = fleet(&dir).await?;

        // ssh ignores HOME, so it gets its key and an empty configuration as options.
        std::fs::create_dir(&bin)?;
        let options = "-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR";
        write_program(
            &bin.join("ssh"),
            &format!("#!/bin/sh\nexec /usr/bin/ssh {options} -i '{}' \"$@\"\n", site.key_file().display()),
        )?;
        let path = format!("{}:{}:{}", bin.display(), Programs::get()?.dir().display(), std::env::var("PATH")?);
        let terminal = |host, name| {
            let user =
                User { environment: vec![("PATH", path.clone()), ("SHELL", "/bin/sh".to_owned())], ..User::new(&dir, name)? };
            anyhow::Ok(Terminal { host, user })
        };
        let (at_home, at_laptop) = (terminal(&home, "alice")?, terminal(&laptop, "bob")?);
        let mut at_node = terminal(network.hub(), "admin")?;
        at_node.user.environment.push(("CAUSEWAY_SOCKET", nodes[0].1.ready.listeners.operator_socket.clone()));

        succeeded(&finished(at_node.types("causeway tunnel enable", &[])?).await?)?;
        let (_, invitation) = started(at_node.types("causeway tunnel invite", &[])?).await?;
        succeeded(&finished(at_home.types("causeway login", &[("INVITATION", &invitation)])?).await?)?;
        let (_exposed, address) = started(at_home.types("causeway expose", &[])?).await?;
        let mut ssh = at_laptop.types("ssh ", &[("ADDRESS", &address), ("USER", "root")])?;
        ssh.stdin.as_mut().context("piped")?.write_all(b"echo ready; exec cat\n").await?;
        loop {
            match read_line(ssh.stdout.as_mut().context("piped")?).await?.as_str() {
                "ready\n" => break,
                "" => anyhow::bail!("ssh has failed: {:?}", finished(ssh).await?),
                _ => {}
            }
        }

        let photos = at_home.user.home.join("photos");
        std::fs::create_dir(&photos)?;
        let mut photo = vec![0; PHOTO_LEN as usize];
        rand::fill(&mut photo[..]);
        std::fs::write(photos.join("large.raw"), &photo)?;
        let (sender, code) = started(at_home.types("causeway send", &[])?).await?;
        let receiver = at_laptop.types("causeway receive", &[("CODE", &code)])?;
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
