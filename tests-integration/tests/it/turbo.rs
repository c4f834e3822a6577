//! Turbo Tunnel through a proxy that cuts connections: by the command that people type, with DERP inside, and with stock programs.

mod derp;
mod fleet;
mod interop;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::turbo::Tunnel;
use causeway_client::{Endpoint, Trust};
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::cutting_proxy::{CuttingProxy, Faults, Outage};
use causeway_tests_integration::logs::Expected;
use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const DEADLINE: Duration = Duration::from_secs(120);

const ANYWHERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// A service that returns what it gets.
async fn echo(tasks: &TaskTracker) -> anyhow::Result<String> {
    let listener = TcpListener::bind(ANYWHERE).await?;
    let place = listener.local_addr()?.to_string();
    let clients = tasks.clone();
    tasks.spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            clients.spawn(async move {
                let (mut from, mut to) = client.split();
                drop(copy(&mut from, &mut to).await);
                drop(to.shutdown().await);
            });
        }
    });
    Ok(place)
}

/// A node with that service, for everybody.
async fn fleet(service: &str, sets: &[&str]) -> anyhow::Result<(Cluster, SocketAddr)> {
    let cluster = regions(1, service, sets).await?;
    let door = door(&cluster, "a-1")?;
    Ok((cluster, door))
}

/// A node in each of so many regions with that service, for everybody.
async fn regions(count: u32, service: &str, sets: &[&str]) -> anyhow::Result<Cluster> {
    let services = format!("turbo.services=['echo={service}']");
    let common = ["turbo.listen=127.0.0.1:0", &services, "turbo.clients=['everybody']"];
    Cluster::start(count, 1, &[&common[..], sets].concat()).await
}

fn door(cluster: &Cluster, node: &str) -> anyhow::Result<SocketAddr> {
    cluster.node(node).turbotunnel.parse().context("nodes[].turbotunnel of the ready file")
}

/// For a port that must be the same after a restart, and for nobody.
fn unused_address() -> anyhow::Result<SocketAddr> {
    causeway_tests_integration::ports::spare(std::net::Ipv4Addr::LOCALHOST)
}

async fn through(door: SocketAddr, faults: &str) -> anyhow::Result<CuttingProxy> {
    Ok(CuttingProxy::start(ANYWHERE, door, faults.parse()?, 7).await?)
}

fn random(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(len as u64).fill_bytes(&mut bytes);
    bytes
}

/// Somebody who types, in a home of his own.
struct Person {
    causeway: PathBuf,
    home: PathBuf,
    ca: PathBuf,
}

impl Person {
    fn new(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        let home = cluster.dir().join(name);
        std::fs::create_dir(&home)?;
        Ok(Self { causeway: cluster.programs().causeway(), home, ca: cluster.ready().ca_file.clone() })
    }

    fn turbo(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.causeway);
        command.arg("turbo").args(arguments).env("HOME", &self.home).env_remove("XDG_CONFIG_HOME").env_remove("CAUSEWAY_CONFIG");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    fn connect(&self, place: SocketAddr, arguments: &[&str]) -> Command {
        let mut command = self.turbo(&["connect", &place.to_string()]);
        command.args(arguments).arg("--tls-ca").arg(&self.ca);
        command
    }

    /// Connects, says something, and returns what comes back.
    async fn says(&self, place: SocketAddr, arguments: &[&str], what: &[u8]) -> anyhow::Result<Output> {
        let mut connected = self.connect(place, arguments).spawn()?;
        let mut input = connected.stdin.take().context("piped")?;
        let write = async move {
            // Whoever ends early says why.
            drop(input.write_all(what).await);
        };
        let ((), output) = tokio::join!(write, timeout(DEADLINE, connected.wait_with_output()));
        Ok(output??)
    }
}

fn why(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Item 13.
#[tokio::test(flavor = "multi_thread")]
async fn every_byte_arrives_however_connections_are_cut() -> anyhow::Result<()> {
    let tasks = TaskTracker::new();
    let (cluster, door) = fleet(&echo(&tasks).await?, &[]).await?;
    let person = Person::new(&cluster, "person")?;
    let data = random(3_000_000);
    for (faults, arguments) in [
        ("after=300ms", &["echo"][..]),
        ("after=300ms how=rst", &["echo"]),
        ("bytes=300000+-200000 how=rst", &["echo"]),
        ("bytes=300000+-200000,s2c hold-old", &["echo"]),
    ] {
        let proxy = through(door, faults).await?;
        let output = person.says(proxy.address(), arguments, &data).await?;
        ensure!(output.status.success(), "{faults}: {}", why(&output));
        ensure!(output.stdout == data, "{faults}: {} of {} bytes", output.stdout.len(), data.len());
        ensure!(faults.starts_with("after") || proxy.connections() > 5, "{faults}: {} carriers", proxy.connections());
    }
    let metrics = cluster.metrics("a-1").await?;
    ensure!(metrics.sum("causeway_turbo_opened_streams_total", &[("outcome", "joined")]) == Some(4.0));
    let usage = cluster.causeway_json("a-1", &["usage", "--by=protocol"]).await?;
    let is_counted = |column: &str| usage["rows"][0][column].as_u64().is_some_and(|bytes| bytes.abs_diff(12_000_000) < 120_000);
    ensure!(usage["rows"][0]["protocol"] == "turbotunnel" && is_counted("sent_bytes") && is_counted("received_bytes"), "{usage}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// A connection that stays open for longer than the network allows, with little to say.
#[tokio::test(flavor = "multi_thread")]
async fn programs_here_reach_a_service_there_for_as_long_as_they_like() -> anyhow::Result<()> {
    let tasks = TaskTracker::new();
    let (cluster, door) = fleet(&echo(&tasks).await?, &[]).await?;
    let (person, proxy) = (Person::new(&cluster, "person")?, through(door, "after=400ms+-200ms").await?);
    let mut forward = person.connect(proxy.address(), &["echo", "--listen", "127.0.0.1:0"]).spawn()?;
    let mut line = String::new();
    timeout(DEADLINE, BufReader::new(forward.stderr.take().context("piped")?).read_line(&mut line)).await??;
    let here = line.trim().strip_prefix("causeway: listening on ").with_context(|| line.clone())?;
    let mut clients = [TcpStream::connect(here).await?, TcpStream::connect(here).await?];
    while proxy.connections() < 10 {
        for client in &mut clients {
            let says = rand::random::<[u8; 16]>();
            client.write_all(&says).await?;
            let mut heard = [0; 16];
            timeout(DEADLINE, client.read_exact(&mut heard)).await??;
            ensure!(heard == says);
        }
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_says_when_its_node_is_unreachable_and_when_it_is_back() -> anyhow::Result<()> {
    let tasks = TaskTracker::new();
    let (cluster, door) = fleet(&echo(&tasks).await?, &[&format!("turbo.listen={}", unused_address()?)]).await?;
    let (person, proxy) = (Person::new(&cluster, "person")?, CuttingProxy::start(ANYWHERE, door, Faults::default(), 0).await?);
    let mut connected = person.connect(proxy.address(), &["echo"]).spawn()?;
    let (mut input, mut output) = connected.stdin.take().zip(connected.stdout.take()).context("piped")?;
    let mut notes = BufReader::new(connected.stderr.take().context("piped")?).lines();
    let mut await_note = async |part: &str| loop {
        let line = timeout(DEADLINE, notes.next_line()).await.context(part.to_owned())??.context(part.to_owned())?;
        if line.contains(&format!("{} {part}", proxy.address())) {
            return anyhow::Ok(());
        }
    };
    input.write_all(b"a").await?;
    ensure!(timeout(DEADLINE, output.read_u8()).await?? == b'a');

    // As after a power cut, nothing answers and no attempt is refused.
    proxy.strike(Outage::Freeze);
    input.write_all(b"b").await?;
    await_note("is unreachable, redialling").await?;
    proxy.strike(Outage::Thaw);
    await_note("is reachable again").await?;
    ensure!(timeout(DEADLINE, output.read_u8()).await?? == b'b');

    cluster.kill("a-1").await?;
    await_note("is unreachable, redialling: ").await?;
    cluster.start_node("a-1").await?;
    await_note("is reachable again").await?;
    // The new process lacks the session, and closes each connection. That is not another outage.
    input.write_all(b"c").await?;
    let last = timeout(DEADLINE, notes.next_line()).await??.context("no error")?;
    ensure!(last.contains("it has lost the session") && !connected.wait().await?.success(), "{last}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_does_not_work_is_told_with_an_exit_code() -> anyhow::Result<()> {
    let tasks = TaskTracker::new();
    let nobody = unused_address()?;
    let (cluster, door) = fleet(&nobody.to_string(), &[&format!("turbo.listen={}", unused_address()?)]).await?;
    let person = Person::new(&cluster, "person")?;
    let derp: SocketAddr = cluster.node("a-1").listeners.derp.parse()?;
    for (place, arguments, code, text) in [
        (door, &["mail"][..], 3, "no service `mail`"),
        (door, &["echo"], 4, "cannot connect to its service `echo`"),
        (nobody, &["echo"], 4, "cannot connect"),
        (derp, &["echo"], 4, "no Turbo Tunnel"),
        (door, &["a b"], 2, "letters, digits"),
        (door, &[], 2, "SERVICE"),
    ] {
        let output = person.says(place, arguments, b"").await?;
        ensure!(output.status.code() == Some(code) && why(&output).contains(text), "{arguments:?} at {place}: {output:?}");
    }
    let untrusting = person.turbo(&["connect", &door.to_string(), "echo"]).output().await?;
    ensure!(untrusting.status.code() == Some(1) && why(&untrusting).contains("certificate"), "{untrusting:?}");

    // Only the friend is let in from now on.
    let friend = Person::new(&cluster, "friend")?;
    let id = String::from_utf8(friend.turbo(&["id"]).output().await?.stdout)?;
    let (service, id) = (echo(&tasks).await?, id.trim());
    cluster.stop("a-1").await?;
    cluster.reconfigure("a-1", &[&format!("turbo.clients=['{id}']"), &format!("turbo.services=['echo={service}']")])?;
    cluster.start_node("a-1").await?;
    let output = friend.says(door, &["echo"], b"hello").await?;
    ensure!(output.status.success() && output.stdout == b"hello", "{output:?}");
    let output = person.says(door, &["echo"], b"hello").await?;
    ensure!(output.status.code() == Some(3) && why(&output).contains("causeway turbo id"), "{output:?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// Item 16.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_waits_for_its_node_and_not_for_ever() -> anyhow::Result<()> {
    let tasks = TaskTracker::new();
    let (cluster, door) = fleet(&echo(&tasks).await?, &[]).await?;
    let cancel = CancellationToken::new();
    let trust = Trust::ca_file(&cluster.ready().ca_file)?;
    for patience in [Duration::from_secs(300), Duration::from_secs(1)] {
        let proxy = through(door, "after=300ms").await?;
        let endpoint = Endpoint::at(proxy.address(), "a-1.causeway.test");
        let tunnel = Tunnel::to(endpoint).trust(trust.clone()).give_up_after(patience).start(&tasks, &cancel);
        let mut stream = tunnel.connect("echo").await?;
        proxy.change("refuse=1".parse()?);
        let (began, before) = (Instant::now(), proxy.connections());
        if patience < Duration::from_secs(300) {
            let error = timeout(DEADLINE, stream.read_u8()).await?.expect_err("given up").to_string();
            ensure!(error.contains("failed to connect for"), "{error}");
            continue;
        }
        wait_for("more dials", DEADLINE, async || Ok((proxy.connections() >= before + 6).then_some(()))).await?;
        ensure!(began.elapsed() > Duration::from_millis(1500), "6 dials in {:?}", began.elapsed());
        proxy.change(Faults::default());
        stream.write_all(b"x").await?;
        ensure!(timeout(DEADLINE, stream.read_u8()).await?? == b'x');
    }
    cancel.cancel();
    cluster.finish(&["a-1"], &Expected::default()).await
}
