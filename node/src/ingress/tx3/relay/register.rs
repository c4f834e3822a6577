//! A target's registration, from its TLS handshake to the end of its control stream.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::presence::Rank;
use causeway_proto::tunnel::{CREDENTIAL_ALPN, CREDENTIAL_LEN_MAX};
use causeway_proto::tx3::control::ALPN;
use causeway_proto::tx3::{CertDigest, Dialect, Notice, RefusalCode};
use rustls::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::task_tracker::TaskTrackerToken;
use zeroize::Zeroizing;

use super::super::NAME;
use super::super::access::{Grant, Port};
use super::super::control::{Control, refuse};
use super::super::fleet::key;
use super::super::mailbox::{Farewell, MailboxReceiver, MailboxSender};
use super::super::metrics::{Refused, Waited};
use super::super::overview::Updates;
use super::super::rules::Refusal;
use super::{Connection, Relay, TAKEOVER_CHECK_INTERVAL, Target};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::limits::connections::Permit;
use crate::dataplane::networks::{Client, Membership};
use crate::dataplane::transport::Transport;

/// TCP keepalive of a control stream. The values are those of the original tx3 relay.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(7);
const KEEPALIVE_PROBES: u32 = 3;

/// Interval between attempts to claim a target while the fleet does not yet accept such claims.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);

/// A target that has completed its TLS handshake, with its credential.
struct Applicant {
    tls: Box<TlsStream<Transport>>,
    dialect: Dialect,
    digest: CertDigest,
    credential: Option<Zeroizing<Vec<u8>>>,
}

impl Relay {
    pub(super) async fn serve_target(
        self: &Arc<Self>,
        Connection { io, mut permit, port, .. }: Connection,
        tls: &[Arc<ServerConfig>; 2],
        remote: SocketAddr,
        by: Instant,
    ) -> Result<(), Refused> {
        // Boxed, because the handshake needs more memory than the long-lived remainder of this future.
        let shaken = timeout_at(by, Box::pin(self.shake_hands(io, tls))).await.map_err(|_| Refused::TlsTimeout)?;
        let Applicant { tls, dialect, digest: target, credential } = shaken.map_err(|error| {
            tracing::debug!(%remote, %error, "TLS handshake of a tx3 target failed");
            Refused::TlsFailed
        })?;
        let shown = credential.as_ref().map(|credential| &credential[..]);
        let grant = self.access.grant(&target, shown, port).map(|grant| (grant, self.access.holder(grant, shown)));
        drop(credential);
        match grant.and_then(|(grant, holder)| self.register(target, grant, holder, remote, port, &mut permit)) {
            Ok((mut registered, missed, receiver)) => {
                tracing::debug!(%target, %remote, ?dialect, "tx3 target registered");
                let expiry = self.access.expiry(registered.grant);
                let updates = expiry.map(|expiry| Updates { overview: self.overview.subscribe(), expiry });
                let end = tokio::select! {
                    end = Control::new(tls, dialect, updates).run(missed, receiver) => end,
                    never = registered.maintain() => match never {},
                };
                drop(registered);
                tracing::debug!(%target, %remote, ?end, "tx3 target disconnected");
                self.metrics.control_ended(end);
                Ok(())
            }
            Err(why) => {
                refuse(tls, dialect, refusal_code(why)).await;
                Err(why)
            }
        }
    }

    /// Performs the TLS handshake, in Causeway's dialect if the target offers it. Other ALPN names are ignored.
    async fn shake_hands(&self, io: Transport, [ours, stock]: &[Arc<ServerConfig>; 2]) -> io::Result<Applicant> {
        io.socket().map_or(Ok(()), detect_dead_peer)?;
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), io).await?;
        let speaks_ours = start.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == ALPN));
        let (config, dialect) = if speaks_ours { (ours, Dialect::C) } else { (stock, self.dialect) };
        let mut tls = Box::new(start.into_stream(Arc::clone(config)).await?);
        let session = tls.get_ref().1;
        let certificate = session.peer_certificates().and_then(|certificates| certificates.first());
        let digest = CertDigest::of(certificate.ok_or(io::ErrorKind::InvalidData)?);
        let mut credential = None;
        if session.alpn_protocol() == Some(CREDENTIAL_ALPN) {
            let len = Some(usize::from(tls.read_u16().await?)).filter(|len| *len <= CREDENTIAL_LEN_MAX);
            let bytes = credential.insert(Zeroizing::new(vec![0; len.ok_or(io::ErrorKind::InvalidData)?]));
            tls.read_exact(bytes).await?;
        }
        Ok(Applicant { tls, dialect, digest, credential })
    }

    fn register(
        self: &Arc<Self>,
        target: CertDigest,
        grant: Grant,
        (network, user): (String, String),
        remote: SocketAddr,
        port: Port,
        permit: &mut Permit,
    ) -> Result<(Registered, Vec<Notice>, MailboxReceiver), Refused> {
        permit.authenticate().map_err(Refused::Limit)?;
        let (mailbox, receiver) = MailboxSender::new();
        let mut rules = self.rules.lock();
        if self.controls.is_closed() {
            return Err(Refused::Ending);
        }
        let (client, is_registered) = (Client::other(NAME, &target.to_string(), &user), rules.handle(&target).is_some());
        let membership =
            self.networks.join(self.networks.of_tenant(&network), client, is_registered).map_err(|_| Refused::NetworkFull)?;
        // The limit per source applies only to anonymous targets, because an office of invited users may share one address.
        let source = matches!(grant, Grant::Anonymous(_)).then_some(remote.ip());
        let registered =
            Target { mailbox: mailbox.clone(), grant, port, meter: Arc::clone(&membership.meter), since_us: wall_clock_us() };
        let registration = rules.register(target, source, registered).map_err(Refused::Rule)?;
        // Claim under the lock, so that the newest registration has the newest claim.
        let claim = self.fleet.claim(key(&target));
        self.count(&rules);
        drop(rules);
        self.metrics.registrations.inc();
        if let Some(before) = registration.replaced {
            before.mailbox.close(Farewell::Replaced);
        }
        let (relay, generation, _counted) = (Arc::clone(self), registration.generation, self.controls.token());
        Ok((
            Registered { relay, target, grant, mailbox, generation, claim, _counted, _membership: membership },
            registration.missed,
            receiver,
        ))
    }
}

const fn refusal_code(why: Refused) -> RefusalCode {
    match why {
        Refused::NotAllowed => RefusalCode::NOT_ALLOWED,
        Refused::Credential => RefusalCode::CREDENTIAL_REJECTED,
        Refused::Unconfirmed => RefusalCode::UNCONFIRMED,
        Refused::NoCredential => RefusalCode::CREDENTIAL_REQUIRED,
        Refused::Disabled => RefusalCode::DISABLED,
        Refused::NetworkFull => RefusalCode::NETWORK_FULL,
        Refused::Ending => RefusalCode::ENDING,
        Refused::Rule(Refusal::TargetsOfSource) => RefusalCode::SOURCE,
        _ => RefusalCode::FULL,
    }
}

/// Ends a registration on drop, however its task ends.
struct Registered {
    relay: Arc<Relay>,
    target: CertDigest,
    grant: Grant,
    mailbox: MailboxSender,
    generation: u64,
    /// The presence claim by which other nodes find the target.
    claim: Option<Rank>,
    _counted: TaskTrackerToken,
    _membership: Membership,
}

impl Registered {
    /// Retries the target's presence claim until the fleet accepts it. Closes the control stream when the target's access is
    /// withdrawn, or a registration at another node replaces it.
    async fn maintain(&mut self) -> Infallible {
        let Self { relay, target, grant, mailbox, generation, claim, .. } = self;
        let claiming = async {
            while claim.is_none() {
                sleep(CLAIM_PAUSE).await;
                let rules = relay.rules.lock();
                if rules.is_newest(target, *generation) {
                    *claim = relay.fleet.claim(key(target));
                }
            }
            // Only an invited target is replaced by a newer registration elsewhere. Other targets may register at several nodes
            // on purpose.
            if matches!(grant, Grant::Invitation(_)) {
                while relay.fleet.elsewhere(&key(target)) < *claim {
                    sleep(TAKEOVER_CHECK_INTERVAL).await;
                }
                mailbox.close(Farewell::Replaced);
            }
        };
        let watching = async {
            mailbox.close(match relay.access.withdrawn(target, *grant).await {
                Refused::Credential => Farewell::Revoked,
                Refused::Unconfirmed => Farewell::Unconfirmed,
                Refused::Disabled => Farewell::Disabled,
                _ => Farewell::NotAllowed,
            });
        };
        tokio::join!(claiming, watching);
        std::future::pending().await
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        if let Some(rank) = self.claim {
            self.relay.fleet.release(key(&self.target), rank);
        }
        let mut rules = self.relay.rules.lock();
        let closed = rules.ended(&self.target, self.generation);
        self.relay.count(&rules);
        drop(rules);
        closed.iter().for_each(|_| self.relay.metrics.waited(Waited::TargetGone));
    }
}

fn detect_dead_peer(socket: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_IDLE).with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(KEEPALIVE_IDLE * (KEEPALIVE_PROBES + 1)))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::dataplane::transport::tolerate_outages;

    #[tokio::test]
    async fn control_streams_have_the_keepalive_of_upstream_relays_and_data_streams_outlast_an_outage() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let socket = SockRef::from(&stream);
        let read = || -> io::Result<_> {
            Ok((socket.tcp_keepalive_interval()?.as_secs(), socket.tcp_keepalive_retries()?, socket.tcp_user_timeout()?))
        };
        detect_dead_peer(&stream).expect("options");
        assert_eq!(read().expect("options"), (7, 3, Some(Duration::from_secs(28))));
        tolerate_outages(&stream).expect("options");
        assert_eq!(read().expect("options"), (30, 20, None));
    }
}
