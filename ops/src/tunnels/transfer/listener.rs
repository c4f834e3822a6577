//! The sender's registrations at the relays, and the receivers that arrive through them.

use std::future::pending;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use causeway_client::quicpipe::Peer;
use causeway_client::session::{Limits, SIDE_ALPN, Session, retry};
use causeway_client::tx3::{self, Options};
use causeway_client::{CancellationToken, ClientEvent, Event, TaskTracker};
use causeway_proto::transfer::code::RELAY_PORT_DEFAULT;
use causeway_proto::transfer::{Code, Relay};
use causeway_proto::tunnel::ticket::Ticket;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use super::link::Link;
use super::options::EndArgs;
use super::quic::{self, End};
use super::tcp;
use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::tunnels::fleets::{Fleet, Fleets};
use crate::tunnels::invitation::{invited, resumable};
use crate::tunnels::relays::{remembered, transient};
use crate::tunnels::target::{self, Target};

/// Maximum number of concurrent QUIC handshakes.
pub(super) const HANDSHAKES_MAX: usize = 8;

/// Once either QUIC or TCP has registered, how long to keep waiting for the other.
const SLOWER_MAX: Duration = Duration::from_secs(2);

/// How long a receiver may take to decide between its TCP connection and QUIC.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(20);

/// How often to ping the DERP server. The traffic makes a dead connection fail soon after a network change.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The key of the quicpipe relay in a node's map of listeners.
const LISTENER: &str = "quicpipe";

/// A code, and at least one registration for it.
pub(super) struct Listener {
    pub(super) code: Code,
    pub(super) quic: Option<End>,
    pub(super) tcp: Option<Target>,
}

impl Listener {
    /// Registers at the first relays that are configured: by `--relay` or `--fleet`, in the settings, by the default fleet's
    /// invitation, or else the relay of the node that the CLI connects to.
    pub(super) async fn open(
        typed: Vec<Relay>,
        fleet: Option<&str>,
        args: &EndArgs,
        settings: &Settings,
    ) -> Result<Self, Failure> {
        if !typed.is_empty() {
            return Self::at(typed, args, settings).await;
        }
        if let Some(name) = fleet {
            return Self::invited(&Fleets::load(settings)?.named("--fleet", name)?.invitation, args, settings).await;
        }
        if let Some(text) = &settings.relay {
            let relays = text.split(',').map(|relay| relay.trim().parse()).collect::<Result<_, _>>();
            let invalid =
                |error| Failure::Usage(format!("invalid CAUSEWAY_RELAY, or `relay` in the configuration file: {error}"));
            return Self::at(relays.map_err(invalid)?, args, settings).await;
        }
        if let Some(default) = Fleets::load(settings)?.all().first() {
            return Self::invited(&default.invitation, args, settings).await;
        }
        let relay = relay_of_node(settings).await.map_err(|failure| match failure {
            Failure::Unreachable(why) | Failure::NotFound(why) | Failure::Usage(why) => Failure::Usage(format!(
                "run `causeway login` with an invitation, or specify a relay that both peers can reach: --relay HOST ({why})"
            )),
            other => other,
        })?;
        Self::at(vec![relay], args, settings).await
    }

    /// Registers with an invitation, which is valid only for TCP.
    async fn invited(invitation: &Ticket, args: &EndArgs, settings: &Settings) -> Result<Self, Failure> {
        let (relays, limits) = (remembered(invitation, Vec::new(), settings), Limits::at_first(Duration::ZERO));
        let options = invited(invitation, relays.clone())?;
        let relay =
            |place: &tx3::Place| Relay { host: place.host().to_owned(), port: RELAY_PORT_DEFAULT, derp_port: place.port() };
        let code = new_code(invitation.address().places().iter().map(relay).collect())?;
        let peer = tcp::peer(&code.proof(), options)?;
        let target = retry(|| register(&peer, "", invitation.address()), |error| limits.after(error)).await;
        let target = target.map_err(|error| target::failed(&error))?;
        // List the sender's own relay first. The receiver tries the relays in order, and with both ends on the same relay the
        // data crosses only one node.
        let working = relays.working();
        let mut published = relays.to_publish();
        published.sort_by_key(|place| Some(place) != working.as_ref());
        let code = code.with_relays(published.iter().map(relay).collect()).unwrap_or(code);
        if quic::token_file(args, settings).is_some() {
            quic::note_unused("an invitation is valid only for TCP: to use your token, add --relay HOST");
        }
        Ok(Self { code, quic: None, tcp: Some(target) })
    }

    /// Registers for QUIC and for TCP. One of them is enough.
    async fn at(relays: Vec<Relay>, args: &EndArgs, settings: &Settings) -> Result<Self, Failure> {
        let code = new_code(relays)?;
        let (relay, trust) = (tcp::address(code.relays())?, Some(quic::trust(args, settings)?));
        let credential = quic::token(args, settings)?.map(|token| Zeroizing::new(token.into_bytes()));
        let peer = tcp::peer(&code.proof(), Options { credential, trust, ..resumable(transient(relay.places()))? })?;
        let over_tcp = async |suffix| match register(&peer, suffix, &relay).await {
            Ok(target) => Ok(target),
            Err(error) => register_invited(&peer, suffix, relay.places(), settings).await?.ok_or_else(|| target::failed(&error)),
        };
        let (quic, tcp) = match both(End::open(code.relays(), code.called(), args, settings), over_tcp(tcp::OR_QUIC)).await {
            (Err(Failure::Unreachable(udp)), Err(tcp)) => return Err(Failure::Unreachable(format!("{udp}; over TCP: {tcp}"))),
            (Err(udp), Err(_)) => return Err(udp),
            (Ok(end), target) => {
                end.peer.serve(quic::proven(&code)?.1);
                (Some(end), target.ok())
            }
            (Err(udp), Ok(_)) => {
                // Register again without advertising QUIC, so that receivers do not wait for it.
                let target = over_tcp("").await?;
                quic::note_unused(udp);
                (None, Some(target))
            }
        };
        Ok(Self { code, quic, tcp })
    }
}

fn new_code(relays: Vec<Relay>) -> Result<Code, Failure> {
    Code::new(relays).ok_or_else(|| Failure::Usage("--relay: expected at least one relay".to_owned()))
}

async fn register(peer: &tx3::Peer, suffix: &str, relay: &tx3::Address) -> Result<Target, tx3::ConnectError> {
    Target::register(peer.clone(), vec![format!("{}{suffix}", tcp::ALPN), SIDE_ALPN.to_owned()], relay).await
}

/// Tries each of the user's invitations at `places`. An invitation pins its fleet, so no other relay sees its secret.
async fn register_invited(
    peer: &tx3::Peer,
    suffix: &str,
    places: &[tx3::Place],
    settings: &Settings,
) -> Result<Option<Target>, Failure> {
    let mut outcome = Ok(None);
    for Fleet { invitation, .. } in Fleets::load(settings).unwrap_or_default().all() {
        let peer = peer.clone().with_options(invited(invitation, transient(places))?);
        match register(&peer, suffix, invitation.address()).await {
            Ok(target) => return Ok(Some(target)),
            // Only the fleet that issued the invitation can refuse it, so there is no point in trying the others.
            Err(error @ tx3::ConnectError::Refused { .. }) => return Err(target::failed(&error)),
            Err(error) => outcome = Err(target::failed(&error)),
        }
    }
    outcome
}

/// Runs the attempts over QUIC and TCP. Once one has succeeded, the other gets [`SLOWER_MAX`].
async fn both<A, B>(
    a: impl Future<Output = Result<A, Failure>>,
    b: impl Future<Output = Result<B, Failure>>,
) -> (Result<A, Failure>, Result<B, Failure>) {
    async fn finish<T>(attempt: impl Future<Output = Result<T, Failure>>, is_optional: bool) -> Result<T, Failure> {
        let limit = if is_optional { SLOWER_MAX } else { Duration::MAX };
        timeout(limit, attempt).await.unwrap_or_else(|_| Err(quic::too_slow(SLOWER_MAX)))
    }
    match select(pin!(a), pin!(b)).await {
        Either::Left((a, b)) => {
            let b = finish(b, a.is_ok()).await;
            (a, b)
        }
        Either::Right((b, a)) => (finish(a, b.is_ok()).await, b),
    }
}

/// Forwards the receivers that connect over DERP and QUIC to `arrivals`. Returns only on failure.
pub(super) async fn accept_quic(end: Option<(&Peer, &mut causeway_client::Client)>, arrivals: &mpsc::Sender<Link>) -> Failure {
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
            // Handshakes beyond the limit are refused.
            Some(caller) = peer.accept() => if handshakes.len() < HANDSHAKES_MAX {
                handshakes.push(async {
                    let connection = caller.await.ok()?;
                    let (send, receive) = connection.open_bi().await.ok()?;
                    Some(Link::Quic(connection, send, receive))
                });
            },
            Some(connected) = handshakes.next() => if let Some(link) = connected {
                drop(arrivals.try_send(link));
            },
            () = &mut pings => {}
        }
    }
}

/// Forwards the receivers that choose TCP, and serves their side connections. Returns only on failure.
pub(super) async fn accept_tcp(
    target: Option<Target>,
    arrivals: mpsc::Sender<Link>,
    session: Session,
    tasks: (&TaskTracker, &CancellationToken),
) -> Failure {
    let Some(mut target) = target else { return pending().await };
    let peer = target.peer().clone();
    let serve = move |mut stream: tx3::Stream, _| {
        let (arrivals, session, peer) = (arrivals.clone(), session.clone(), peer.clone());
        async move {
            if stream.service() == Some(SIDE_ALPN) {
                // Ignore the receiver's abort reason here. No data is queued from the receiver to the sender, so the reason
                // arrives just as soon on the data connection.
                session.serve_side(stream, &peer).await;
            } else if matches!(timeout(CHOICE_TIMEOUT, stream.read_u8()).await, Ok(Ok(tcp::CHOSEN))) {
                drop(arrivals.send(Link::tcp(stream)).await);
            }
        }
    };
    target.serve(tasks, serve).await
}

async fn relay_of_node(settings: &Settings) -> Result<Relay, Failure> {
    let status = settings.open().await?.node_status().await?;
    let listener = status.listeners.unwrap_or_default().by_name.remove(LISTENER).unwrap_or_default();
    let relay = listener.parse::<Relay>();
    let relay = relay.map_err(|_| Failure::NotFound("the node has no quicpipe relay: quicpipe.listen is not set".to_owned()))?;
    let listed = status.node.and_then(|node| node.relay).unwrap_or_default();
    let is_everywhere = relay.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let host = if is_everywhere { listed.host_name } else { relay.host };
    let derp_port = u16::try_from(listed.derp_port).unwrap_or_default();
    Ok(Relay { host, port: relay.port, derp_port })
}
