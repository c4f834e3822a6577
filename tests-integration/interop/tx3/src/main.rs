//! Stock tx3: a relay, a target or an initiator of the published crate, each with one conversation in which 10 MB go each way.
//!
//! ```text
//! tx3-interop relay                       prints its address, serves until standard input ends
//! tx3-interop target RELAY first|last     prints its address, talks with the first who comes
//! tx3-interop connect ADDRESS first|last  talks with whoever answers
//! tx3-interop burst RELAY COUNT           opens so many connections to itself at once, prints how many succeeded
//! ```
//!
//! `first` sends, ends its side and then listens; `last` listens to the end and then sends. Both check the other's SHA-256 and print `ok` and
//! the digest of the other's certificate.

use std::process::ExitCode;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tx3::{Tx3Config, Tx3Connection, Tx3Node, Tx3Relay, Tx3RelayConfig, Tx3Url};

type Failure = Box<dyn std::error::Error + Send + Sync>;

const PAYLOAD_LEN: usize = 10_000_000;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("tx3-interop: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &[&str]) -> Result<(), Failure> {
    match arguments {
        ["relay"] => {
            let relay = Tx3Relay::new(Tx3RelayConfig::new().with_bind("tx3-rst://127.0.0.1:0")).await?;
            println!("{}", relay.local_addrs()[0]);
            tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
            Ok(())
        }
        ["target", relay, order] => {
            let (node, mut inbound) = Tx3Node::new(Tx3Config::new().with_bind(url(relay)?)).await?;
            println!("{}", node.local_addrs()[0]);
            let accept = inbound.recv().await.ok_or("the relay closed the control stream")?;
            talk(accept.accept().await?, order).await
        }
        ["connect", address, order] => {
            let (node, _) = Tx3Node::new(Tx3Config::new()).await?;
            talk(node.connect(url(address)?).await?, order).await
        }
        ["burst", relay, count] => burst(relay, count.parse()?).await,
        _ => Err("usage: tx3-interop relay | target RELAY first|last | connect ADDRESS first|last | burst RELAY COUNT".into()),
    }
}

async fn burst(relay: &str, count: usize) -> Result<(), Failure> {
    let (target, mut inbound) = Tx3Node::new(Tx3Config::new().with_bind(url(relay)?)).await?;
    let (initiator, _) = Tx3Node::new(Tx3Config::new()).await?;
    let (initiator, mut accepted, mut connected) = (Arc::new(initiator), JoinSet::new(), JoinSet::new());
    for _ in 0..count {
        let (initiator, address) = (Arc::clone(&initiator), target.local_addrs()[0].clone());
        connected.spawn(async move { initiator.connect(address).await });
    }
    // Both sets keep their connections open.
    let accept = async {
        while let Some(accept) = inbound.recv().await {
            accepted.spawn(accept.accept());
        }
    };
    tokio::select! {
        results = connected.join_all() => println!("{}", results.iter().flatten().count()),
        () = accept => return Err("the relay closed the control stream".into()),
    }
    Ok(())
}

/// The crate panics where an address is none.
fn url(text: &str) -> Result<Tx3Url, Failure> {
    if text.starts_with("tx3-") { Ok(text.into()) } else { Err(format!("{text} is no address of this dialect").into()) }
}

async fn talk(mut stream: Tx3Connection, order: &str) -> Result<(), Failure> {
    let peer = stream.remote_tls_cert_digest().to_b64();
    if order == "first" {
        say(&mut stream).await?;
        hear(&mut stream).await?;
    } else {
        hear(&mut stream).await?;
        say(&mut stream).await?;
    }
    println!("ok {peer}");
    Ok(())
}

async fn say(stream: &mut (impl AsyncWrite + Unpin)) -> Result<(), Failure> {
    let mut payload = vec![0; PAYLOAD_LEN];
    rand::fill(&mut payload[..]);
    stream.write_all(&Sha256::digest(&payload)).await?;
    stream.write_all(&payload).await?;
    Ok(stream.shutdown().await?)
}

async fn hear(stream: &mut (impl AsyncRead + Unpin)) -> Result<(), Failure> {
    let mut heard = Vec::new();
    stream.read_to_end(&mut heard).await?;
    match heard.split_at_checked(32) {
        Some((digest, payload)) if payload.len() == PAYLOAD_LEN && digest == &Sha256::digest(payload)[..] => Ok(()),
        _ => Err(format!("{} bytes came, and not what was sent", heard.len()).into()),
    }
}
