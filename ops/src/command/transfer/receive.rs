//! `causeway receive`.

use std::future::pending;
use std::io::{self, BufRead, IsTerminal, Read};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use causeway_client::quicpipe::quinn::{ClientConfig, Connection, ConnectionError, ReadError};
use causeway_client::{ClientEvent, Event, NodePrivate, PeerGoneReason, TaskTracker};
use causeway_proto::key::NodePublic;
use causeway_proto::packet::{DISCO_LEN_MIN, DISCO_MAGIC};
use causeway_proto::quicpipe::packet::pack_first;
use causeway_proto::text::with_causes;
use causeway_proto::transfer::code::CODE_LEN_MAX;
use causeway_proto::transfer::offer::OFFER_LEN_MAX;
use causeway_proto::transfer::{Code, Offer};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep, sleep_until, timeout};

use super::end::{End, NAME, proven};
use super::meter::{Counted, Meter};
use super::partial::{Partial, Place};
use super::send::gone;
use super::{CHUNK_LEN, CHUNKS_MAX, GIVEN_UP, HASH_LEN, Hash};
use crate::cli::ReceiveArgs;
use crate::command::{interrupted, note};
use crate::connect::Settings;
use crate::failure::Failure;
use crate::output::Output;

/// How long the other end may be away once it was there: relays restart, and networks change.
const AWAY_MAX: Duration = Duration::from_secs(300);
/// The same while the relay says that nobody is there.
const UNKNOWN_MAX: Duration = Duration::from_secs(4);
const GONE_MAX: Duration = Duration::from_secs(60);
/// How often the relay is asked for that.
const KNOCK_PACE: Duration = Duration::from_secs(1);
/// Between two calls, one of which failed at once.
const PAUSE: Duration = Duration::from_secs(1);
/// How long the last word may take to arrive.
const FAREWELL_TIME: Duration = Duration::from_secs(5);

/// Gets a file.
///
/// # Errors
/// [`Failure::Usage`] for a wrong code and a file that is there already, [`Failure::NotFound`] if nobody sends with this code,
/// [`Failure::Unreachable`] if relay or sender do not answer.
pub async fn receive(args: ReceiveArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let typed = match args.code {
        Some(code) => code,
        None => read_code().map_err(|error| Failure::Usage(format!("standard input: {error}")))?,
    };
    let code = Code::parse(&typed).map_err(|error| Failure::Usage(error.to_string()))?;
    let place = Place { to: args.to, overwrite: args.overwrite };
    if let Some(path) = place.to.as_ref().filter(|path| !path.is_dir()) {
        if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            return Err(Failure::NotFound(format!("--to {}: no such directory", path.display())));
        }
        place.check(path)?;
    }
    let (client, _) = proven(&code)?;
    let relays = if args.relay.is_empty() { code.relays() } else { &args.relay };
    let interrupted = interrupted()?;
    let mut meter = Meter::new(output);
    let stopped = || {
        let again = "the partial file is kept: run the same command to resume while `causeway send` is still running";
        Failure::Failed(anyhow::anyhow!("stopped; {again}"))
    };
    let end = interrupted.run_until_cancelled(End::open(relays, NodePrivate::generate(), &args.end, settings)).await;
    let mut end = end.ok_or_else(stopped)??;
    let fetch = Fetch { code: &code, client, place: &place, timeout: settings.timeout, relay_only: args.end.relay_only };
    let received = interrupted.run_until_cancelled(fetch.run(&mut end, &mut meter)).await;
    end.close().await;
    let (path, hash) = received.ok_or_else(stopped)??;
    Ok(meter.done(&path, "received", hash)?)
}

/// A line, as it is pasted.
fn read_code() -> io::Result<String> {
    let (mut stdin, mut line) = (io::stdin().lock(), String::new());
    if stdin.is_terminal() {
        note("enter the transfer code:");
    }
    stdin.by_ref().take(CODE_LEN_MAX as u64).read_line(&mut line)?;
    Ok(line)
}

/// What is fetched, and where it goes.
struct Fetch<'a> {
    code: &'a Code,
    client: ClientConfig,
    place: &'a Place,
    timeout: Duration,
    relay_only: bool,
}

impl Fetch<'_> {
    /// Returns the path of the file, and its hash.
    async fn run(&self, end: &mut End, meter: &mut Meter<'_, '_>) -> Result<(String, Hash), Failure> {
        let (mut patience, mut unknown_max) = (self.timeout, UNKNOWN_MAX);
        loop {
            let connection = self.call(end, patience, unknown_max).await?;
            (patience, unknown_max) = (AWAY_MAX, GONE_MAX);
            let mut taken = pin!(take(self.place, self.code, &connection, meter.counted(), &end.tasks));
            let counted = meter.counted();
            let mut direct = pin!(async {
                if !self.relay_only
                    && let Ok(stream) = connection.open_bi().await
                {
                    end.peer.go_direct(&connection, stream, |address| counted.go(address)).await;
                }
                pending::<()>().await
            });
            let mut look = interval(meter.pace());
            let taken = loop {
                tokio::select! {
                    taken = &mut taken => break taken,
                    () = &mut direct => {}
                    // Somebody has to read them.
                    _ = end.derp.recv() => {}
                    _ = look.tick() => meter.show()?,
                }
            };
            match (taken, connection.close_reason()) {
                (Ok(taken), _) => return Ok(taken),
                (Err(_), Some(why @ ConnectionError::ApplicationClosed(_))) => {
                    return Err(Failure::Failed(anyhow::anyhow!("{}", gone(&why))));
                }
                (Err(_), Some(why)) => meter.interrupted(&gone(&why), "resuming as soon as the sender is reachable")?,
                (Err(failure), None) => {
                    let why = match &failure {
                        Failure::Usage(_) => "a file with that name already exists".to_owned(),
                        other => other.to_string(),
                    };
                    connection.close(GIVEN_UP.into(), why.as_bytes());
                    return Err(failure);
                }
            }
        }
    }

    /// A connection with the end that has the file.
    async fn call(&self, end: &mut End, patience: Duration, unknown_max: Duration) -> Result<Connection, Failure> {
        let (to, deadline) = (self.code.called().public(), Instant::now() + patience);
        let (peer, derp) = (&end.peer, end.derp.handle().clone());
        let (mut unknown_since, mut knock) = (None, interval(KNOCK_PACE));
        loop {
            let carry = async |datagram: bytes::Bytes| {
                // What is lost is repeated.
                drop(derp.send(&to, &pack_first(&datagram)).await);
            };
            let mut calling = pin!(peer.connect(self.client.clone(), NAME, carry));
            let failed = loop {
                tokio::select! {
                    called = &mut calling => match called {
                        Ok(connection) => return Ok(connection),
                        Err(error) => break error,
                    },
                    _ = knock.tick() => drop(derp.send(&to, &knock_packet()).await),
                    event = end.derp.recv() => {
                        if is_unknown(event.as_ref(), &to) && unknown_since.get_or_insert_with(Instant::now).elapsed() > unknown_max {
                            return Err(Failure::NotFound(
                                "no sender found for this code: `causeway send` must keep running until the file has arrived".to_owned(),
                            ));
                        }
                    }
                    () = sleep_until(deadline) => {
                        return Err(Failure::Unreachable(
                            "the sender does not respond: check that `causeway send` is still running and can reach the relay".to_owned(),
                        ));
                    }
                }
            };
            tracing::debug!(error = with_causes(&failed), "no connection yet");
            sleep(PAUSE).await;
        }
    }
}

/// Nodes tell for packets of this kind alone that nobody is there. Whoever is there passes over it.
fn knock_packet() -> [u8; DISCO_LEN_MIN] {
    let mut packet = [0; DISCO_LEN_MIN];
    packet[..DISCO_MAGIC.len()].copy_from_slice(&DISCO_MAGIC);
    packet
}

fn is_unknown(event: Option<&ClientEvent>, to: &NodePublic) -> bool {
    let Some(ClientEvent::Received { event: Event::PeerGone { peer, reason }, .. }) = event else { return false };
    peer == to && *reason == PeerGoneReason::NotHere
}

/// Takes a file, from where it was left.
async fn take(
    place: &Place,
    code: &Code,
    connection: &Connection,
    counted: Arc<Counted>,
    tasks: &TaskTracker,
) -> Result<(String, Hash), Failure> {
    let broken = |error: anyhow::Error| Failure::Failed(error.context("protocol error from the sender"));
    let (mut send, mut receive) = connection.accept_bi().await.map_err(|error| broken(error.into()))?;
    let offer = async {
        let mut len = [0; 2];
        receive.read_exact(&mut len).await?;
        let len = usize::from(u16::from_be_bytes(len));
        ensure!(len <= OFFER_LEN_MAX, "the file offer is too large");
        let mut offer = vec![0; len];
        receive.read_exact(&mut offer).await?;
        Offer::from_json(&offer).context("invalid file offer")
    };
    let offer = offer.await.map_err(broken)?;
    let partial = Arc::new(place.open(&offer, &code.tag())?);
    let from = partial.kept;
    send.write_all(&from.to_be_bytes()).await.map_err(|error| broken(error.into()))?;
    counted.begin(from, offer.bytes);

    let (chunks, ready) = mpsc::channel(CHUNKS_MAX);
    let writer = Arc::clone(&partial);
    let writer = tasks.spawn_blocking(move || writer.write(ready));
    let read = async move {
        let mut missing = offer.bytes - from;
        while missing > 0 {
            let mut chunk = vec![0; CHUNK_LEN.min(usize::try_from(missing).unwrap_or(CHUNK_LEN))];
            let len = receive.read(&mut chunk).await?.context("the stream ended before the end of the file")?;
            chunk.truncate(len);
            missing -= len as u64;
            // The writer says why it has ended.
            if chunks.send(chunk).await.is_err() {
                break;
            }
            counted.add(len);
        }
        let mut hash = [0; HASH_LEN];
        if missing == 0 {
            receive.read_exact(&mut hash).await?;
        }
        Ok::<_, anyhow::Error>(hash)
    };
    let read = read.await;
    let written = writer.await.map_err(|error| Failure::Failed(error.into()))?;
    let unfinished = partial.unfinished().display().to_string();
    let hash = written.map_err(|error| Failure::Failed(anyhow::anyhow!("{unfinished}: {error}")))?;
    let theirs = match read {
        Ok(hash) => hash,
        Err(error) => {
            if matches!(error.downcast_ref(), Some(ReadError::Reset(_))) {
                // It says why.
                connection.closed().await;
            }
            return Err(broken(error));
        }
    };
    let partial: Partial = Arc::into_inner(partial).context("the file writer is still running")?;
    if hash != theirs {
        partial.discard();
        let why = "checksum mismatch: the file may have changed during the transfer; the received copy was deleted, so try again";
        return Err(Failure::Failed(anyhow::anyhow!(why)));
    }
    let path = partial.complete(place)?;
    let told = async {
        send.write_all(&[1]).await?;
        send.finish()?;
        send.stopped().await?;
        Ok::<_, anyhow::Error>(())
    };
    // The file is here: whether the other end knows matters no more.
    drop(timeout(FAREWELL_TIME, told).await);
    Ok((path.display().to_string(), hash))
}
