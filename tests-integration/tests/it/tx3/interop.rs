//! Programs on the published crate `tx3` 0.0.1 and ours, as relay, target and initiator, in every mix.

use std::path::Path;

use anyhow::bail;
use causeway_client::tx3::{Event, Identity, Peer, Stream};
use causeway_test_support::fixture;
use sha2::{Digest as _, Sha256};
use tokio::process::ChildStdout;

use super::*;

const PAYLOAD_LEN: usize = 10_000_000;

/// Who ends his side first: he sends then, and listens after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    First,
    Last,
}

impl Order {
    const fn other(self) -> Self {
        match self {
            Self::First => Self::Last,
            Self::Last => Self::First,
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Last => "last",
        }
    }
}

/// A stock program that runs until it is dropped.
struct Stock {
    _process: Child,
    output: BufReader<ChildStdout>,
}

impl Stock {
    fn start(program: &Path, arguments: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        let mut process = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let output = BufReader::new(process.stdout.take().context("piped")?);
        Ok(Self { _process: process, output })
    }

    async fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        timeout(DEADLINE, self.output.read_line(&mut line)).await??;
        ensure!(!line.is_empty(), "the stock program has failed");
        Ok(line.trim().to_owned())
    }
}

/// The same as the stock programs do.
async fn talk(mut stream: Stream, order: Order) -> anyhow::Result<String> {
    if order == Order::First {
        say(&mut stream).await?;
    }
    let mut heard = Vec::new();
    stream.read_to_end(&mut heard).await?;
    let (digest, payload) = heard.split_at_checked(32).context("a digest")?;
    ensure!(payload.len() == PAYLOAD_LEN && digest == &Sha256::digest(payload)[..], "{} bytes came", heard.len());
    if order == Order::Last {
        say(&mut stream).await?;
    }
    Ok(format!("ok {}", stream.peer()))
}

async fn say(stream: &mut Stream) -> anyhow::Result<()> {
    let mut payload = vec![0; PAYLOAD_LEN];
    rand::fill(&mut payload[..]);
    stream.write_all(&Sha256::digest(&payload)).await?;
    stream.write_all(&payload).await?;
    Ok(stream.shutdown().await?)
}

/// A target that is registered, and what it will say of its conversation.
enum Target {
    Stock(Box<Stock>),
    Ours(tokio::task::JoinHandle<anyhow::Result<String>>),
}

async fn target(stock: Option<&Path>, relay: &str, order: Order, tasks: &TaskTracker) -> anyhow::Result<(Target, String)> {
    if let Some(program) = stock {
        let mut target = Stock::start(program, &["target", relay, order.text()])?;
        let address = target.line().await?;
        return Ok((Target::Stock(Box::new(target)), address));
    }
    let mut inbound = Peer::new(Identity::generate()?)?.bind(&relay.parse()?).await?;
    let address = inbound.address().to_string();
    let served = tasks.spawn(async move {
        match inbound.recv().await {
            Event::Incoming(caller) => talk(caller.accept().await?, order).await,
            other => bail!("{other:?}"),
        }
    });
    Ok((Target::Ours(served), address))
}

async fn connect(stock: Option<&Path>, address: &str, order: Order) -> anyhow::Result<String> {
    match stock {
        Some(program) => Stock::start(program, &["connect", address, order.text()])?.line().await,
        None => talk(Peer::new(Identity::generate()?)?.connect(&address.parse()?).await?, order).await,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interop_stock_programs_and_ours_talk_in_every_mix() -> anyhow::Result<()> {
    let Some(stock) = fixture("tx3-interop") else { return Ok(()) };
    let (cluster, ours) = fleet().await?;
    let mut stock_relay = Stock::start(&stock, &["relay"])?;
    let relays = [("ours", ours.to_string()), ("stock", stock_relay.line().await?)];
    let (tasks, mut order) = (TaskTracker::new(), Order::First);
    for (kind, relay) in &relays {
        for (stock_target, stock_initiator) in [(true, true), (true, false), (false, true), (false, false)] {
            let mix =
                format!("relay {kind}, stock target {stock_target}, stock initiator {stock_initiator}, initiator {order:?}");
            let program = |is_stock: bool| is_stock.then_some(stock.as_path());
            let (target, address) = target(program(stock_target), relay, order.other(), &tasks).await.context(mix.clone())?;
            let connected = timeout(DEADLINE, connect(program(stock_initiator), &address, order)).await;
            let said = connected.context(mix.clone())?.context(mix.clone())?;
            let served = match target {
                Target::Stock(mut target) => target.line().await,
                Target::Ours(served) => served.await?,
            };
            let served = served.context(mix.clone())?;
            let digest = address.rsplit('/').next().unwrap_or_default();
            ensure!(said == format!("ok {digest}") && served.starts_with("ok "), "{mix}: {said}, {served}");
            println!("ok {mix}");
            order = order.other();
        }
        // So that each mix has each order, at one of the relays.
        order = order.other();
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn interop_a_stock_program_opens_as_many_connections_at_once_as_at_its_own_relay() -> anyhow::Result<()> {
    let Some(stock) = fixture("tx3-interop") else { return Ok(()) };
    let (cluster, ours) = fleet().await?;
    let mut stock_relay = Stock::start(&stock, &["relay"])?;
    let opened = async |relay: &str| anyhow::Ok(Stock::start(&stock, &["burst", relay, "200"])?.line().await?.parse::<u32>()?);
    let (at_stock, at_ours) = (opened(&stock_relay.line().await?).await?, opened(&ours.to_string()).await?);
    ensure!(at_stock > 0 && at_ours >= at_stock, "{at_ours} connections, and {at_stock} at the stock relay");
    cluster.finish(&["a-1"], &Expected::default()).await
}
