//! Finds nodes of a backup's fleet that still run, because a restore beside them would split the fleet.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use futures::StreamExt;
use rustls::server::Acceptor;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use crate::base::failure::Failure;
use crate::base::output::one_line;
use crate::base::quote;
use crate::client::connection::SERVER_NAME;
use crate::install::config::{Config, key};
use crate::install::setup::hairpin::bind_addresses;
use crate::install::setup::own_port;
use crate::install::setup::proxy::is_proxied;
use crate::operate::backup::unsealed::{Server, Unsealed};

/// How long to dial, and to listen for, surviving nodes. A node redials a lost member at least every 2 s.
const WAIT: Duration = Duration::from_secs(3);
/// The timeout for each connection, because unrelated hosts connect too.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a peer to close the connection. It is shorter than a node's handshake timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const DIALS_MAX: usize = 64;

/// Fails if a node of the backup answers, or if any node dials the mesh port in `config`. The second test also finds nodes that
/// joined after the backup.
pub(super) async fn check(backup: &Unsealed, name: &str, config: &Config, file: &Path) -> Result<(), Failure> {
    let evidence = if let Some((survivor, address)) = answering(backup).await {
        if survivor == name {
            return Err(anyhow!(
                "{name} still answers at {address}, so nothing was changed. To move it, `causeway join` this server and run `causeway \
                 node leave {}`; or stop it first. If another program answers there, add --force",
                quote::operand(name)
            )
            .into());
        }
        format!("{survivor} still answers at {address}")
    } else if let Ok(Some(source)) = timeout(WAIT, dialling(config.get(key::MESH_LISTEN))).await {
        format!("a node at {source} still dials this server")
    } else {
        return Ok(());
    };
    let mut server = backup.servers.get(name).cloned().unwrap_or_default();
    let host = config.get(key::ADVERTISE_HOST_NAME);
    if server.pinned_host != host {
        server.pinned_host = None;
    }
    if let Some(relay) = server.record.as_mut().and_then(|record| record.relay.as_mut()) {
        relay.host_name = host.unwrap_or_default();
    }
    Err(anyhow!(
        "{}, so nothing was changed: its state is newer than the backup, and a restore would form a second fleet. Join it instead:

    causeway raft recover --accept-loss    # on that node, only if `causeway cluster status` shows no quorum
    causeway token join    # on a voter
{}

If that is not a node of this fleet, add --force",
        one_line(&evidence),
        rejoining(&config.get(key::NAME).unwrap_or_default(), &server, file)
    )
    .into())
}

/// The indented commands that bring a lost server back into a running fleet.
pub(super) fn rejoining(name: &str, server: &Server, file: &Path) -> String {
    let record = server.record.clone().unwrap_or_default();
    let mut words: Vec<String> = server.host().into_iter().cloned().collect();
    let mut add = |flag: &str, value: String| words.extend([flag.to_owned(), value]);
    add("--name", name.to_owned());
    match record.region {
        Some(region) => {
            add("--region", region.code);
            add("--region-id", region.id.to_string());
        }
        None => add("--region", super::config::region_of(name).unwrap_or("CODE").to_owned()),
    }
    if let Some(relay) = record.relay.filter(|relay| relay.derp_port != u32::from(DERP_PORT_DEFAULT)) {
        add("--port", relay.derp_port.to_string());
    }
    let words: Vec<String> = words.iter().map(|word| quote::shell(word)).collect();
    let join = format!("    causeway join - {} --yes", words.join(" "));
    let name = quote::shell(name);
    if let Some(config) = server.config.parse().ok().filter(is_proxied) {
        let own_port = own_port::of(&config).map(|port| format!(" --own-port {port}")).unwrap_or_default();
        return format!("{join}{own_port} --proxy nginx    # or caddy; on the server of {name}");
    }
    if server.pinned_host.is_none() {
        return format!("{join}    # on the server of {name}");
    }
    let file = quote::path(file);
    format!(
        "{join} --self-signed    # on the server of {name}\n    causeway cluster restore {file} --node {name}    # there too, for its old pin"
    )
}

/// The name and address of a node whose mesh port is open.
async fn answering(backup: &Unsealed) -> Option<(String, String)> {
    let records = backup.servers.values().filter_map(|server| server.record.clone());
    let dials = futures::stream::iter(records).map(async |record| {
        let stream = timeout(WAIT, causeway_dial::connect(&record.mesh_addr)).await.ok()?.ok()?;
        // A node waits for a TLS `ClientHello`. A forwarder such as docker-proxy also accepts the connection, but closes it if
        // nothing is behind it.
        let is_closed = matches!(timeout(CLOSE_TIMEOUT, stream.peek(&mut [0])).await, Ok(Ok(0) | Err(_)));
        (!is_closed).then_some((record.name, record.mesh_addr))
    });
    dials.buffer_unordered(DIALS_MAX).filter_map(std::future::ready).next().await
}

/// Waits at `listen` for a node's TLS `ClientHello`, and returns its source address. A failure to bind is ignored here, because
/// the node reports it when it starts.
async fn dialling(listen: Option<SocketAddr>) -> Option<IpAddr> {
    let listener = TcpListener::bind(&*bind_addresses(listen?)).await.ok()?;
    loop {
        let (stream, source) = listener.accept().await.ok()?;
        if let Ok(Ok(handshake)) = timeout(HELLO_TIMEOUT, LazyConfigAcceptor::new(Acceptor::default(), stream)).await
            && handshake.client_hello().server_name() == Some(SERVER_NAME)
        {
            return Some(source.ip().to_canonical());
        }
    }
}
