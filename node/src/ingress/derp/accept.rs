//! Takes an upgraded HTTP connection, drives the login, registers the client and hands it to the packet pump.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use causeway_client::probe::DOCTOR_APP_NAME;
use causeway_proto::derp::frame::FrameType;
use causeway_proto::derp::handshake::Step;
use causeway_proto::derp::handshake::server::{Login, LoginError, PendingLogin, ServerHandshake, ServerSession};
use causeway_proto::derp::info::{ServerInfo, to_app_name};
use causeway_proto::derp::upgrade::switching_protocols;
use causeway_proto::derpmap::cross_listing::SUFFIX_SEPARATOR;
use causeway_proto::network::NetworkId;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::upgraded::{Opening, UpgradedStream};
use super::{DerpServer, connection, doctor_session, probe_session};
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::refusals::{RefusalReason, RefusedLogin};
use crate::dataplane::clients::{ClientFacts, RegisterError, Registration, Software};
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::limits::connections::Refusal;
use crate::dataplane::networks::{Client, Membership, NetworkFull};
use crate::dataplane::pump::distance;
use crate::dataplane::transport::Transport;
use crate::server::admission::{Applicant, Denied};
use crate::server::certificates::ServerCertificate;
use crate::server::listener::round_trips;

/// Why a connection was closed before its login was answered.
#[derive(Debug, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
enum AcceptError {
    #[error("login timed out")]
    Timeout,
    #[error("closed to make room for other connections")]
    Evicted,
    #[error("the client closed the connection before login")]
    Eof,
    #[error(transparent)]
    Login(#[from] LoginError),
    #[error("replayed login")]
    Replay,
    #[error("too many wrong mesh keys from this source")]
    MeshTries,
    #[error("the app name is in admission.deny_file")]
    DeniedAppName,
    #[error("admission denied")]
    Denied(Denied),
    #[error("the networks changed during the login")]
    NetworkChanged,
    #[error("{}", NetworkFull)]
    NetworkFull(NetworkId),
    #[error(transparent)]
    Limit(#[from] Refusal),
    #[error(transparent)]
    Register(#[from] RegisterError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl AcceptError {
    const fn reason(&self) -> &'static str {
        match self {
            Self::Login(error) => error.reason(),
            Self::Denied(_) | Self::NetworkChanged => "denied",
            Self::Limit(refusal) => refusal.label(),
            Self::Register(RegisterError::OwnerLogFull) => "owner_log_full",
            _ => self.into_str(),
        }
    }

    /// Why the node refused a key, and in which network. `None` if the client left, or may not own the key.
    const fn refusal(&self) -> Option<(RefusalReason, Option<NetworkId>)> {
        let (cause, network) = match *self {
            Self::Eof | Self::Io(_) | Self::Login(_) | Self::Replay => return None,
            Self::Denied(Denied { denial, network }) => {
                return Some((RefusalReason { label: denial.label(), cause: denial.cause() }, network));
            }
            Self::Timeout => ("the login timed out; an admission source may be slow", None),
            Self::Evicted => ("the node had too many logins in progress", None),
            Self::MeshTries => ("its address sent too many wrong mesh keys", None),
            Self::DeniedAppName => ("its app is in `admission.deny_file`", None),
            Self::NetworkChanged => ("its network changed during the login", None),
            Self::NetworkFull(network) => ("its network has reached its limit of `connections` on the node", Some(network)),
            Self::Limit(_) => ("its address has reached its connection limit; see `[limits]`", None),
            Self::Register(RegisterError::OwnerLogFull) => ("the node has reached its limit of client keys; add a node", None),
        };
        Some((RefusalReason { label: self.reason(), cause }, network))
    }
}

/// Who has logged in.
enum Admitted {
    Client(Registration),
    Prober,
    Doctor,
}

/// Room offered to a read during login.
const LOGIN_READ_ROOM: usize = 2 * 1024;

/// A longer `Ideal-Node` names no node of the fleet, and is not stored.
const IDEAL_NODE_LEN_MAX: usize = 128;

impl DerpServer {
    /// Logs the client in within its deadline and hands the connection to the packet runtime. Returns when that is done; failures
    /// are counted and close the connection.
    pub(crate) async fn serve(self: &Arc<Self>, stream: UpgradedStream) {
        self.serve_behind(None, stream).await;
    }

    /// As [`Self::serve`], for a connection that was shown `certificate`. A client's login proves that clients accept it.
    pub(super) async fn serve_behind(self: &Arc<Self>, certificate: Option<&ServerCertificate>, stream: UpgradedStream) {
        self.metrics.accepted(stream.opening);
        let (remote, mut key) = (stream.remote, None);
        let on_login = |login: &Login| {
            key = Some(login.key);
            // Probers log in whatever the certificate is.
            if let Some(certificate) = certificate
                && !login.info.is_prober
            {
                certificate.note_taken();
            }
        };
        let accepted = self.accept(stream, on_login).await;
        if let Err(error) = accepted {
            self.metrics.refused(error.reason());
            tracing::debug!(%remote, %error, "DERP login refused");
            if let Some((key, (reason, network))) = key.zip(error.refusal()) {
                self.parts.registry.refusals().record(RefusedLogin { key, remote, reason, network, at: now() });
            }
        }
    }

    /// Calls `on_login` as soon as the client has sent its key.
    async fn accept(self: &Arc<Self>, mut stream: UpgradedStream, on_login: impl FnOnce(&Login)) -> Result<(), AcceptError> {
        let deadline = stream.permit.login_deadline().into();
        let evicted = stream.permit.evicted();
        let (session, admitted) = tokio::select! {
            () = self.parts.cancel.cancelled() => return Err(AcceptError::Eof),
            () = evicted.cancelled() => return Err(AcceptError::Evicted),
            // Dropped with whatever it has registered when one of the others comes first.
            login = tokio::time::timeout_at(deadline, self.log_in(&mut stream, on_login)) => login.map_err(|_| AcceptError::Timeout)??,
        };
        stream.io = stream.io.moved_to(self.parts.spawner.runtime())?;
        match admitted {
            Admitted::Client(registration) => {
                self.metrics.logged_in();
                self.parts.registry.refusals().forget(&session.login.key);
                connection::start(self, stream.io, stream.buffered, session.decoder, registration, stream.permit);
            }
            Admitted::Prober => probe_session::start(self, stream, session),
            Admitted::Doctor => doctor_session::start(self, stream, session),
        }
        Ok(())
    }

    async fn log_in(
        &self,
        stream: &mut UpgradedStream,
        on_login: impl FnOnce(&Login),
    ) -> Result<(ServerSession, Admitted), AcceptError> {
        let handshake = ServerHandshake::new(Arc::clone(&self.parts.identity));
        let mut greeting = BytesMut::new();
        if stream.opening == Opening::Upgrade {
            greeting.extend_from_slice(&switching_protocols(&self.public_key()));
        }
        greeting.extend_from_slice(&handshake.greeting());
        stream.io.write_all(&greeting).await?;
        stream.io.flush().await?;

        let pending = read_login(handshake, &mut stream.io, &mut stream.buffered).await?;
        let login = pending.login();
        on_login(login);
        let applicant = Applicant { key: login.key, source: stream.remote.ip().to_canonical() };
        let is_derper = self.check(login, applicant.source)?;
        if self.probers.as_ref().is_some_and(|probers| probers.is_prober(login)) {
            if let Some(local) = stream.io.socket().and_then(|socket| socket.local_addr().ok()) {
                self.probed_ports.record(local.port());
            }
            return Ok((answer_login(pending, &ServerInfo::current(), &mut stream.io).await?, Admitted::Prober));
        }
        if login.info.app_name == DOCTOR_APP_NAME && self.parts.registry.doctors().is_admitted(&login.key, now()) {
            return Ok((answer_login(pending, &ServerInfo::current(), &mut stream.io).await?, Admitted::Doctor));
        }
        // derper refuses other names, but deployed clients have them.
        let app_name = to_app_name(&login.info.app_name);
        let decided_at = self.parts.admission.generation();
        let network = if is_derper { None } else { Some(self.admit(applicant, &app_name).await?) };
        stream.permit.authenticate()?;
        let membership = self.join(login, network)?;
        let facts = ClientFacts {
            key: login.key,
            remote: stream.remote,
            is_derper,
            is_prober: login.info.is_prober,
            is_not_ideal: stream.ideal_node.is_some(),
            can_ack_pings: login.info.can_ack_pings,
            socket: stream.io.socket().and_then(round_trips::cookie_of),
            round_trip: stream.io.socket().map(distance::tune).unwrap_or_default(),
        };
        let ideal_node = stream.ideal_node.take_if(|name| name.len() <= IDEAL_NODE_LEN_MAX).as_deref().map(without_suffix);
        let logs_in_at_home = has_reported_home(&mut stream.io, &mut stream.buffered).await?;
        let software =
            Software { app_name: app_name.as_str().into(), protocol_version: login.info.version, ideal_node, logs_in_at_home };
        // Registered before the answer, so that whoever has the answer can be reached.
        let registration =
            self.parts.registry.register_with(facts, software, membership, self.parts.cancel.child_token(), now())?;
        // What changed meanwhile was not looked at for a connection that was not there yet.
        if !is_derper
            && self.parts.admission.generation() != decided_at
            && Some(self.admit(applicant, &app_name).await?) != network
        {
            return Err(AcceptError::NetworkChanged);
        }
        if let Some(logins) = &self.outside_logins
            && !is_derper
            && !login.info.is_prober
        {
            logins.record(applicant.source);
        }
        let info = if is_derper { ServerInfo::current() } else { self.parts.registry.limits().rates.server_info() };
        Ok((answer_login(pending, &info, &mut stream.io).await?, Admitted::Client(registration)))
    }

    /// Decides on a proven login; whether it has the rights of a derper.
    fn check(&self, login: &Login, source: IpAddr) -> Result<bool, AcceptError> {
        if !self.replays.is_fresh(&login.key, &login.nonce) {
            return Err(AcceptError::Replay);
        }
        let is_derper = login.is_mesh_peer && self.parts.mesh_sources.iter().any(|network| network.contains(source));
        if login.info.mesh_key.is_some() && !is_derper {
            self.metrics.mesh_tries_refused.inc();
            if !self.mesh_tries.may_try(source, now()) {
                return Err(AcceptError::MeshTries);
            }
        }
        Ok(is_derper)
    }

    async fn admit(&self, applicant: Applicant, app_name: &str) -> Result<NetworkId, AcceptError> {
        if self.parts.admission.denies_app(app_name) {
            return Err(AcceptError::DeniedAppName);
        }
        self.parts.admission.network_of(applicant, app_name).await.map_err(AcceptError::Denied)
    }

    /// A derper has no `network`.
    fn join(&self, login: &Login, network: Option<NetworkId>) -> Result<Membership, AcceptError> {
        let (key, registry, networks) = (login.key, &self.parts.registry, self.parts.registry.networks());
        let Some(id) = network else { return Ok(networks.exempt(Client::Derp(key))) };
        let is_connected = registry.with_active(&key, |active| active.network == id) == Some(true);
        // A reload may have removed the network.
        let network = networks.get(id).ok_or(AcceptError::NetworkChanged)?;
        // The doctor has a new key for each login, and each key would be a machine in the usage reports.
        let is_doctor = login.info.is_prober && login.info.app_name == DOCTOR_APP_NAME && network.machine(&key).is_none();
        let client = if is_doctor { Client::other("derp", DOCTOR_APP_NAME, "") } else { Client::Derp(key) };
        networks.join(network, client, is_connected).map_err(|NetworkFull| AcceptError::NetworkFull(id))
    }
}

async fn read_login(
    mut handshake: ServerHandshake,
    io: &mut Transport,
    buffered: &mut BytesMut,
) -> Result<PendingLogin, AcceptError> {
    loop {
        match handshake.read_login(buffered)? {
            Step::Done(pending) => return Ok(pending),
            Step::More(again) => handshake = again,
        }
        // The handshake refuses a long frame by its length, so the buffer stays below it and one read.
        buffered.reserve(LOGIN_READ_ROOM);
        if io.read_buf(buffered).await? == 0 {
            return Err(AcceptError::Eof);
        }
    }
}

/// Whether NotePreferred has already arrived behind the login, so that one claim can carry both. The frame stays in `buffered`.
async fn has_reported_home(io: &mut Transport, buffered: &mut BytesMut) -> io::Result<bool> {
    if buffered.is_empty() {
        // Lets the runtime see what has arrived during the login's cryptography.
        tokio::task::yield_now().await;
        io.read_buf(buffered).now_or_never().transpose()?;
    }
    Ok(buffered.starts_with(&[FrameType::NotePreferred as u8, 0, 0, 0, 1, 1]))
}

async fn answer_login(pending: PendingLogin, info: &ServerInfo, io: &mut Transport) -> io::Result<ServerSession> {
    let (answer, session) = pending.accept(info);
    io.write_all(&answer).await?;
    io.flush().await?;
    Ok(session)
}

/// Wrong mesh keys that one source may offer.
const MESH_TRIES: Rate = Rate { per_second: 0, burst: 5 };

/// How long tries are remembered: five per minute and source.
const MESH_TRIES_PERIOD: std::time::Duration = std::time::Duration::from_secs(60);

/// Sources remembered; when full, every further one is refused until the period ends.
const MESH_TRIES_SOURCES_MAX: usize = 4_096;

/// Wrong mesh keys by source, forgotten each minute.
#[derive(Debug, Default)]
pub(super) struct MeshTries {
    period: Mutex<(Option<Instant>, HashMap<IpAddr, TokenBucket>)>,
}

impl MeshTries {
    fn may_try(&self, source: IpAddr, now: Instant) -> bool {
        let mut period = self.period.lock();
        let (since, tries) = &mut *period;
        if since.is_none_or(|since| now.saturating_duration_since(since) >= MESH_TRIES_PERIOD) {
            *since = Some(now);
            tries.clear();
        }
        if tries.len() >= MESH_TRIES_SOURCES_MAX && !tries.contains_key(&source) {
            return false;
        }
        tries.entry(source).or_insert_with(|| TokenBucket::new(MESH_TRIES, now)).take(1, now)
    }
}

/// A link appends a suffix to an entry's name to make clients reconnect.
fn without_suffix(published: &str) -> Box<str> {
    published.split_once(SUFFIX_SEPARATOR).map_or(published, |(name, _)| name).into()
}
