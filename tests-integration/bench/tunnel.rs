//! Compares Turbo Tunnel with plain KCP in Go, built from the published modules: CPU per gigabyte, and goodput under packet
//! loss.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::cutting_proxy::CuttingProxy;
use causeway_tests_integration::programs::Programs;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::process::cpu_seconds;
use super::relay::fleet_with;
use super::statistics::median;

/// Each loss rate, which applies in both directions, and the number of bytes sent at that rate.
const LOSSES: [(&str, u64); 3] = [("0", 400_000_000), ("0.05", 100_000_000), ("0.2", 50_000_000)];
const SEED: u64 = 1;
/// The size of each write.
const WRITE_LEN: usize = 64 * 1024;
const DEADLINE: Duration = Duration::from_mins(2);

/// A tunnel server, and how to start a client for it.
struct Setting<'a> {
    name: &'static str,
    server: u32,
    address: SocketAddr,
    client: &'a dyn Fn(SocketAddr) -> Command,
    cpu_per_gb: Vec<f64>,
    megabits: Vec<f64>,
}

impl Setting<'_> {
    /// Sends `bytes` from the client's standard input to the service of the server.
    async fn measure(&mut self, service: &TcpListener, loss: &str, bytes: u64) -> anyhow::Result<()> {
        let proxy = CuttingProxy::start("127.0.0.1:0".parse()?, self.address, format!("loss={loss}").parse()?, SEED).await?;
        let mut client = (self.client)(proxy.address()).stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true).spawn()?;
        let pid = client.id().context("the client runs")?;
        let mut input = client.stdin.take().context("piped")?;
        // The server connects a stream to its service when the first byte arrives.
        input.write_all(&[7]).await?;
        let (mut stream, _) = timeout(DEADLINE, service.accept()).await??;
        stream.read_u8().await?;
        let (before, started) = (self.cpu(pid)?, Instant::now());
        let send = async {
            let data = vec![7; WRITE_LEN];
            for _ in 0..bytes.div_ceil(WRITE_LEN as u64) {
                input.write_all(&data).await?;
            }
            anyhow::Ok(())
        };
        let (sent, received) = timeout(DEADLINE, async { tokio::join!(send, swallow(&mut stream, bytes)) }).await?;
        sent.and(received)?;
        let (seconds, cpu) = (started.elapsed().as_secs_f64(), self.cpu(pid)? - before);
        self.megabits.push(bytes as f64 * 8e-6 / seconds);
        self.cpu_per_gb.push(cpu / (bytes as f64 / 1e9));
        Ok(client.kill().await?)
    }

    /// The CPU seconds of both ends.
    fn cpu(&self, client: u32) -> anyhow::Result<f64> {
        Ok(cpu_seconds(self.server)? + cpu_seconds(client)?)
    }
}

async fn swallow(stream: &mut TcpStream, bytes: u64) -> anyhow::Result<()> {
    let (mut buffer, mut left) = (vec![0; WRITE_LEN], bytes);
    while left > 0 {
        let len = stream.read(&mut buffer).await? as u64;
        ensure!(len > 0, "the stream ended {left} bytes too early");
        left = left.saturating_sub(len);
    }
    Ok(())
}

/// The Go server, and where it listens.
async fn start(mut program: Command) -> anyhow::Result<(Child, SocketAddr)> {
    let mut server = program.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let mut line = String::new();
    BufReader::new(server.stdout.take().context("piped")?).read_line(&mut line).await?;
    Ok((server, line.trim().strip_prefix("listening ").context("the first line")?.parse()?))
}

pub(crate) async fn run(rounds: usize) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let service = TcpListener::bind("127.0.0.1:0").await?;
    let to = service.local_addr()?.to_string();

    let sets = [
        "turbo.listen=127.0.0.1:0",
        "turbo.dialect=stock",
        &format!("turbo.services=['sink={to}']"),
        "turbo.clients=['everybody']",
    ];
    let cluster: Cluster = fleet_with(1, 1, &sets).await?;
    let node = cluster.node("a-1");
    let causeway = Programs::get()?.causeway();
    let ours = |address: SocketAddr| {
        let mut client = Command::new(&causeway);
        client.args(["turbo", "connect", &address.to_string(), "--stock", "2"]);
        client
    };
    let door = node.turbotunnel.parse().context("nodes[].turbotunnel of the ready file")?;
    let setting =
        |name, server, address, client| Setting { name, server, address, client, cpu_per_gb: Vec::new(), megabits: Vec::new() };
    let mut settings = vec![setting("causewayd and causeway", node.pid, door, &ours as &dyn Fn(SocketAddr) -> Command)];

    let program = fixture("turbo-go");
    let theirs = |address: SocketAddr| {
        let mut client = Command::new(program.as_deref().unwrap_or(dir.path()));
        client.args(["client", &address.to_string()]);
        client
    };
    let mut servers = Vec::new();
    if let Some(program) = &program {
        let mut server = Command::new(program);
        server.args(["server", "-target", &to, "127.0.0.1:0"]);
        let (server, address) = start(server).await?;
        settings.push(setting("kcp-go and smux", server.id().context("the server runs")?, address, &theirs));
        servers.push(server);
    }

    println!("\ntunnel: one stream, client and server together, {} runs each, medians", 2 * rounds);
    for (loss, bytes) in LOSSES {
        for _ in 0..rounds {
            // Run in forward and then reverse order, so that drift affects all settings equally.
            for setting in &mut settings {
                setting.measure(&service, loss, bytes).await?;
            }
            for setting in settings.iter_mut().rev() {
                setting.measure(&service, loss, bytes).await?;
            }
        }
        for setting in &mut settings {
            let (cpu, rate) = (median(&mut setting.cpu_per_gb), median(&mut setting.megabits));
            println!("  loss {loss:4}  {:24} {cpu:6.2} CPU-s per GB   {rate:6.0} Mbit/s", setting.name);
            setting.cpu_per_gb.clear();
            setting.megabits.clear();
        }
    }
    Ok(())
}
