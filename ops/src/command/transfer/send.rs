//! `causeway send`.

use std::borrow::Cow;
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use causeway_client::quicpipe::Peer;
use causeway_client::quicpipe::quinn::{Connection, ConnectionError, RecvStream, SendStream, ServerConfig};
use causeway_client::{CancellationToken, ClientEvent, Event, TaskTracker};
use causeway_proto::text::with_causes;
use causeway_proto::transfer::{Code, Relay};
use causeway_rpc::v1::GetNodeStatusRequest;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{interval, sleep};

use super::end::{End, proven};
use super::meter::{Counted, Meter};
use super::source::{Part, Source};
use super::{CHUNKS_MAX, GIVEN_UP, Hash};
use crate::cli::SendArgs;
use crate::command::interrupted;
use crate::connect::Settings;
use crate::failure::Failure;
use crate::output::Output;

/// Callers at a time that have not proven yet that they have the code.
const CALLERS_MAX: usize = 8;

/// What is on its way has arrived and is acknowledged after this and two round trips.
const DRAIN_TIME: Duration = Duration::from_millis(100);

/// The name of a node's relay among its listeners.
const LISTENER: &str = "quicpipe";

/// Sends a file to the first who gets all of it.
///
/// # Errors
/// [`Failure::Unreachable`] if the relay does not answer; what the file or the settings lack.
pub async fn send(args: SendArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let source = Arc::new(Source::open(&args.file)?);
    let code = Code::new(relays(&args.relay, settings).await?);
    let code = code.ok_or_else(|| Failure::Usage("--relay: expected at least one relay".to_owned()))?;
    let (_, server) = proven(&code)?;
    let interrupted = interrupted()?;
    let end = interrupted.run_until_cancelled(End::open(code.relays(), code.called(), &args.end, settings)).await;
    let mut end = end.ok_or_else(stopped)??;

    let mut meter = Meter::new(output);
    let text = code.expose_text();
    // Where a relay needs that here, it does there.
    let trust = args.end.tls_ca.as_ref().or(settings.tls_ca.as_ref());
    let trust = trust.into_iter().flat_map(|file| ["--tls-ca".to_owned(), file.display().to_string()]);
    let words = ["causeway", "receive", &text].map(str::to_owned).into_iter().chain(trust);
    let quoted = words.map(|word| shlex::try_quote(&word).map_or_else(|_| word.clone(), Cow::into_owned));
    meter.ready(&text, &source.offer(), &quoted.collect::<Vec<_>>().join(" "))?;
    let sent = serve(&mut end, server, &source, args.end.relay_only, &mut meter, &interrupted).await;
    end.close().await;
    Ok(meter.done(&args.file.display().to_string(), "sent", sent?)?)
}

fn stopped() -> Failure {
    Failure::Failed(anyhow::anyhow!("stopped; the file was not delivered"))
}

async fn serve(
    end: &mut End,
    server: ServerConfig,
    source: &Arc<Source>,
    relay_only: bool,
    meter: &mut Meter<'_, '_>,
    interrupted: &CancellationToken,
) -> Result<Hash, Failure> {
    let End { peer, derp, tasks, .. } = end;
    let peer: &Peer = peer;
    peer.serve(server);
    let (mut callers, mut transfers) = (FuturesUnordered::new(), FuturesUnordered::new());
    // The newest transfer, and what ends it: its receiver may have died, and come again.
    let mut current: Option<(usize, oneshot::Sender<&'static str>)> = None;
    let mut look = interval(meter.pace());
    loop {
        if interrupted.is_cancelled() && transfers.is_empty() {
            return Err(stopped());
        }
        tokio::select! {
            () = interrupted.cancelled(), if current.is_some() => end_transfer(current.take(), "`causeway send` was stopped"),
            () = interrupted.cancelled(), if transfers.is_empty() => {}
            event = derp.recv() => match event {
                Some(ClientEvent::Received { event: Event::Packet { payload, .. }, .. }) => {
                    peer.take_first_of_derp(&payload);
                }
                Some(_) => {}
                None => return Err(Failure::Unreachable("the connection to the relay was closed".to_owned())),
            },
            // Whom there is no room for is refused.
            Some(caller) = peer.accept() => if callers.len() < CALLERS_MAX {
                callers.push(caller.into_future());
            },
            Some(caller) = callers.next() => if let Ok(connection) = caller {
                let (stop, stopped) = oneshot::channel();
                let before = current.replace((connection.stable_id(), stop));
                end_transfer(before, "another receiver took over the transfer");
                let (source, counted) = (Arc::clone(source), meter.counted());
                transfers.push(transfer(peer, connection, source, relay_only, counted, tasks, stopped));
            },
            Some((id, ended)) = transfers.next() => {
                let is_current = current.as_ref().is_some_and(|(current, _)| *current == id);
                match ended {
                    Ended::Done(hash) => return Ok(hash),
                    Ended::Lost(why) if is_current => {
                        meter.interrupted(&gone(&why), "waiting for `causeway receive` to reconnect")?;
                    }
                    Ended::Failed(error) if is_current => return Err(Failure::Failed(error)),
                    Ended::Lost(_) | Ended::Failed(_) => {}
                }
            },
            _ = look.tick() => meter.show()?,
        }
    }
}

fn end_transfer(transfer: Option<(usize, oneshot::Sender<&'static str>)>, why: &'static str) {
    if let Some((_, stop)) = transfer {
        // It may have ended by itself.
        stop.send(why).ok();
    }
}

/// How a transfer ended.
enum Ended {
    Done(Hash),
    /// There is no connection any more.
    Lost(ConnectionError),
    /// On this side. The other one has been told.
    Failed(anyhow::Error),
}

async fn transfer(
    peer: &Peer,
    connection: Connection,
    source: Arc<Source>,
    relay_only: bool,
    counted: Arc<Counted>,
    tasks: &TaskTracker,
    stop: oneshot::Receiver<&'static str>,
) -> (usize, Ended) {
    let id = connection.stable_id();
    let (mut send, receive) = match connection.open_bi().await {
        Ok(stream) => stream,
        Err(why) => return (id, Ended::Lost(why)),
    };
    let direct = async {
        if !relay_only && let Ok(stream) = connection.accept_bi().await {
            peer.go_direct(&connection, stream, |address| counted.go(address)).await;
        }
        pending().await
    };
    let given = tokio::select! {
        given = give(source, (&mut send, receive), &counted, tasks) => given,
        Ok(why) = stop => Err(anyhow::anyhow!(why)),
        never = direct => never,
    };
    let error = match (given, connection.close_reason()) {
        (Ok(hash), _) => return (id, Ended::Done(hash)),
        (Err(_), Some(why)) => return (id, Ended::Lost(why)),
        (Err(error), None) => error,
    };
    // As long as too much is on its way, QUIC does not even say that it ends.
    send.reset(GIVEN_UP.into()).ok();
    sleep(connection.rtt() * 2 + DRAIN_TIME).await;
    connection.close(GIVEN_UP.into(), with_causes(error.as_ref()).as_bytes());
    (id, Ended::Failed(error))
}

/// Why the other end is not there any more.
pub(super) fn gone(why: &ConnectionError) -> String {
    match why {
        ConnectionError::ApplicationClosed(closed) if !closed.reason.is_empty() => {
            format!("the peer closed the connection: {}", String::from_utf8_lossy(&closed.reason))
        }
        ConnectionError::ApplicationClosed(_) => "the peer has stopped".to_owned(),
        other => format!("connection lost ({other})"),
    }
}

/// Gives a file to whoever is there, from where he has it.
async fn give(
    source: Arc<Source>,
    (send, mut receive): (&mut SendStream, RecvStream),
    counted: &Counted,
    tasks: &TaskTracker,
) -> anyhow::Result<Hash> {
    source.check()?;
    let offer = source.offer().to_json();
    send.write_all(&u16::try_from(offer.len())?.to_be_bytes()).await?;
    send.write_all(offer.as_bytes()).await?;
    let mut from = [0; 8];
    receive.read_exact(&mut from).await?;
    let from = u64::from_be_bytes(from);
    ensure!(from <= source.bytes(), "the receiver asked for an offset beyond the end of the file");
    counted.begin(from, source.bytes());

    let (parts, mut ready) = mpsc::channel(CHUNKS_MAX);
    tasks.spawn_blocking(move || source.read(from, &parts));
    while let Some(part) = ready.recv().await {
        match part? {
            Part::Bytes(chunk) => {
                let len = chunk.len();
                send.write_chunk(Bytes::from(chunk)).await?;
                counted.add(len);
            }
            Part::Hash(hash) => {
                send.write_all(&hash).await?;
                send.finish()?;
                // It says so when all is there.
                receive.read_exact(&mut [0]).await?;
                return Ok(hash);
            }
        }
    }
    bail!("failed to read the whole file")
}

/// Those named by the flag, else by the settings, else that of the node asked.
async fn relays(typed: &[Relay], settings: &Settings) -> Result<Vec<Relay>, Failure> {
    match &settings.relay {
        _ if !typed.is_empty() => Ok(typed.to_vec()),
        Some(text) => {
            let relays = text.split(',').map(|relay| relay.trim().parse()).collect::<Result<_, _>>();
            relays
                .map_err(|error| Failure::Usage(format!("invalid CAUSEWAY_RELAY, or `relay` in the configuration file: {error}")))
        }
        None => relay_of_node(settings).await.map(|relay| vec![relay]).map_err(|failure| match failure {
            Failure::Unreachable(why) | Failure::NotFound(why) | Failure::Usage(why) => {
                Failure::Usage(format!("specify a relay that both peers can reach: --relay HOST ({why})"))
            }
            other => other,
        }),
    }
}

async fn relay_of_node(settings: &Settings) -> Result<Relay, Failure> {
    let status = settings.connect().await?.get_node_status(GetNodeStatusRequest {}).await?.into_inner();
    let listener = status.listeners.unwrap_or_default().by_name.remove(LISTENER).unwrap_or_default();
    let relay = listener.parse::<Relay>();
    let relay = relay.map_err(|_| Failure::NotFound("the node has no quicpipe relay: quicpipe.listen is not set".to_owned()))?;
    let listed = status.node.and_then(|node| node.relay).unwrap_or_default();
    let is_everywhere = relay.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let host = if is_everywhere { listed.host_name } else { relay.host };
    let derp_port = u16::try_from(listed.derp_port).unwrap_or_default();
    Ok(Relay { host, port: relay.port, derp_port })
}
