//! Byte streams through the relay of a running node: by the two commands that people type, and with stock programs.

mod faults;
mod interop;
pub(crate) mod regions;

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::tx3::Address;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::Programs;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

const DEADLINE: Duration = Duration::from_secs(60);

/// A fleet with a relay on its node.
async fn fleet() -> anyhow::Result<(Cluster, Address)> {
    let cluster = Cluster::start(1, 1, &["tx3.listen=127.0.0.1:0"]).await?;
    let address: Address = cluster.node("a-1").tx3.parse().context("nodes[].tx3 of the ready file")?;
    Ok((cluster, address))
}

/// Somebody who types, in a home of his own.
struct Person {
    programs: Programs,
    home: PathBuf,
}

impl Person {
    fn new(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        let home = cluster.dir().join(name);
        std::fs::create_dir(&home)?;
        Ok(Self { programs: cluster.programs().clone(), home })
    }

    fn tx3(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.programs.causeway());
        command.arg("tx3").args(arguments).env("HOME", &self.home).env_remove("XDG_CONFIG_HOME").env_remove("CAUSEWAY_CONFIG");
        command
            .env_remove("CAUSEWAY_TX3_RELAY")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Exposes services, and says where they are reached.
    async fn expose(&self, arguments: &[&str]) -> anyhow::Result<(Child, String)> {
        let mut exposed = self.tx3(&[&["expose"], arguments].concat()).spawn()?;
        let mut line = String::new();
        let mut output = BufReader::new(exposed.stdout.take().context("piped")?);
        timeout(DEADLINE, output.read_line(&mut line)).await??;
        ensure!(line.starts_with("tx3"), "expose says {line:?}, and {:?}", exposed.try_wait()?);
        Ok((exposed, line.trim().to_owned()))
    }

    /// Connects, says something, and returns what comes back.
    async fn connect(&self, arguments: &[&str], says: &str) -> anyhow::Result<Output> {
        let mut connected = self.tx3(&[&["connect"], arguments].concat()).spawn()?;
        connected.stdin.take().context("piped")?.write_all(says.as_bytes()).await?;
        Ok(timeout(DEADLINE, connected.wait_with_output()).await??)
    }

    async fn digest(&self) -> anyhow::Result<String> {
        let output = self.tx3(&["digest"]).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }
}

/// Any service on TCP: it answers once its client has said all, and with its own name.
async fn service(name: &'static str, tasks: &TaskTracker) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let place = listener.local_addr()?.to_string();
    tasks.spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut heard = String::new();
            client.read_to_string(&mut heard).await.expect("text");
            client.write_all(format!("{name} heard {heard}").as_bytes()).await.expect("written");
        }
    });
    Ok(place)
}

fn said(output: &Output) -> (String, String) {
    (String::from_utf8_lossy(&output.stdout).into_owned(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn services_behind_a_nat_are_reached_by_two_commands() -> anyhow::Result<()> {
    let (cluster, relay) = fleet().await?;
    let (host, guest, stranger) =
        (Person::new(&cluster, "host")?, Person::new(&cluster, "guest")?, Person::new(&cluster, "stranger")?);
    let tasks = TaskTracker::new();
    let (first, web) = (service("first", &tasks).await?, service("web", &tasks).await?);

    // The relay is found at the node that the command line names.
    let socket = cluster.node("a-1").listeners.operator_socket.clone();
    let named_web = format!("web={web}");
    let undecided = timeout(DEADLINE, host.tx3(&["expose", &first, "--socket", &socket]).output()).await??;
    let (_, why) = said(&undecided);
    ensure!(undecided.status.code() == Some(2) && why.contains("--allow") && why.contains("--anyone"), "{undecided:?}");
    let digest = guest.digest().await?;
    let (exposed, address) = host.expose(&[&first, &named_web, "--allow", &digest, "--socket", &socket]).await?;
    let published: Address = address.parse()?;
    ensure!(published.places() == relay.places() && published.digest != relay.digest, "{address}");
    ensure!(published.digest.context("its digest")?.to_string() == host.digest().await?);

    let output = guest.connect(&[&address], "hello").await?;
    ensure!(output.status.success() && said(&output).0 == "first heard hello", "{output:?}");
    let output = guest.connect(&[&address, "web"], "hello").await?;
    ensure!(said(&output).0 == "web heard hello", "{output:?}");
    let output = guest.connect(&[&address, "mail"], "hello").await?;
    ensure!(output.status.code() == Some(3) && said(&output).1.contains("no service of that name"), "{output:?}");
    let output = stranger.connect(&[&address], "hello").await?;
    let (heard, why) = said(&output);
    ensure!(output.status.code() == Some(1) && heard.is_empty() && why.contains("--allow"), "{output:?}");

    // Nobody is there under another digest, and nobody once it has ended.
    let nobody = address.replace(&host.digest().await?, &digest);
    let output = guest.connect(&[&nobody], "").await?;
    ensure!(output.status.code() == Some(4) && said(&output).1.contains("no such target"), "{output:?}");
    drop(exposed);
    let gone = async || {
        let output = guest.connect(&[&address], "hello").await?;
        Ok((output.status.code() == Some(4)).then_some(()))
    };
    causeway_tests_integration::cluster::wait_for("the target to be gone", DEADLINE, gone).await?;

    for person in [&host, &guest] {
        ensure!(mode(&person.home.join(".config/causeway/tx3.pem"))? == 0o600);
    }
    ensure!(!cluster.node("a-1").data_dir.join("tx3.pem").exists(), "the fleet's certificate lies on a disk");
    let metrics = cluster.metrics("a-1").await?;
    ensure!(metrics.sum("causeway_tx3_callers_total", &[("outcome", "joined")]).is_some_and(|joined| joined >= 4.0));
    cluster.finish(&["a-1"], &Expected::default()).await
}

fn mode(file: &Path) -> anyhow::Result<u32> {
    use std::os::unix::fs::PermissionsExt as _;
    let metadata = std::fs::metadata(file).with_context(|| file.display().to_string())?;
    Ok(metadata.permissions().mode() & 0o777)
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_here_reach_a_service_there() -> anyhow::Result<()> {
    let (cluster, relay) = fleet().await?;
    let (host, guest) = (Person::new(&cluster, "host")?, Person::new(&cluster, "guest")?);
    let tasks = TaskTracker::new();
    let place = service("it", &tasks).await?;
    let (_exposed, address) = host.expose(&[&place, "--anyone", "--relay", &relay.to_string()]).await?;

    let mut forward = guest.tx3(&["connect", &address, "--listen", "127.0.0.1:0"]).spawn()?;
    let mut line = String::new();
    timeout(DEADLINE, BufReader::new(forward.stderr.take().context("piped")?).read_line(&mut line)).await??;
    let here = line.trim().strip_prefix("causeway: listening on ").with_context(|| line.clone())?;
    for says in ["one", "two"] {
        let mut client = tokio::net::TcpStream::connect(here).await?;
        client.write_all(says.as_bytes()).await?;
        client.shutdown().await?;
        let mut heard = String::new();
        timeout(DEADLINE, client.read_to_string(&mut heard)).await??;
        ensure!(heard == format!("it heard {says}"), "{heard}");
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}
