//! `causeway receive`.

use std::future::pending;
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use causeway_client::quicpipe::quinn::Connection;
use causeway_client::tx3::{Address, ConnectError, Peer, Stream};
use causeway_client::{CancellationToken, NodePrivate, TaskTracker};
use causeway_proto::transfer::code::CODE_LEN_MAX;
use causeway_proto::transfer::{Code, Relay};
use futures::future::{Either, select};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, interval, sleep, timeout};

use super::destination::{Destination, Received};
use super::link::{Broken, Link};
use super::meter::{Counted, Meter};
use super::quic::{End, Patience, no_sender};
use super::{protocol, tcp};
use crate::args::{EndArgs, ReceiveArgs};
use crate::commands::tunnel::invitation::resumable;
use crate::commands::{interrupted, note, stdio, target};
use crate::connection::Settings;
use crate::failure::Failure;
use crate::output::Output;

/// At first, an absent sender means a wrong or used code.
const ABSENT_AT_FIRST: Duration = Duration::from_secs(4);
/// Later it may mean a restart of the relay, or an outage at the other end.
const RESUMING: Patience = Patience { silent: Duration::from_secs(600), absent: Duration::from_secs(600) };
/// When everything is stored, and only the sender may not know.
const CONFIRMING: Patience = Patience { silent: Duration::from_secs(15), absent: ABSENT_AT_FIRST };

/// The time limit of one attempt over TCP, and the delay before the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);
/// How long QUIC waits for the first attempt over TCP, which may show that the sender has no QUIC.
const QUIC_DELAY: Duration = Duration::from_secs(1);
/// How long a TCP connection waits for QUIC, which can find a direct path.
const QUIC_GRACE: Duration = Duration::from_secs(3);

/// Receives files.
///
/// # Errors
/// [`Failure::Usage`] for a wrong code and a file that is there already, [`Failure::NotFound`] if nobody sends with this code,
/// [`Failure::Unreachable`] if relay or sender do not answer.
pub(crate) async fn receive(args: ReceiveArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let typed = args.code.map_or_else(read_code, Ok)?;
    // `send` quotes the code for a Unix shell. The prompt and cmd.exe pass those quotes on.
    let code = Code::parse(typed.trim().trim_matches('\'')).map_err(|error| Failure::Usage(error.to_string()))?;
    let destination = Destination::new(args.to, args.overwrite)?.with_code_tag(code.tag());
    let relays = if args.relay.is_empty() { code.relays() } else { &args.relay };
    let peer = tcp::peer(&code.proof(), resumable()?)?;
    let sender = tcp::address(relays)?.with_digest(peer.digest());
    let quic = Quic { code: &code, relays, args: &args.end, settings, end: None };
    let mut finder = Finder { peer, sender, quic, tries_quic: true };

    // The data may be what goes to standard output.
    let mut stderr = io::stderr();
    let mut aside = Output::new(output.format(), &mut stderr);
    let received =
        if destination.is_pipe() { finder.run(destination, &mut aside).await } else { finder.run(destination, output).await };
    if let Some(end) = finder.quic.end {
        end.close().await;
    }
    received
}

fn read_code() -> Result<String, Failure> {
    if io::stdin().is_terminal() {
        note("enter the transfer code:");
    }
    stdio::read_line(CODE_LEN_MAX).map_err(|error| Failure::Usage(format!("standard input: {error}")))
}

/// Finds the sender, again and again.
struct Finder<'a> {
    peer: Peer,
    sender: Address,
    quic: Quic<'a>,
    /// Until the sender says that it has no QUIC, or only TCP gets through.
    tries_quic: bool,
}

struct Quic<'a> {
    code: &'a Code,
    relays: &'a [Relay],
    args: &'a EndArgs,
    settings: &'a Settings,
    /// Opened on first use.
    end: Option<End>,
}

impl Quic<'_> {
    async fn connect(&mut self, patience: Patience) -> Result<Connection, Failure> {
        let end = match self.end.take() {
            Some(end) => end,
            None => End::open(self.relays, NodePrivate::generate(), self.args, self.settings).await?,
        };
        self.end.insert(end).call(self.code, patience).await
    }

    /// Looks for a direct path, and keeps the DERP connection alive. Never returns.
    async fn maintain<T>(&mut self, connection: Option<&Connection>, counted: &Counted) -> T {
        let Some(End { peer, derp, .. }) = &mut self.end else { return pending().await };
        let direct = async {
            if let Some(connection) = connection.filter(|_| !self.args.relay_only)
                && let Ok(stream) = connection.open_bi().await
            {
                peer.go_direct(connection, stream, |address| counted.go(address)).await;
            }
        };
        tokio::join!(direct, async { while derp.recv().await.is_some() {} });
        pending().await
    }
}

impl Finder<'_> {
    async fn run(&mut self, destination: Destination, output: &mut Output<'_>) -> Result<(), Failure> {
        let (interrupted, tasks, mut meter) = (interrupted()?, TaskTracker::new(), Meter::new(output));
        let destination = Arc::new(Mutex::new(destination));
        let (mut patience, mut stored) = (Patience { silent: self.quic.settings.timeout, absent: ABSENT_AT_FIRST }, None);
        let received = loop {
            let broken = match interrupted.run_until_cancelled(self.connect(patience)).await {
                Some(Ok(link)) => match self.transfer(link, &destination, &mut meter, &tasks, &interrupted).await {
                    Ok(received) => break received,
                    Err(broken) => broken,
                },
                Some(Err(failure)) => Broken::Here(failure),
                None => Broken::Here(stopped()),
            };
            // After an interrupt, the thread that writes may still hold the lock.
            stored = destination.try_lock().map_or(stored, |destination| destination.received());
            match (broken, &stored) {
                (Broken::Lost(_), Some(_)) => patience = CONFIRMING,
                (_, Some(received)) => break received.clone(),
                (_, None) if interrupted.is_cancelled() => return Err(stopped()),
                (Broken::Lost(why), None) => {
                    meter.interrupted(&why, "resuming as soon as the sender is reachable")?;
                    patience = RESUMING;
                }
                (Broken::ByPeer(why), None) => return Err(Failure::Failed(anyhow::anyhow!(why))),
                (Broken::Here(failure), None) => return Err(failure),
            }
        };
        Ok(meter.done(&received.name, "received", received.hash)?)
    }

    async fn transfer(
        &mut self,
        link: Link,
        destination: &Arc<Mutex<Destination>>,
        meter: &mut Meter<'_, '_>,
        tasks: &TaskTracker,
        interrupted: &CancellationToken,
    ) -> Result<Received, Broken> {
        let (destination, counted) = (Arc::clone(destination), meter.counted());
        counted.connected(link.transport());
        let connection = if let Link::Quic(connection, ..) = &link { Some(connection.clone()) } else { None };
        let shared = Arc::clone(&counted);
        let take =
            move |wire: &mut _| protocol::take(&mut destination.lock().unwrap_or_else(PoisonError::into_inner), wire, &shared);
        let stop = async {
            interrupted.cancelled().await;
            "`causeway receive` was stopped"
        };
        let (mut taken, mut look) = (pin!(link.run(tasks, stop, take)), interval(meter.pace()));
        let mut maintained = pin!(self.quic.maintain(connection.as_ref(), &counted));
        loop {
            tokio::select! {
                taken = &mut taken => return taken,
                never = &mut maintained => return never,
                _ = look.tick() => meter.show().map_err(|error| Broken::Here(error.into()))?,
            }
        }
    }

    /// Tries TCP and QUIC side by side, and prefers QUIC if the sender has both.
    async fn connect(&mut self, patience: Patience) -> Result<Link, Failure> {
        loop {
            let link = match self.race(patience).await? {
                Either::Left(mut stream) => {
                    self.tries_quic = false;
                    let chosen = async { stream.write_u8(tcp::CHOSEN).await.and(stream.flush().await) };
                    chosen.await.ok().map(|()| Link::tcp(stream))
                }
                Either::Right(connection) => {
                    connection.accept_bi().await.ok().map(|(send, receive)| Link::Quic(connection, send, receive))
                }
            };
            match link {
                Some(link) => return Ok(link),
                None => sleep(PAUSE).await,
            }
        }
    }

    async fn race(&mut self, patience: Patience) -> Result<Either<Stream, Connection>, Failure> {
        let tried_tcp = CancellationToken::new();
        let over_tcp = pin!(connect_tcp(&self.peer, &self.sender, patience, &tried_tcp));
        if !self.tries_quic {
            return over_tcp.await.map(Either::Left);
        }
        let over_quic = async {
            drop(timeout(QUIC_DELAY, tried_tcp.cancelled()).await);
            self.quic.connect(patience).await
        };
        let (tcp, udp) = match select(over_tcp, pin!(over_quic)).await {
            Either::Left((Ok(stream), over_quic)) if stream.service() == Some(tcp::PROTOCOL_OR_QUIC) => {
                let connection = timeout(QUIC_GRACE, over_quic).await.ok().and_then(Result::ok);
                return Ok(connection.map_or(Either::Left(stream), Either::Right));
            }
            Either::Left((Ok(stream), _)) => return Ok(Either::Left(stream)),
            Either::Right((Ok(connection), _)) => return Ok(Either::Right(connection)),
            Either::Left((tcp, over_quic)) => (tcp, over_quic.await),
            Either::Right((udp, over_tcp)) => (over_tcp.await, udp),
        };
        match (tcp, udp) {
            (Ok(stream), _) => Ok(Either::Left(stream)),
            (_, Ok(connection)) => Ok(Either::Right(connection)),
            // The relay answered over TCP, so it is not what is missing.
            (Err(absent @ Failure::NotFound(_)), Err(Failure::Unreachable(_))) if self.quic.end.is_none() => Err(absent),
            (Err(Failure::NotFound(absent)), Err(udp)) if self.quic.end.is_none() => {
                Err(Failure::NotFound(format!("{absent}; a sender of an older release needs QUIC: {udp}")))
            }
            (Err(tcp), Err(Failure::Unreachable(udp))) if self.quic.end.is_none() => {
                Err(Failure::Unreachable(format!("{udp}; over TCP: {tcp}")))
            }
            (Err(_), Err(udp)) => Err(udp),
        }
    }
}

fn stopped() -> Failure {
    Failure::Failed(anyhow::anyhow!("stopped; the partial file is kept: run the same command to resume"))
}

/// Retries until `patience` runs out. Cancels `tried` after the first attempt.
async fn connect_tcp(peer: &Peer, sender: &Address, patience: Patience, tried: &CancellationToken) -> Result<Stream, Failure> {
    let began = Instant::now();
    loop {
        let limit = ATTEMPT_TIMEOUT.min(patience.silent);
        let attempt = peer.connect_offering(sender, &[tcp::PROTOCOL_OR_QUIC, tcp::PROTOCOL], limit).await;
        tried.cancel();
        let (failure, limit) = match attempt {
            Ok(stream) => return Ok(stream),
            Err(ConnectError::Closed { .. }) => (no_sender(), patience.absent),
            Err(error @ ConnectError::Timeout(_)) => (target::failed(&error), patience.silent),
            Err(error) => (target::failed(&error), patience.absent),
        };
        if began.elapsed() >= limit {
            return Err(failure);
        }
        sleep(PAUSE).await;
    }
}
