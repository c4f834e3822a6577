//! `causeway quicpipe`: lists the peers of the QUIC relay, shows its counters, and issues tokens.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_client::quicpipe::{Claims, RegistrationId, TokenKey};
use causeway_rpc::v1;
use serde::Serialize;

use super::registered::{Place, all, one};
use crate::base::failure::Failure;
use crate::base::output::{Output, Table, count, timestamp};
use crate::cli::args::{QuicpipeCommand, TokenArgs, XdpCommand};
use crate::client::connection::Settings;

/// A peer and its latest registration.
#[derive(Debug, Serialize)]
struct Peer {
    registration: String,
    #[serde(flatten)]
    place: Place,
}

/// A peer, with the details that its node knows.
#[derive(Debug, Serialize)]
struct Details {
    #[serde(flatten)]
    peer: Peer,
    /// The peer's address. Empty unless the connected node is the one where it is registered.
    address: String,
    subject: String,
}

#[derive(Debug, Serialize)]
struct Stats {
    registrations: u64,
    forwarded_bytes: u64,
    datagrams: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize)]
struct XdpStatus {
    /// A description of the XDP state.
    state: String,
    ways: u64,
    counts: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize)]
struct Token {
    token: String,
    /// The value for `quicpipe.token_keys`.
    public_key: String,
}

/// Runs `causeway quicpipe ...`.
///
/// # Errors
/// [`Failure::NotFound`] if there is no such peer, or the connected node has no quicpipe relay.
pub(crate) async fn run(command: QuicpipeCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        QuicpipeCommand::Ls => list(settings, output).await,
        QuicpipeCommand::Get { registration } => get(registration, settings, output).await,
        QuicpipeCommand::Stats => stats(settings, output).await,
        QuicpipeCommand::Xdp(XdpCommand::Status) => xdp_status(settings, output).await,
        QuicpipeCommand::Token(args) => token(&args, settings, output),
    }
}

async fn list(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let peers = all(settings, v1::KeySpace::ConnectionId).await?.into_iter();
    let mut peers: Vec<_> = peers.filter_map(|(key, place)| Some(Peer { registration: name(&key)?, place })).collect();
    peers.sort_by(|a, b| a.registration.cmp(&b.registration));
    Ok(output.list(&peers, |peers| {
        Table::of(["PEER", "NODE", "REGION", "REGISTERED (UTC)"], peers, |peer| peer.place.row(&peer.registration))
    })?)
}

/// The registration ID in a claim's key, which pads it with zeros to 32 bytes.
fn name(key: &[u8]) -> Option<String> {
    key.first_chunk().map(|bytes| RegistrationId::from_bytes(*bytes).to_string())
}

async fn get(registration: RegistrationId, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut key = registration.as_bytes().to_vec();
    key.resize(32, 0);
    let place = one(settings, v1::KeySpace::ConnectionId, key).await?;
    let place = place.ok_or_else(|| Failure::NotFound(format!("no peer {registration} is registered")))?;
    let request = v1::GetQuicpipeStatusRequest { registration: registration.as_bytes().to_vec().into() };
    let here = match settings.open().await?.get_quicpipe_status(request).await {
        Ok(status) => status.into_inner().peer.unwrap_or_default(),
        // The connected node has no quicpipe relay.
        Err(status) if matches!(status.code(), tonic::Code::NotFound | tonic::Code::Unimplemented) => v1::QuicpipePeer::default(),
        Err(status) => return Err(status.into()),
    };
    let peer = Peer { registration: registration.to_string(), place };
    let details = Details { peer, address: here.address, subject: here.subject };
    Ok(output.one(&details, || {
        let mut table = Table::properties();
        let Details { peer: Peer { registration, place }, address, subject } = &details;
        table.property("peer", registration).property("node", &place.node).property("region", &place.region);
        table.property("registered (UTC)", timestamp(place.registered_us));
        if !address.is_empty() {
            table.property("address", address).property("subject", subject);
        }
        table.to_string()
    })?)
}

async fn stats(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let request = v1::GetQuicpipeStatusRequest::default();
    let status = settings.open().await?.get_quicpipe_status(request).await?.into_inner();
    let v1::QuicpipeStatus { registrations, forwarded_bytes, datagrams, .. } = status;
    let stats = Stats { registrations, forwarded_bytes, datagrams: datagrams.into_iter().collect() };
    Ok(output.one(&stats, || {
        let mut table = Table::properties();
        table.property("registrations", count(stats.registrations)).property("bytes forwarded", count(stats.forwarded_bytes));
        for (outcome, datagrams) in &stats.datagrams {
            table.property(&format!("datagrams: {outcome}"), count(*datagrams));
        }
        table.to_string()
    })?)
}

async fn xdp_status(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let request = v1::GetQuicpipeStatusRequest::default();
    let status = settings.open().await?.get_quicpipe_status(request).await?.into_inner();
    let xdp = status.xdp.ok_or_else(|| Failure::NotFound("this node runs a release without XDP support".to_owned()))?;
    let status = XdpStatus { state: xdp.state, ways: xdp.ways, counts: xdp.counts.into_iter().collect() };
    Ok(output.one(&status, || {
        let mut table = Table::properties();
        table.property("state", &status.state).property("flow entries", count(status.ways));
        for (name, counted) in &status.counts {
            table.property(&name.replace('_', " "), count(*counted));
        }
        table.to_string()
    })?)
}

fn token(args: &TokenArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let file = settings.own_file(args.key_file.as_deref(), "quicpipe-tokens.key", "key", "--key-file")?;
    let key = TokenKey::load_or_make(&file).map_err(|error| Failure::Failed(anyhow::Error::new(error).context("--key-file")))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut claims = Claims::new(&args.subject, (now + Duration::from_secs(args.days * 24 * 3600)).as_secs());
    claims.tenant.clone_from(&args.tenant);
    claims.peers.clone_from(&args.let_in);
    (claims.max_regs, claims.max_pps, claims.max_bps) = (args.registrations, args.packets_per_second, args.bytes_per_second);
    claims.tenant_regs = args.tenant_registrations;
    (claims.tenant_pps, claims.tenant_bps) = (args.tenant_packets_per_second, args.tenant_bytes_per_second);
    claims.open_ingress = args.open_ingress;
    let token = Token { token: key.sign(&claims), public_key: key.public() };
    let shown = if args.public_key { &token.public_key } else { &token.token };
    Ok(output.one(&token, || shown.clone())?)
}
