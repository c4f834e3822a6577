//! Programs on the published Go modules, as client and as server, of both versions of smux. Item 31 and what it names.

use causeway_proto::turbo::smux::Version;
use causeway_test_support::fixture;

use super::fleet::{NODES, of_all, start, wait_known};
use super::*;

const BYTES: usize = 3_000_000;

/// As stock carriers are cut: in good order, by a reset, and inside a packet.
const FAULTS: [&str; 4] = ["", "after=300ms", "after=300ms how=rst", "bytes=300000+-200000 how=rst"];

/// How often our server and the Go client try the case that once stood still.
const REPEATS: usize = 5;

#[tokio::test(flavor = "multi_thread")]
async fn interop_the_go_client_at_our_door() -> anyhow::Result<()> {
    let Some(program) = fixture("turbo-go") else { return Ok(()) };
    let tasks = TaskTracker::new();
    let (cluster, door) = fleet(&echo(&tasks).await?, &["turbo.dialect=stock"]).await?;
    let cases = ["1", "2"].into_iter().flat_map(|version| FAULTS.map(|faults| (version, faults)));
    for (version, faults) in cases.chain(std::iter::repeat_n(("2", ""), REPEATS)) {
        let proxy = through(door, faults).await?;
        let mut client = Command::new(&program);
        client.args(["client", "-patient", "-smux", version, "-check", &BYTES.to_string(), &proxy.address().to_string()]);
        let output = timeout(DEADLINE, client.kill_on_drop(true).output())
            .await
            .with_context(|| format!("smux {version}, {faults}"))??;
        ensure!(output.status.success(), "smux {version}, {faults}: {}", why(&output));
    }
    // A client that begins anew under its old identifier has a new session.
    for _ in 0..2 {
        let mut client = Command::new(&program);
        client.args(["client", "-id", "0123456789abcdef", "-check", "1000", &door.to_string()]).kill_on_drop(true);
        let output = timeout(DEADLINE, client.output()).await??;
        ensure!(output.status.success(), "{}", why(&output));
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// Item 27 for programs that know nothing of a fleet: their session is opened at one node, carried by all, and taken over when the first one ends.
#[tokio::test(flavor = "multi_thread")]
async fn interop_a_session_of_the_go_client_changes_its_node() -> anyhow::Result<()> {
    let Some(program) = fixture("turbo-go") else { return Ok(()) };
    let tasks = TaskTracker::new();
    let sets = ["turbo.dialect=stock", "turbo.drain_seconds=60"];
    let (cluster, proxy) = start(&echo(&tasks).await?, &NODES[..1], &sets).await?;
    let mut client = Command::new(&program);
    client.args(["client", "-patient", "-check", &BYTES.to_string(), &proxy.address().to_string()]).kill_on_drop(true);
    let stop = async {
        wait_known(&cluster).await?;
        proxy.lead_to(&[door(&cluster, "b-1")?, door(&cluster, "c-1")?]);
        cluster.stop("a-1").await
    };
    let (output, stopped) = timeout(DEADLINE, async { tokio::join!(client.output(), stop) }).await?;
    stopped?;
    let output = output?;
    ensure!(output.status.success(), "{}", why(&output));
    let taken = of_all(&cluster, &NODES[1..], "causeway_turbo_sessions_taken_total").await?;
    ensure!(taken.iter().sum::<f64>() == 1.0, "{taken:?}");
    cluster.finish(&NODES[1..], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn interop_our_client_at_the_go_server() -> anyhow::Result<()> {
    let Some(program) = fixture("turbo-go") else { return Ok(()) };
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let data = random(BYTES);
    for (name, version) in [("1", Version::V1), ("2", Version::V2)] {
        let mut server = Command::new(&program)
            .args(["server", "-smux", name, "127.0.0.1:0"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let mut line = String::new();
        timeout(DEADLINE, BufReader::new(server.stdout.take().context("piped")?).read_line(&mut line)).await??;
        let address: SocketAddr = line.trim().strip_prefix("listening ").context("the first line")?.parse()?;
        for faults in FAULTS {
            let proxy = through(address, faults).await?;
            let endpoint = Endpoint::new(&proxy.address().to_string())?;
            let tunnel = Tunnel::to(endpoint).stock_dialect(version, true).start(&tasks, &cancel);
            let (mut from, mut to) = tokio::io::split(tunnel.connect("").await?);
            let send = async {
                to.write_all(&data).await?;
                to.shutdown().await
            };
            let mut heard = Vec::new();
            let (sent, received) = timeout(DEADLINE, async { tokio::join!(send, from.read_to_end(&mut heard)) }).await?;
            sent?;
            received?;
            ensure!(heard == data, "smux {name}, {faults}: {} of {} bytes", heard.len(), data.len());
        }
    }
    cancel.cancel();
    Ok(())
}

/// Item 24: the server's sign of life tells its version, if it has given one before it gave up.
#[tokio::test(flavor = "multi_thread")]
async fn interop_another_version_of_smux_is_named() -> anyhow::Result<()> {
    let Some(program) = fixture("turbo-go") else { return Ok(()) };
    let mut server =
        Command::new(&program).args(["server", "-smux", "1", "127.0.0.1:0"]).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut line = String::new();
    timeout(DEADLINE, BufReader::new(server.stdout.take().context("piped")?).read_line(&mut line)).await??;
    let endpoint = Endpoint::new(line.trim().strip_prefix("listening ").context("the first line")?)?;
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let mut stream = Tunnel::to(endpoint).stock_dialect(Version::V2, true).start(&tasks, &cancel).connect("").await?;
    stream.write_all(b"hello").await?;
    let error = timeout(DEADLINE, stream.read_u8()).await?.expect_err("no answer").to_string();
    ensure!(error.contains("smux version 1") || error.contains("may use another smux version"), "{error}");
    cancel.cancel();
    Ok(())
}
