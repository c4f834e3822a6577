//! `causeway turbo`: byte streams through networks that cut connections.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_client::tunnel::Channel;
use causeway_client::turbo::{Stream, Tunnel, TunnelError, load_or_make_key};
use causeway_client::{CancellationToken, ConfigError, ConnectError, Proxy, TaskTracker};
use causeway_proto::text::with_causes;
use causeway_proto::turbo::dialect::ClientKey;
use causeway_proto::turbo::mesh::SessionName;
use causeway_rpc::wire::v1;
use serde::Serialize;
use tokio::time::timeout;

use super::registered::{Place, all};
use crate::base::failure::Failure;
use crate::base::output::{Output, Table, timestamp};
use crate::cli::args::{TurboCommand, TurboConnectArgs, TurboKeyArgs};
use crate::client::connection::Settings;
use crate::tunnels::byte_stream::{self, Remote};

/// How long what was said last may take to arrive.
const FAREWELL_TIME: Duration = Duration::from_secs(6);

/// Stock programs say nothing to whom they do not understand.
const NOTHING_SAID: &str = "the stream closed before any data arrived";

#[derive(Serialize)]
struct OwnId {
    id: String,
    identity_file: PathBuf,
}

/// A session, and the node that has it.
#[derive(Serialize)]
struct Known {
    session: String,
    #[serde(flatten)]
    place: Place,
}

fn table(sessions: &[Known]) -> Table {
    let mut table = Table::new(["SESSION", "NODE", "REGION", "SINCE (UTC)"]);
    for Known { session, place } in sessions {
        table.row([session.clone(), place.node.clone(), place.region.clone(), timestamp(place.registered_us)]);
    }
    table
}

/// Does it.
///
/// # Errors
/// As the command that was given.
pub(crate) async fn run(command: TurboCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        TurboCommand::Connect(args) => connect(args, settings).await,
        TurboCommand::Id { key } => {
            let identity_file = key_file(&key, settings)?;
            let id = key_in(&identity_file)?.id().to_string();
            Ok(output.one(&OwnId { id: id.clone(), identity_file }, || id)?)
        }
        TurboCommand::Ls => {
            let name = |key: &[u8]| key.try_into().ok().map(|bytes| SessionName::from_bytes(bytes).to_string());
            let sessions = all(settings, v1::KeySpace::Session).await?.into_iter();
            let mut sessions: Vec<_> = sessions.filter_map(|(key, place)| Some(Known { session: name(&key)?, place })).collect();
            sessions.sort_by_key(|known| known.place.registered_us);
            Ok(output.list(&sessions, table)?)
        }
    }
}

/// Connects, and passes on what comes until both sides have ended.
///
/// # Errors
/// [`Failure::Unreachable`] if node or service do not answer, [`Failure::NotFound`] if there is no such service for us, [`Failure::Failed`] if
/// somebody else answers.
async fn connect(args: TurboConnectArgs, settings: &Settings) -> Result<(), Failure> {
    let (tasks, cancel, listen) = (TaskTracker::new(), CancellationToken::new(), args.listen);
    let done = byte_stream::run(Way::new(args, settings, &tasks, &cancel)?, listen).await;
    // Nobody holds the session any more: it ends once the node has heard all.
    tasks.close();
    drop(timeout(FAREWELL_TIME, tasks.wait()).await);
    done
}

/// To a service of a node.
struct Way {
    tunnel: Tunnel,
    node: String,
    service: String,
    timeout: Duration,
}

impl Way {
    fn new(
        args: TurboConnectArgs,
        settings: &Settings,
        tasks: &TaskTracker,
        cancel: &CancellationToken,
    ) -> Result<Self, Failure> {
        let node = args.address.to_string();
        let mut tunnel = Tunnel::to(args.address);
        if let Some(version) = args.stock {
            tunnel = tunnel.stock_dialect(version, false);
        } else {
            tunnel = tunnel.key(key_in(&key_file(&args.key, settings)?)?).in_websocket();
            if let Some(trust) = crate::tunnels::target::configured_trust(args.tls_ca.as_deref(), settings)? {
                tunnel = tunnel.trust(trust);
            }
            if let Some(proxy) = Proxy::from_environment().map_err(|error| Failure::Usage(error.to_string()))? {
                tunnel = tunnel.proxy(proxy);
            }
        }
        let service = args.service.unwrap_or_default();
        // Behind a listener, a new connection waits for as long as the session tries to resume.
        let timeout = if args.listen.is_some() { Duration::MAX } else { settings.timeout };
        Ok(Self { tunnel: tunnel.start(tasks, cancel), node, service, timeout })
    }

    /// Why the last attempt to reach the node failed, after a colon.
    fn cause(&self) -> String {
        self.tunnel.failure().map(|failure| format!(": {}", with_causes(&*failure))).unwrap_or_default()
    }
}

impl Remote for Way {
    type Stream = Stream;

    fn explain(&self, error: &io::Error, was_silent: bool) -> String {
        if was_silent { format!("{NOTHING_SAID}: {error}") } else { format!("{error}{}", self.cause()) }
    }

    async fn open(&self) -> Result<Channel<Stream>, Failure> {
        match timeout(self.timeout, self.tunnel.connect_checked(&self.service)).await {
            Ok(connected) => connected.map_err(failed),
            Err(_) => Err(Failure::Unreachable(format!("timed out connecting to {}{}", self.node, self.cause()))),
        }
    }
}

fn key_file(args: &TurboKeyArgs, settings: &Settings) -> Result<PathBuf, Failure> {
    settings.own_file(args.identity.as_deref(), "turbo.key", "key", "--identity")
}

fn key_in(file: &Path) -> Result<ClientKey, Failure> {
    load_or_make_key(file).map_err(|error| Failure::Failed(anyhow::Error::new(error).context("--identity")))
}

/// With the exit code that says what to do.
fn failed(error: TunnelError) -> Failure {
    let text = with_causes(&error);
    match error {
        TunnelError::Name(_) => Failure::Usage(text),
        TunnelError::Unknown(_) => Failure::NotFound(format!(
            "{text}: the node must list the service in turbo.services and your id in turbo.clients; `causeway turbo id` \
             prints your id"
        )),
        TunnelError::Connect(error) if matches!(*error, ConnectError::Tls { .. }) => Failure::Failed(anyhow::anyhow!(
            "{text}: for a private CA pass --tls-ca, and for a self-signed node append /sha256-raw:HEX to its address"
        )),
        TunnelError::Connect(error) if matches!(*error, ConnectError::Config(ConfigError::NoSystemRoots(_))) => {
            Failure::Usage(text)
        }
        _ => Failure::Unreachable(text),
    }
}
