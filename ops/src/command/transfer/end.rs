//! What both ends have: a place at the relay, DERP for the first datagrams, and proof that the other one has the code.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_client::quicpipe::quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use causeway_client::quicpipe::quinn::{self, TransportConfig, VarInt};
use causeway_client::quicpipe::{Peer, PeerBuilder, RegisterError};
use causeway_client::{
    CancellationToken, Client, ClientBuilder, ClientEvent, ConnectError, DerpMap, Endpoint, NodePrivate, RegionId, TaskTracker,
    Trust,
};
use causeway_proto::derpmap::{Node, Region};
use causeway_proto::text::with_causes;
use causeway_proto::transfer::{Code, Relay};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::cli::EndArgs;
use crate::connect::Settings;
use crate::failure::Failure;
use crate::text;

/// The file beside the configuration where somebody keeps his token.
const TOKEN_FILE: &str = "relay-token";

/// What both ends speak, in TLS (ALPN), and the name in their certificate.
const PROTOCOL: &[u8] = b"causeway-send/1";
pub(super) const NAME: &str = "causeway-send";

/// An Ed25519 key as PKCS #8 is this and its 32 bytes.
const PKCS8_OF_ED25519: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// How often an end says something that has nothing to say, and how long the other one is missed.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
const MISSED_AFTER: Duration = Duration::from_secs(20);
/// Bytes on their way: enough for 1 Gbit/s over 130 ms.
const WINDOW: u32 = 16 << 20;

/// How long what was said last may take.
const FAREWELL_TIME: Duration = Duration::from_secs(2);

/// One end.
pub(super) struct End {
    pub(super) peer: Peer,
    pub(super) derp: Client,
    pub(super) tasks: TaskTracker,
    cancel: CancellationToken,
}

impl End {
    /// Registers at the relay, and connects by DERP as `key`.
    pub(super) async fn open(relays: &[Relay], key: NodePrivate, args: &EndArgs, settings: &Settings) -> Result<Self, Failure> {
        let trust = match args.tls_ca.as_ref().or(settings.tls_ca.as_ref()) {
            Some(file) => Trust::ca_file(file),
            None => Trust::system(),
        };
        let trust = trust.map_err(|error| Failure::Usage(format!("--tls-ca: {error}")))?;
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

    /// Ends it, and gives the last words time to arrive.
    pub(super) async fn close(self) {
        let Self { peer, derp, tasks, cancel } = self;
        drop((peer, derp));
        cancel.cancel();
        tasks.close();
        drop(timeout(FAREWELL_TIME, tasks.wait()).await);
    }
}

/// The relays are one region: either end connects to the first that answers.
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

fn token(args: &EndArgs, settings: &Settings) -> Result<Option<String>, Failure> {
    let usual = || Some(settings.config_dir.as_ref()?.join(TOKEN_FILE)).filter(|file| file.exists());
    let Some(file) = args.token_file.clone().or_else(usual) else { return Ok(None) };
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
        _ if text.contains("certificate") => distrusted(&text),
        _ => Failure::Unreachable(format!(
            "{text}: check that quicpipe is enabled on the relay and that UDP is not blocked; `causeway send --relay` \
             selects the relay"
        )),
    }
}

fn no_derp(error: &ConnectError) -> Failure {
    let text = format!("DERP connection to the relay failed: {}", with_causes(error));
    if matches!(error, ConnectError::Tls { .. }) { distrusted(&text) } else { Failure::Unreachable(text) }
}

fn distrusted(text: &str) -> Failure {
    Failure::Failed(anyhow::anyhow!(
        "{text}: if the relay's certificate is not from a public CA, pass its CA certificate with --tls-ca"
    ))
}

/// Settings of QUIC for both ends. Whoever has the code has the key of the one certificate that either trusts.
pub(super) fn proven(code: &Code) -> anyhow::Result<(quinn::ClientConfig, quinn::ServerConfig)> {
    let key = Zeroizing::new([&PKCS8_OF_ED25519[..], &*code.proof()].concat());
    let pair = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(&key[..]), &rcgen::PKCS_ED25519)?;
    let certificate = rcgen::CertificateParams::new([NAME.to_owned()])?.self_signed(&pair)?;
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
    client.alpn_protocols = vec![PROTOCOL.to_vec()];

    let callers = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider)).build()?;
    let (chain, private) = own();
    let mut server = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(callers)
        .with_single_cert(chain, private)?;
    server.alpn_protocols = vec![PROTOCOL.to_vec()];

    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(MISSED_AFTER.try_into()?))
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
