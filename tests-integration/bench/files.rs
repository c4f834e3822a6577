//! Compares `causeway send` with croc, each through its own relay: the transfer time, and the memory of both ends.
//!
//! It runs in a network namespace, because croc also looks for peers by multicast and for its public relays.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::netns::Network;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::process::resident_bytes;
use super::statistics::median;

/// Name, number of files, and the length of each.
const CASES: [(&str, usize, usize); 3] =
    [("100 MB", 1, 100_000_000), ("1 GB", 1, 1_000_000_000), ("10,000 x 4 kB", 10_000, 4_000)];
const CROC_RELAY: &str = "127.0.0.1:9009";
/// How an established connection to that address appears in `/proc/net/tcp`.
const CONNECTED_TO_CROC_RELAY: &str = "0100007F:2331 01 ";
const CROC_LOGIN_TIME: Duration = Duration::from_millis(500);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

enum Tool<'a> {
    Causeway(PathBuf),
    Croc(&'a Path),
}

impl Tool<'_> {
    fn command(&self, home: &Path) -> Command {
        let mut command = Command::new(match self {
            Self::Causeway(program) => program,
            Self::Croc(program) => *program,
        });
        command.env_clear().env("HOME", home).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        if matches!(self, Self::Croc(_)) {
            // Compression only slows it down on random data.
            command.args(["--yes", "--no-compress", "--ignore-stdin", "--disable-clipboard", "--relay", CROC_RELAY]);
        }
        command
    }

    /// Returns the seconds from the sender's start until the receiver's exit, and the peak memory of the larger end.
    async fn transfer(&self, home: &Path, source: &Path, inbox: &Path) -> anyhow::Result<(f64, f64)> {
        let (mut send, mut receive, mut started) = (self.command(home), self.command(home), Instant::now());
        let mut sender = if let Self::Causeway(_) = self {
            let mut sender = send.arg("send").arg(source).stdout(Stdio::piped()).spawn()?;
            let mut line = String::new();
            BufReader::new(sender.stdout.as_mut().context("piped")?).read_line(&mut line).await?;
            receive.args(line.split_whitespace().skip(1));
            sender
        } else {
            let code = format!("{:016x}", rand::random::<u64>());
            receive.env("CROC_SECRET", &code);
            let sender = send.env("CROC_SECRET", &code).args(["send", "--no-local"]).arg(source).spawn()?;
            // croc fails if the receiver reaches the relay first.
            while !std::fs::read_to_string("/proc/thread-self/net/tcp")?.contains(CONNECTED_TO_CROC_RELAY) {
                ensure!(started.elapsed() < DEADLINE, "croc does not connect to its relay");
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
            // The login cannot be observed in the same way, so wait for it. The pause is not counted.
            tokio::time::sleep(CROC_LOGIN_TIME).await;
            started += CROC_LOGIN_TIME;
            sender
        };
        let log = home.join("receiver.log");
        let receiver = receive.current_dir(inbox).stderr(std::fs::File::create(&log)?).spawn()?;
        let last_line = || {
            std::fs::read_to_string(&log).unwrap_or_default().trim().rsplit(['\r', '\n']).next().unwrap_or_default().to_owned()
        };
        let peak = peak_memory(receiver, &sender).await.with_context(last_line)?;
        let seconds = started.elapsed().as_secs_f64();
        ensure!(sender.wait().await?.success(), "the sender has failed");
        Ok((seconds, peak as f64 / 1e6))
    }
}

/// Waits for the receiver's success, and returns the most memory that either end has used.
async fn peak_memory(mut receiver: Child, sender: &Child) -> anyhow::Result<u64> {
    let (pids, mut peak) = ([receiver.id(), sender.id()], 0);
    loop {
        peak = pids.iter().flatten().filter_map(|pid| resident_bytes(*pid).ok()).fold(peak, u64::max);
        if let Ok(status) = tokio::time::timeout(SAMPLE_INTERVAL, receiver.wait()).await {
            ensure!(status?.success(), "the receiver has failed");
            return Ok(peak);
        }
    }
}

pub(crate) fn run(croc: Option<&Path>, rounds: usize, only: Option<&str>) -> anyhow::Result<()> {
    Network::new(1)?.hub().run_within(Duration::from_hours(1), async || {
        let cluster = Cluster::start(1, 1, &[]).await?;
        let mut tools = vec![Tool::Causeway(cluster.programs().causeway())];
        cluster.causeway_json("a-1", &["tunnel", "enable"]).await?;
        let invited = cluster.causeway_json("a-1", &["tunnel", "invite", "bench"]).await?;
        let login = tools[0]
            .command(cluster.dir())
            .arg("login")
            .arg(invited["invitation"].as_str().context("an invitation")?)
            .status()
            .await?;
        ensure!(login.success(), "causeway login: {login}");
        let mut _relay = None;
        if let Some(croc) = croc {
            tools.push(Tool::Croc(croc));
            _relay = Some(tools[1].command(cluster.dir()).args(["relay", "--host", "127.0.0.1"]).spawn()?);
            wait_for("croc's relay", DEADLINE, async || Ok(TcpStream::connect(CROC_RELAY).await.ok())).await?;
        }
        for case in CASES.into_iter().filter(|(name, ..)| only.is_none_or(|only| only == *name)) {
            measure(&cluster, &tools, case, rounds).await?;
        }
        Ok(())
    })
}

async fn measure(
    cluster: &Cluster,
    tools: &[Tool<'_>],
    (name, count, len): (&str, usize, usize),
    rounds: usize,
) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (source, mut content) = (dir.path().join("files"), vec![0; len]);
    std::fs::create_dir(&source)?;
    for number in 0..count {
        rand::fill(&mut content[..]);
        std::fs::write(source.join(number.to_string()), &content)?;
    }
    let mut samples = vec![(Vec::new(), Vec::new()); tools.len()];
    for index in (0..rounds).flat_map(|_| (0..tools.len()).chain((0..tools.len()).rev())) {
        let inbox = tempfile::tempdir()?;
        // Flush first, so that no run pays for the previous run's writes.
        rustix::fs::sync();
        let (seconds, megabytes) = tools[index].transfer(cluster.dir(), &source, inbox.path()).await?;
        let received = inbox.path().join("files");
        ensure!(
            std::fs::read_dir(&received)?.count() == count && std::fs::read(received.join((count - 1).to_string()))? == content
        );
        samples[index].0.push(seconds);
        samples[index].1.push(megabytes);
    }
    let medians: Vec<_> = samples.iter_mut().map(|(seconds, megabytes)| (median(seconds), median(megabytes))).collect();
    for (tool, (seconds, megabytes)) in ["causeway", "croc"].iter().zip(&medians) {
        println!("files, {name:13} {tool:8} {seconds:6.2} s  {megabytes:4.0} MB  {:.2} x our time", seconds / medians[0].0);
    }
    Ok(())
}
