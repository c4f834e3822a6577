//! Connects the receiver to the sender, over TCP or QUIC.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use causeway_client::quicpipe::quinn::Connection;
use causeway_client::session::{ATTEMPT_TIMEOUT, Limits, retry};
use causeway_client::tx3::{Address, ConnectError, Peer, Stream};
use causeway_client::{CancellationToken, NodePrivate};
use causeway_proto::transfer::{Code, Relay};
use futures::future::{Either, FutureExt, select};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::link::{Broken, Link};
use super::options::EndArgs;
use super::progress::Progress;
use super::quic::{self, End, no_sender};
use super::tcp;
use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::tunnels::invitation::resumable;
use crate::tunnels::relays::transient;
use crate::tunnels::target;

/// How long QUIC waits for the first attempt over TCP, which may show that the sender has no QUIC.
const QUIC_DELAY: Duration = Duration::from_secs(1);
/// How long a TCP connection waits for QUIC, which can find a direct path.
const QUIC_GRACE: Duration = Duration::from_secs(3);

pub(super) struct Finder<'a> {
    pub(super) peer: Peer,
    pub(super) sender: Address,
    quic: Quic<'a>,
    /// Whether to try QUIC. Cleared once the sender reports that it has no QUIC, or only TCP gets through.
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
    async fn connect(&mut self, limits: Limits) -> Result<Connection, Failure> {
        let end = match self.end.take() {
            Some(end) => end,
            None => End::open(self.relays, NodePrivate::generate(), self.args, self.settings).await?,
        };
        self.end.insert(end).call(self.code, limits).await
    }
}

impl<'a> Finder<'a> {
    pub(super) fn new(code: &'a Code, relays: &'a [Relay], args: &'a EndArgs, settings: &'a Settings) -> Result<Self, Failure> {
        let relay = tcp::address(relays)?;
        let peer = tcp::peer(&code.proof(), resumable(transient(relay.places()))?)?;
        let quic = Quic { code, relays, args, settings, end: None };
        Ok(Self { sender: relay.with_digest(peer.digest()), peer, quic, tries_quic: true })
    }

    pub(super) async fn close(self) {
        if let Some(end) = self.quic.end {
            end.close().await;
        }
    }

    /// Looks for a direct path, and keeps the DERP connection alive. Never returns.
    pub(super) async fn maintain<T>(&mut self, connection: Option<&Connection>, progress: &Progress) -> T {
        let Some(End { peer, derp, .. }) = &mut self.quic.end else { return pending().await };
        let direct = async {
            if let Some(connection) = connection.filter(|_| !self.quic.args.relay_only)
                && let Ok(stream) = connection.open_bi().await
            {
                peer.go_direct(connection, stream, |address| progress.set_direct(address)).await;
            }
        };
        tokio::join!(direct, async { while derp.recv().await.is_some() {} });
        pending().await
    }

    /// Tries TCP and QUIC side by side, and prefers QUIC if the sender has both.
    pub(super) async fn connect(&mut self, limits: Limits) -> Result<Link, Broken> {
        match self.race(limits).await.map_err(Broken::Here)? {
            Either::Left(mut stream) => {
                self.tries_quic = false;
                stream.write_u8(tcp::CHOSEN).await?;
                stream.flush().await?;
                Ok(Link::tcp(stream))
            }
            Either::Right(connection) => {
                let (send, receive) = connection.accept_bi().await?;
                Ok(Link::Quic(connection, send, receive))
            }
        }
    }

    async fn race(&mut self, limits: Limits) -> Result<Either<Stream, Connection>, Failure> {
        let tried_tcp = CancellationToken::new();
        let over_tcp = pin!(connect_tcp(&self.peer, &self.sender, limits, &tried_tcp));
        if !self.tries_quic {
            return over_tcp.await.map(Either::Left).map_err(|error| not_connected(&error));
        }
        let has_token = quic::token_file(self.quic.args, self.quic.settings).is_some();
        let over_quic = async {
            drop(timeout(QUIC_DELAY, tried_tcp.cancelled()).await);
            self.quic.connect(limits).await
        };
        let (tcp, udp) = match select(over_tcp, pin!(over_quic)).await {
            Either::Left((Ok(stream), over_quic)) if offers_quic(&stream) => {
                (Ok(stream), timeout(QUIC_GRACE, over_quic).await.unwrap_or_else(|_| Err(quic::too_slow(QUIC_GRACE))))
            }
            Either::Left((Ok(stream), _)) => return Ok(Either::Left(tcp_only(stream, has_token))),
            Either::Right((Ok(connection), _)) => return Ok(Either::Right(connection)),
            Either::Left((tcp, over_quic)) => (tcp, over_quic.await),
            Either::Right((udp, over_tcp)) => (over_tcp.await, udp),
        };
        let is_relay_down = tcp.as_ref().is_err_and(is_unanswered);
        match (tcp.map_err(|error| not_connected(&error)), udp) {
            (_, Ok(connection)) => Ok(Either::Right(connection)),
            (Ok(stream), Err(udp)) if offers_quic(&stream) => {
                quic::note_unused(udp);
                Ok(Either::Left(stream))
            }
            (Ok(stream), Err(_)) => Ok(Either::Left(tcp_only(stream, has_token))),
            // QUIC setup needs the same unreachable DERP port, so report only the TCP error.
            (Err(tcp), Err(Failure::Unreachable(_) | Failure::Failed(_))) if is_relay_down && self.quic.end.is_none() => Err(tcp),
            // The relay answered over TCP, so report the missing sender rather than an unreachable relay.
            (Err(absent @ Failure::NotFound(_)), Err(_)) if self.quic.end.is_none() => Err(absent),
            (Err(tcp), Err(Failure::Unreachable(udp))) if self.quic.end.is_none() => {
                Err(Failure::Unreachable(format!("{udp}; over TCP: {tcp}")))
            }
            (Err(_), Err(udp)) => Err(udp),
        }
    }
}

fn offers_quic(sender: &Stream) -> bool {
    sender.service().is_some_and(|name| name.ends_with(tcp::OR_QUIC))
}

/// Accepts a sender that does not offer QUIC.
fn tcp_only(sender: Stream, has_token: bool) -> Stream {
    if has_token {
        quic::note_unused("the sender offers only TCP");
    }
    sender
}

/// Cancels `tried` after the first attempt.
async fn connect_tcp(peer: &Peer, sender: &Address, limits: Limits, tried: &CancellationToken) -> Result<Stream, ConnectError> {
    let names = [tcp::OR_QUIC, ""].map(|suffix| format!("{}{suffix}", tcp::ALPN));
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let attempt = || peer.connect_offering(sender, &names, ATTEMPT_TIMEOUT.min(limits.silent)).inspect(|_| tried.cancel());
    retry(attempt, |error| limits.after(error)).await
}

const fn is_unanswered(error: &ConnectError) -> bool {
    matches!(error, ConnectError::Dial { .. } | ConnectError::Resolve { .. } | ConnectError::Timeout(_))
}

fn not_connected(error: &ConnectError) -> Failure {
    let remedy = "name another relay of the fleet with `causeway receive --relay HOST[+PORT]`";
    match error {
        ConnectError::Closed { .. } => no_sender(),
        ConnectError::CutOff { .. } => {
            Failure::NotFound(format!("no sender found for this code: {error}: if `causeway send` is running, {remedy}"))
        }
        _ if is_unanswered(error) => Failure::Unreachable(format!("{}: if the relay is down, {remedy}", target::failed(error))),
        _ => target::failed(error),
    }
}
