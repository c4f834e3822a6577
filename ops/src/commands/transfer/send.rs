//! `causeway send`.

use std::borrow::Cow;
use std::future::pending;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use causeway_client::quicpipe::Peer;
use causeway_client::quicpipe::quinn::Connection;
use causeway_client::tx3::{self, Options};
use causeway_client::{CancellationToken, ClientEvent, Event, TaskTracker};
use causeway_proto::transfer::code::RELAY_PORT_DEFAULT;
use causeway_proto::transfer::{Code, Relay};
use causeway_proto::tunnel::ticket::Ticket;
use causeway_rpc::wire::v1::GetNodeStatusRequest;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{interval, sleep, timeout};
use zeroize::Zeroizing;

use super::link::{Broken, Link};
use super::meter::{Counted, Meter};
use super::quic::{self, End};
use super::source::Source;
use super::{Hash, protocol, tcp};
use crate::args::{EndArgs, SendArgs};
use crate::commands::interrupted;
use crate::commands::target::{self, Target};
use crate::commands::tunnel::invitation;
use crate::connection::Settings;
use crate::failure::Failure;
use crate::output::Output;

/// QUIC handshakes at a time.
const HANDSHAKES_MAX: usize = 8;

/// How much longer than the other one the slower of QUIC and TCP may take to register.
const SLOWER_MAX: Duration = Duration::from_secs(2);

/// How long a receiver may take to decide between its TCP connection and QUIC.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(20);

/// Traffic makes a DERP connection fail soon after its network has changed.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The name of a node's relay among its listeners.
const LISTENER: &str = "quicpipe";

/// Sends a file, a directory or standard input to the first receiver that gets all of it.
///
/// # Errors
/// [`Failure::Unreachable`] if the relay does not answer; what the file or the settings lack.
pub(crate) async fn send(args: SendArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let more = args.more;
    let name = if more.is_empty() {
        args.file.display().to_string()
    } else {
        format!("{} and {} more", args.file.display(), more.len())
    };
    let source = Source::open(&[vec![args.file], more].concat())?;
    let (relays, invitation) = route(args.relay, settings).await?;
    let code = Code::new(relays).ok_or_else(|| Failure::Usage("--relay: expected at least one relay".to_owned()))?;
    let interrupted = interrupted()?;
    let registered = interrupted.run_until_cancelled(register(&code, invitation, &args.end, settings)).await;
    let (mut end, target) = registered.ok_or_else(stopped)??;

    let mut meter = Meter::new(output);
    let text = code.expose_text();
    // Over TCP the receiver verifies only the sender, but QUIC needs the relay's CA.
    let trust = args.end.tls_ca.as_ref().or(settings.tls_ca.as_ref()).filter(|_| target.is_none());
    let trust = trust.into_iter().flat_map(|file| ["--tls-ca".to_owned(), file.display().to_string()]);
    let words = ["causeway", "receive", &text].map(str::to_owned).into_iter().chain(trust);
    let quoted = words.map(|word| shlex::try_quote(&word).map_or_else(|_| word.clone(), Cow::into_owned));
    meter.ready(&text, &source.offer(), &quoted.collect::<Vec<_>>().join(" "))?;

    let (tasks, counted) = (TaskTracker::new(), meter.counted());
    let sender = Sender { source: Arc::new(Mutex::new(source)), counted, tasks, relay_only: args.end.relay_only };
    let sent = sender.serve(end.as_mut(), target, &mut meter, &interrupted).await;
    if let Some(end) = end {
        end.close().await;
    }
    Ok(meter.done(&name, "sent", sent?)?)
}

fn stopped() -> Failure {
    Failure::Failed(anyhow::anyhow!("stopped; the file was not delivered"))
}

/// Registers for QUIC and for TCP. One of them is enough; an invitation is valid only for TCP.
async fn register(
    code: &Code,
    invitation: Option<Ticket>,
    args: &EndArgs,
    settings: &Settings,
) -> Result<(Option<End>, Option<Target>), Failure> {
    let over_tcp = async |peer, protocol: &str, relay: &tx3::Address| {
        Target::register(peer, vec![protocol.to_owned()], relay).await.map_err(|error| target::failed(&error))
    };
    if let Some(invitation) = &invitation {
        let peer = tcp::peer(&code.proof(), invitation::invited(invitation)?)?;
        return Ok((None, Some(over_tcp(peer, tcp::PROTOCOL, invitation.address()).await?)));
    }
    let credential = quic::token(args, settings)?.map(|token| Zeroizing::new(token.into_bytes()));
    let options = Options { credential, trust: Some(quic::trust(args, settings)?), ..invitation::resumable()? };
    let (peer, relay) = (tcp::peer(&code.proof(), options)?, tcp::address(code.relays())?);
    let over_quic = End::open(code.relays(), code.called(), args, settings);
    match both(over_quic, over_tcp(peer.clone(), tcp::PROTOCOL_OR_QUIC, &relay)).await {
        (Err(Failure::Unreachable(udp)), Err(tcp)) => Err(Failure::Unreachable(format!("{udp}; over TCP: {tcp}"))),
        (Err(udp), Err(_)) => Err(udp),
        (Ok(end), target) => {
            end.peer.serve(quic::proven(code)?.1);
            Ok((Some(end), target.ok()))
        }
        // Registered again, so that receivers do not wait for QUIC.
        (Err(_), Ok(_)) => Ok((None, Some(over_tcp(peer, tcp::PROTOCOL, &relay).await?))),
    }
}

/// Runs both attempts. Once one has succeeded, the other gets [`SLOWER_MAX`].
async fn both<A, B>(
    a: impl Future<Output = Result<A, Failure>>,
    b: impl Future<Output = Result<B, Failure>>,
) -> (Result<A, Failure>, Result<B, Failure>) {
    async fn finish<T>(attempt: impl Future<Output = Result<T, Failure>>, is_optional: bool) -> Result<T, Failure> {
        let limit = if is_optional { SLOWER_MAX } else { Duration::MAX };
        timeout(limit, attempt).await.unwrap_or_else(|_| Err(Failure::Unreachable("timed out".to_owned())))
    }
    match select(pin!(a), pin!(b)).await {
        Either::Left((a, b)) => {
            let b = finish(b, a.is_ok()).await;
            (a, b)
        }
        Either::Right((b, a)) => (finish(a, b.is_ok()).await, b),
    }
}

/// A receiver that has proven that it has the code.
enum Receiver {
    Quic(Connection),
    Tcp(tx3::Stream),
}

struct Sender {
    /// One connection uses it at a time.
    source: Arc<Mutex<Source>>,
    counted: Arc<Counted>,
    tasks: TaskTracker,
    relay_only: bool,
}

impl Sender {
    async fn serve(
        &self,
        end: Option<&mut End>,
        target: Option<Target>,
        meter: &mut Meter<'_, '_>,
        interrupted: &CancellationToken,
    ) -> Result<Hash, Failure> {
        let (arrivals, mut receivers) = mpsc::channel(HANDSHAKES_MAX);
        let (peer, derp) = end.map(|end| (&end.peer, &mut end.derp)).unzip();
        let mut over_quic = pin!(accept_quic(peer.zip(derp), &arrivals));
        let mut over_tcp = pin!(accept_tcp(target, arrivals.clone(), &self.tasks));
        let (mut transfers, mut newest, mut look) = (FuturesUnordered::new(), 0_u64, interval(meter.pace()));
        // Ends the newest transfer: its receiver may have died and come again.
        let mut stop: Option<oneshot::Sender<&'static str>> = None;
        loop {
            if interrupted.is_cancelled() && transfers.is_empty() {
                return Err(stopped());
            }
            tokio::select! {
                () = interrupted.cancelled(), if stop.is_some() => end_transfer(stop.take(), "`causeway send` was stopped"),
                () = interrupted.cancelled(), if transfers.is_empty() => {}
                failure = &mut over_quic => return Err(failure),
                failure = &mut over_tcp => return Err(failure),
                Some(receiver) = receivers.recv() => {
                    let (stops, stopped) = oneshot::channel();
                    end_transfer(stop.replace(stops), "another receiver took over the transfer");
                    newest += 1;
                    let (id, transfer) = (newest, self.transfer(receiver, peer, stopped));
                    transfers.push(async move { (id, transfer.await) });
                }
                Some((id, ended)) = transfers.next() => match ended {
                    Ok(hash) => return Ok(hash),
                    Err(_) if id != newest || interrupted.is_cancelled() => {}
                    Err(Broken::Lost(why) | Broken::ByPeer(why)) => meter.interrupted(&why, "waiting for `causeway receive` to reconnect")?,
                    Err(Broken::Here(failure)) => return Err(failure),
                },
                _ = look.tick() => meter.show()?,
            }
        }
    }

    async fn transfer(
        &self,
        receiver: Receiver,
        peer: Option<&Peer>,
        stop: oneshot::Receiver<&'static str>,
    ) -> Result<Hash, Broken> {
        let (link, connection) = match receiver {
            Receiver::Tcp(stream) => (Link::tcp(stream), None),
            Receiver::Quic(connection) => {
                let (send, receive) = connection.open_bi().await?;
                (Link::Quic(connection.clone(), send, receive), Some(connection))
            }
        };
        self.counted.connected(link.transport());
        let direct = async {
            if let Some((peer, connection)) = peer.zip(connection.as_ref()).filter(|_| !self.relay_only)
                && let Ok(stream) = connection.accept_bi().await
            {
                peer.go_direct(connection, stream, |address| self.counted.go(address)).await;
            }
            pending().await
        };
        let (source, counted) = (Arc::clone(&self.source), Arc::clone(&self.counted));
        let give = move |wire: &mut _| protocol::give(&mut source.lock().unwrap_or_else(PoisonError::into_inner), wire, &counted);
        tokio::select! {
            given = link.run(&self.tasks, async { stop.await.unwrap_or_default() }, give) => given,
            never = direct => never,
        }
    }
}

fn end_transfer(stop: Option<oneshot::Sender<&'static str>>, why: &'static str) {
    if let Some(stop) = stop {
        // It may have ended by itself.
        stop.send(why).ok();
    }
}

/// Passes on the receivers that call over DERP and QUIC. Returns only on failure.
async fn accept_quic(end: Option<(&Peer, &mut causeway_client::Client)>, arrivals: &mpsc::Sender<Receiver>) -> Failure {
    let Some((peer, derp)) = end else { return pending().await };
    let (handle, mut handshakes) = (derp.handle().clone(), FuturesUnordered::new());
    let mut pings = pin!(async {
        loop {
            sleep(PING_INTERVAL).await;
            drop(handle.ping().await);
        }
    });
    loop {
        tokio::select! {
            event = derp.recv() => match event {
                Some(ClientEvent::Received { event: Event::Packet { payload, .. }, .. }) => drop(peer.take_first_of_derp(&payload)),
                Some(_) => {}
                None => return Failure::Unreachable("the connection to the relay was closed".to_owned()),
            },
            // Those beyond the limit are refused.
            Some(caller) = peer.accept() => if handshakes.len() < HANDSHAKES_MAX {
                handshakes.push(caller.into_future());
            },
            Some(connected) = handshakes.next() => if let Ok(connection) = connected {
                drop(arrivals.try_send(Receiver::Quic(connection)));
            },
            () = &mut pings => {}
        }
    }
}

/// Passes on the receivers that choose TCP. Returns only on failure.
async fn accept_tcp(target: Option<Target>, arrivals: mpsc::Sender<Receiver>, tasks: &TaskTracker) -> Failure {
    let Some(mut target) = target else { return pending().await };
    let await_choice = move |mut stream: tx3::Stream, _| {
        let arrivals = arrivals.clone();
        async move {
            if matches!(timeout(CHOICE_TIMEOUT, stream.read_u8()).await, Ok(Ok(tcp::CHOSEN))) {
                drop(arrivals.send(Receiver::Tcp(stream)).await);
            }
        }
    };
    let cancel = CancellationToken::new();
    let _ends_handshakes = cancel.clone().drop_guard();
    target.serve((tasks, &cancel), await_choice).await
}

/// The relays of the flag, else of the settings, else of the stored invitation, else that of the connected node.
async fn route(typed: Vec<Relay>, settings: &Settings) -> Result<(Vec<Relay>, Option<Ticket>), Failure> {
    if !typed.is_empty() {
        return Ok((typed, None));
    }
    if let Some(text) = &settings.relay {
        let relays = text.split(',').map(|relay| relay.trim().parse()).collect::<Result<_, _>>();
        let invalid = |error| Failure::Usage(format!("invalid CAUSEWAY_RELAY, or `relay` in the configuration file: {error}"));
        return Ok((relays.map_err(invalid)?, None));
    }
    if let Some(invitation) = invitation::stored(settings)? {
        let relay =
            |place: &tx3::Place| Relay { host: place.host().to_owned(), port: RELAY_PORT_DEFAULT, derp_port: place.port() };
        return Ok((invitation.address().places().iter().map(relay).collect(), Some(invitation)));
    }
    relay_of_node(settings).await.map(|relay| (vec![relay], None)).map_err(|failure| match failure {
        Failure::Unreachable(why) | Failure::NotFound(why) | Failure::Usage(why) => Failure::Usage(format!(
            "run `causeway login` with an invitation, or specify a relay that both peers can reach: --relay HOST ({why})"
        )),
        other => other,
    })
}

async fn relay_of_node(settings: &Settings) -> Result<Relay, Failure> {
    let status = settings.open().await?.get_node_status(GetNodeStatusRequest {}).await?.into_inner();
    let listener = status.listeners.unwrap_or_default().by_name.remove(LISTENER).unwrap_or_default();
    let relay = listener.parse::<Relay>();
    let relay = relay.map_err(|_| Failure::NotFound("the node has no quicpipe relay: quicpipe.listen is not set".to_owned()))?;
    let listed = status.node.and_then(|node| node.relay).unwrap_or_default();
    let is_everywhere = relay.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let host = if is_everywhere { listed.host_name } else { relay.host };
    let derp_port = u16::try_from(listed.derp_port).unwrap_or_default();
    Ok(Relay { host, port: relay.port, derp_port })
}
