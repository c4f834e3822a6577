//! A TURN server for comparison: coturn's `turnserver`, and the minimal client that senders need (RFC 8656).

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use causeway_client::quicpipe::socket::{Batch, Port};
use causeway_tests_integration::ports;
use tokio::time::timeout;

use super::traffic::{Pair, Way, send};

const COOKIE: u32 = 0x2112_a442;

const ALLOCATE: u16 = 0x0003;
const CHANNEL_BIND: u16 = 0x0009;
/// The bit that turns a request's type into that of its success response.
const SUCCESS: u16 = 0x0100;

const CHANNEL_NUMBER: u16 = 0x000c;
const XOR_PEER_ADDRESS: u16 = 0x0012;
const REQUESTED_TRANSPORT: u16 = 0x0019;

const UDP: u8 = 17;
/// The first number that a channel may have.
const CHANNEL: u16 = 0x4000;

/// The most attempts at a request. The first request is retried until the server has started.
const TRIES: usize = 50;
const PATIENCE: Duration = Duration::from_millis(200);

/// The server. It is killed on drop.
pub(super) struct Turnserver {
    process: Child,
    at: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Turnserver {
    /// Starts the server. If it is not installed, prints a notice and returns `None`.
    pub(super) fn start() -> anyhow::Result<Option<Self>> {
        let dir = tempfile::tempdir()?;
        // turnserver does not report an ephemeral port, so choose one here. If another process takes it first, requests
        // go unanswered.
        let at = ports::spare(Ipv4Addr::LOCALHOST)?;
        let file = dir.path().join("turnserver.conf");
        let (ip, port, files) = (at.ip(), at.port(), dir.path().display());
        let text = format!(
            "listening-ip={ip}\nrelay-ip={ip}\nlistening-port={port}\nno-auth\nno-tls\nno-dtls\nno-tcp\nno-cli\nallow-loopback-peers\n\
             no-stdout-log\nlog-file={files}/log\npidfile={files}/pid\nuserdb={files}/db\n"
        );
        std::fs::write(&file, text)?;
        let process = Command::new("turnserver")
            .arg("-c")
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        match process {
            Ok(process) => Ok(Some(Self { process, at, _dir: dir })),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                println!("skipped: turnserver is not installed (package coturn)");
                Ok(None)
            }
            Err(error) => Err(error).context("run turnserver"),
        }
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Gives the sender of each pair a channel to its receiver.
    pub(super) async fn ways(&self, pairs: &[Pair]) -> anyhow::Result<Vec<Way>> {
        for pair in pairs {
            self.ask(&pair.from, ALLOCATE, &[(REQUESTED_TRANSPORT, vec![UDP, 0, 0, 0])]).await?;
            let number = [CHANNEL.to_be_bytes(), [0; 2]].concat();
            let peer = xored(pair.to.local_addr()?)?;
            self.ask(&pair.from, CHANNEL_BIND, &[(CHANNEL_NUMBER, number), (XOR_PEER_ADDRESS, peer)]).await?;
        }
        Ok(vec![Way { to: self.at, channel: Some(CHANNEL) }; pairs.len()])
    }

    async fn ask(&self, port: &Port, kind: u16, attributes: &[(u16, Vec<u8>)]) -> anyhow::Result<()> {
        let transaction: [u8; 12] = rand::random();
        let request = message(kind, &transaction, attributes);
        let mut batch = Batch::default();
        for _ in 0..TRIES {
            send(port, self.at, &request, request.len()).await?;
            let Ok(read) = timeout(PATIENCE, port.receive(&mut batch)).await else { continue };
            read?;
            let answer = batch.runs().map(|run| run.bytes).find(|bytes| bytes.get(8..20) == Some(&transaction));
            let Some(answer) = answer else { continue };
            ensure!(answer.starts_with(&(kind | SUCCESS).to_be_bytes()), "turnserver refuses: {answer:02x?}");
            return Ok(());
        }
        bail!("turnserver does not answer")
    }
}

impl Drop for Turnserver {
    fn drop(&mut self) {
        // The process may have exited already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Encodes a STUN message. All attributes here are multiples of 4 bytes, so they need no padding.
fn message(kind: u16, transaction: &[u8; 12], attributes: &[(u16, Vec<u8>)]) -> Vec<u8> {
    let mut body = Vec::new();
    for (kind, value) in attributes {
        body.extend(kind.to_be_bytes());
        body.extend((value.len() as u16).to_be_bytes());
        body.extend(value);
    }
    let mut message = Vec::new();
    message.extend(kind.to_be_bytes());
    message.extend((body.len() as u16).to_be_bytes());
    message.extend(COOKIE.to_be_bytes());
    message.extend(transaction);
    message.extend(body);
    message
}

fn xored(address: SocketAddr) -> anyhow::Result<Vec<u8>> {
    let SocketAddr::V4(address) = address else { bail!("{address} is no IPv4 address") };
    let mut value = vec![0, 1];
    value.extend((address.port() ^ (COOKIE >> 16) as u16).to_be_bytes());
    value.extend((address.ip().to_bits() ^ COOKIE).to_be_bytes());
    Ok(value)
}
