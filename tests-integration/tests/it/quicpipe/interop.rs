//! Programs on the public Go module `quic-go` and ours, in both roles. Items 2, 3 and 34.

use std::path::Path;
use std::process::Stdio;

use causeway_test_support::fixture;
use data_encoding::BASE64;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;

use super::certificates::Authority;
use super::*;

const BYTES: usize = 5_000_000;

/// First datagrams on their way from the one who calls.
const CARRIED_MAX: usize = 64;

/// A peer written in Go, which speaks in lines.
struct GoPeer {
    process: Child,
    says: Lines<BufReader<ChildStdout>>,
    hears: ChildStdin,
}

impl GoPeer {
    /// `shows` says who registers.
    fn start(program: &Path, cluster: &Cluster, shows: &[String], role: &str) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command
            .args(["-relay", &cluster.node("a-1").quicpipe, "-bytes", &BYTES.to_string(), "-ca"])
            .arg(&cluster.ready().ca_file);
        for (flag, file) in [("-cert", CERTIFICATE), ("-key", KEY)] {
            command.arg(flag).arg(cluster.dir().join(file));
        }
        command.args(shows).arg(role).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let says = BufReader::new(process.stdout.take().context("piped")?).lines();
        let hears = process.stdin.take().context("piped")?;
        Ok(Self { process, says, hears })
    }

    /// Calls, and is content.
    async fn call(mut self, first: mpsc::Sender<Vec<u8>>) -> anyhow::Result<()> {
        while let Some(line) = self.says.next_line().await? {
            if line == "ok" {
                return self.end().await;
            }
            let document: serde_json::Value = serde_json::from_str(&line)?;
            first.send(BASE64.decode(document["packet"].as_str().context("a packet")?.as_bytes())?).await?;
        }
        anyhow::bail!("the Go peer got no answer")
    }

    async fn answer(mut self, mut first: mpsc::Receiver<Vec<u8>>) -> anyhow::Result<()> {
        while let Some(datagram) = first.recv().await {
            self.hears.write_all(format!("{{\"packet\":\"{}\"}}\n", BASE64.encode(&datagram)).as_bytes()).await?;
        }
        self.end().await
    }

    async fn end(mut self) -> anyhow::Result<()> {
        let status = self.process.wait().await?;
        ensure!(status.success(), "the Go peer: {status}");
        Ok(())
    }
}

async fn call(peer: &Peer, peers: &Peers, first: mpsc::Sender<Vec<u8>>) -> anyhow::Result<()> {
    let carry = async |datagram: bytes::Bytes| drop(first.send(datagram.to_vec()).await);
    let connection = peer.connect(peers.client.clone(), "peer", carry).await?;
    there_and_back(&connection, BYTES).await?;
    connection.close(0u32.into(), b"");
    Ok(())
}

async fn answer(peer: &Peer, peers: &Peers, mut first: mpsc::Receiver<Vec<u8>>) -> anyhow::Result<()> {
    peer.serve(peers.server.clone());
    let take = async {
        while let Some(datagram) = first.recv().await {
            peer.take_first(&datagram);
        }
        std::future::pending().await
    };
    let serve = async {
        let connection = peer.accept().await.context("the peer has ended")?.await?;
        echo(&connection, BYTES).await?;
        connection.closed().await;
        Ok(())
    };
    tokio::select! {
        () = take => unreachable!("it never ends"),
        served = serve => served,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interop_peers_in_go_and_ours_talk_in_every_mix() -> anyhow::Result<()> {
    let Some(program) = fixture("quicpipe-go") else { return Ok(()) };
    let (dir, authority) = (tempfile::tempdir()?, Authority::new()?);
    let ca_file = dir.path().join("ca.pem");
    authority.write(&ca_file)?;
    let known = format!("quicpipe.client_ca_file={}", ca_file.display());
    let (cluster, peers) = fleet(1, 1, &["quicpipe.allow_anonymous=true", &known]).await?;
    let relay = relay(&cluster, "a-1")?;
    for (go_calls, go_answers) in [(true, true), (true, false), (false, true)] {
        let shows = match (go_calls, go_answers) {
            // As the published peers.
            (true, true) => vec![],
            (true, _) => vec!["-token".to_owned(), peers.token("a program in Go")],
            _ => {
                let [certificate, key] = authority.issue(dir.path(), "go")?.map(|file| file.display().to_string());
                vec!["-own-cert".to_owned(), certificate, "-own-key".to_owned(), key]
            }
        };
        let (sender, first) = mpsc::channel(CARRIED_MAX);
        let calls = async {
            if go_calls {
                return GoPeer::start(&program, &cluster, &shows, "call")?.call(sender).await;
            }
            call(&peers.register(Peer::at(relay.clone())).await?, &peers, sender).await
        };
        let answers = async {
            if go_answers {
                return GoPeer::start(&program, &cluster, &shows, "answer")?.answer(first).await;
            }
            answer(&peers.register(Peer::at(relay.clone())).await?, &peers, first).await
        };
        let mix = || format!("Go calls: {go_calls}, Go answers: {go_answers}");
        let (called, answered) = timeout(DEADLINE, async { tokio::join!(calls, answers) }).await.with_context(mix)?;
        called.and(answered).with_context(mix)?;
    }
    peers.end().await;
    cluster.finish(&["a-1"], &Expected::default()).await
}
