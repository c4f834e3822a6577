//! Connects to the peer over QUIC: a quicpipe registration, DERP for the first datagrams, and proof that the peer has the
//! code.

use std::fmt::Display;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_client::quicpipe::quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use causeway_client::quicpipe::quinn::{self, Connection, TransportConfig, VarInt};
use causeway_client::quicpipe::{Peer, PeerBuilder, RegisterError};
use causeway_client::session::{KEEPALIVE, Limits};
use causeway_client::{
    CancellationToken, Client, ClientBuilder, ClientEvent, ConnectError, DerpMap, Endpoint, Event, NodePrivate, PeerGoneReason,
    Phase, RegionId, TaskTracker, Trust,
};
use causeway_proto::derpmap::{Node, Region};
use causeway_proto::key::NodePublic;
use causeway_proto::packet::{DISCO_LEN_MIN, DISCO_MAGIC};
use causeway_proto::quicpipe::packet::pack_first;
use causeway_proto::text::with_causes;
use causeway_proto::transfer::{Code, Relay};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::time::{Instant, interval, sleep, sleep_until, timeout};

use super::meter::note;
use super::options::EndArgs;
use super::tcp::{ALPN, NAME, certificate};
use crate::base::failure::Failure;
use crate::base::reported::Reported;
use crate::base::text;
use crate::client::connection::Settings;

/// The file in the configuration directory that holds the user's access token.
const TOKEN_FILE: &str = "relay-token";

/// How often the relay is asked whether the sender is connected.
const PRESENCE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a connection attempt that failed immediately.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the peer may be silent.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The flow control window: enough for 1 Gbit/s at an RTT of 130 ms.
const WINDOW: u32 = 16 << 20;

/// How long the last packets may take to be delivered when closing.
const LINGER_TIME: Duration = Duration::from_secs(2);

const CHECK_UDP: &str = "check that quicpipe is enabled on the relay and that UDP is not blocked";

/// One end of a transfer over QUIC.
pub(super) struct End {
    pub(super) peer: Peer,
    pub(super) derp: Client,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

impl End {
    /// Registers at the relay, and connects by DERP as `key`.
    pub(super) async fn open(relays: &[Relay], key: NodePrivate, args: &EndArgs, settings: &Settings) -> Result<Self, Failure> {
        let trust = trust(args, settings)?;
        let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());

        let places = relays.iter().map(|relay| Endpoint::new(&relay.at(relay.port)));
        let mut places = places.collect::<Result<Vec<_>, _>>().map_err(|error| Failure::Usage(error.to_string()))?.into_iter();
        let first = places.next().ok_or_else(|| Failure::Usage("the transfer code contains no relay".to_owned()))?;
        let mut peer = places.fold(Peer::at(first), PeerBuilder::or_at).trust(trust.clone());
        if let Some(token) = token(args, settings)? {
            peer = peer.token(token);
        }
        let peer = peer.register(&tasks, &cancel).await.map_err(not_registered)?;

        let builder = ClientBuilder::new(key).app_name("causeway send").trust(trust).region(Arc::new(derp_map(relays)), REGION);
        let builder = builder.proxy_from_environment().map_err(|error| Failure::Usage(error.to_string()))?;
        let mut derp = builder.start(&tasks, &cancel).map_err(|error| Failure::Usage(error.to_string()))?;
        loop {
            match derp.recv().await {
                Some(ClientEvent::Connected { .. }) => return Ok(Self { peer, derp, tasks, cancel }),
                Some(ClientEvent::ConnectFailed { error, .. }) => return Err(no_derp(&error)),
                Some(_) => {}
                None => return Err(Failure::Unreachable("the connection to the relay was closed".to_owned())),
            }
        }
    }

    /// Closes this end, and waits briefly for the last packets to be delivered.
    pub(super) async fn close(self) {
        let Self { peer, derp, tasks, cancel } = self;
        drop((peer, derp));
        cancel.cancel();
        tasks.close();
        drop(timeout(LINGER_TIME, tasks.wait()).await);
    }

    /// Connects to the sender.
    pub(super) async fn call(&mut self, code: &Code, limits: Limits) -> Result<Connection, Failure> {
        let (to, deadline, (config, _)) = (code.called().public(), Instant::now() + limits.silent, proven(code)?);
        let (peer, derp) = (&self.peer, self.derp.handle().clone());
        let (mut unknown_since, mut knock) = (None, interval(PRESENCE_PROBE_INTERVAL));
        loop {
            let carry = async |datagram: bytes::Bytes| {
                // Ignore send errors, because QUIC retransmits lost datagrams.
                drop(derp.send(&to, &pack_first(&datagram)).await);
            };
            let mut calling = pin!(peer.connect(config.clone(), NAME, carry));
            let failed = loop {
                tokio::select! {
                    called = &mut calling => match called {
                        Ok(connection) => return Ok(connection),
                        Err(error) => break error,
                    },
                    _ = knock.tick() => drop(derp.send(&to, &presence_probe()).await),
                    event = self.derp.recv() => {
                        if is_unknown(event.as_ref(), &to) && unknown_since.get_or_insert_with(Instant::now).elapsed() > limits.absent {
                            return Err(no_sender());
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

/// Builds a packet that tests whether the sender is connected.
///
/// It has the header of Tailscale's discovery (disco) protocol, because nodes report an absent peer only for such packets. A
/// connected sender ignores it.
fn presence_probe() -> [u8; DISCO_LEN_MIN] {
    let mut packet = [0; DISCO_LEN_MIN];
    packet[..DISCO_MAGIC.len()].copy_from_slice(&DISCO_MAGIC);
    packet
}

fn is_unknown(event: Option<&ClientEvent>, to: &NodePublic) -> bool {
    let Some(ClientEvent::Received { event: Event::PeerGone { peer, reason }, .. }) = event else { return false };
    peer == to && *reason == PeerGoneReason::NotHere
}

pub(super) fn no_sender() -> Failure {
    Failure::NotFound("no sender found for this code: `causeway send` must keep running until the file has arrived".to_owned())
}

/// The root certificates that verify the relay.
pub(super) fn trust(args: &EndArgs, settings: &Settings) -> Result<Trust, Failure> {
    let trust = crate::tunnels::target::configured_trust(args.tls_ca.as_deref(), settings)?.map_or_else(Trust::system, Ok);
    trust.map_err(|error| Failure::Usage(format!("{error}; name a CA file with --tls-ca")))
}

/// The only region of the DERP map that is built from the relays. Each end connects to the first relay that answers.
const REGION: RegionId = RegionId(1);

fn derp_map(relays: &[Relay]) -> DerpMap {
    let nodes = relays.iter().map(|relay| Node {
        name: relay.to_string(),
        region_id: REGION,
        host_name: relay.host.clone(),
        derp_port: relay.derp_port.into(),
        ..Node::default()
    });
    let region = Region { region_id: REGION, nodes: nodes.collect(), ..Region::default() };
    DerpMap { regions: [(REGION, region)].into(), ..DerpMap::default() }
}

/// Explains why there is no direct path, to a user who could expect one.
pub(super) fn note_unused(why: impl Display) {
    note(&format!("using relayed TCP instead of QUIC: {why}"));
}

/// The failure for when QUIC has not connected within `limit` after TCP has.
pub(super) fn too_slow(limit: Duration) -> Failure {
    Failure::Unreachable(format!("it did not connect within {} s: {CHECK_UDP}", limit.as_secs()))
}

/// The file with the access token, if there is one. A user who has a token expects QUIC.
pub(super) fn token_file(args: &EndArgs, settings: &Settings) -> Option<PathBuf> {
    let usual = || Some(settings.config_dir.as_ref()?.join(TOKEN_FILE)).filter(|file| file.exists());
    args.token_file.clone().or_else(usual)
}

pub(super) fn token(args: &EndArgs, settings: &Settings) -> Result<Option<String>, Failure> {
    let Some(file) = token_file(args, settings) else { return Ok(None) };
    let text = text::read(&file).map_err(|error| Failure::Usage(format!("--token-file {}: {error}", file.display())))?;
    let token = text.trim();
    if token.is_empty() || token.contains(char::is_whitespace) {
        let wrong = "expected one token, as printed by `causeway quicpipe token`";
        return Err(Failure::Usage(format!("--token-file {}: {wrong}", file.display())));
    }
    Ok(Some(token.to_owned()))
}

fn not_registered(error: RegisterError) -> Failure {
    let text = with_causes(&error);
    match error {
        RegisterError::Refused { status: 401, .. } => Failure::Usage(format!(
            "{text}: pass a token with --token-file; the relay's operator issues one with `causeway quicpipe token`"
        )),
        RegisterError::Refused { .. } => Failure::Failed(anyhow::anyhow!(text)),
        RegisterError::Config(_) => Failure::Usage(text),
        RegisterError::Unreachable { why, .. } if Reported::by_quicpipe(&why) == Reported::UntrustedCertificate => {
            distrusted(&text)
        }
        _ => Failure::Unreachable(format!("{text}: {CHECK_UDP}; --relay selects the relay")),
    }
}

fn no_derp(error: &ConnectError) -> Failure {
    let text = format!("DERP connection to the relay failed: {}", with_causes(error));
    match error {
        ConnectError::Tls { .. } => distrusted(&text),
        ConnectError::Closed { phase: Phase::Login, .. } => {
            Failure::Unreachable(format!("{text}; QUIC logs in with a random key, so it needs a fleet with open admission"))
        }
        _ => Failure::Unreachable(text),
    }
}

fn distrusted(text: &str) -> Failure {
    Failure::Failed(anyhow::anyhow!(
        "{text}: if the relay's certificate is not from a public CA, pass its CA certificate with --tls-ca"
    ))
}

/// The QUIC settings of both ends. Each trusts only one certificate, whose key is derived from the code.
pub(super) fn proven(code: &Code) -> anyhow::Result<(quinn::ClientConfig, quinn::ServerConfig)> {
    let (certificate, key) = certificate(&code.proof())?;
    let own = || (vec![certificate.der().clone()], PrivatePkcs8KeyDer::from(key.to_vec()).into());
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    let roots = Arc::new(roots);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

    let (chain, private) = own();
    let mut client = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(Arc::clone(&roots))
        .with_client_auth_cert(chain, private)?;
    client.alpn_protocols = vec![ALPN.into()];

    let callers = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider)).build()?;
    let (chain, private) = own();
    let mut server = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(callers)
        .with_single_cert(chain, private)?;
    server.alpn_protocols = client.alpn_protocols.clone();

    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEPALIVE))
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into()?))
        .stream_receive_window(VarInt::from_u32(WINDOW))
        .receive_window(VarInt::from_u32(WINDOW))
        .send_window(WINDOW.into());
    let transport = Arc::new(transport);
    let mut client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(client).context("QUIC")?));
    client.transport_config(Arc::clone(&transport));
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server).context("QUIC")?));
    server.transport_config(transport);
    Ok((client, server))
}
