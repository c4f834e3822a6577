//! Registers at a tx3 relay and stays registered, for the commands that accept connections. tx3 calls the accepting end the
//! target, and the connecting end the initiator.

use std::collections::HashSet;
use std::fs::{File, TryLockError};
use std::io;
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_client::session::{PROBE_ALPN, retry};
use causeway_client::tx3::{Address, Caller, ConnectError, Event, Framing, Inbound, LostReason, Options, Peer, Stream};
use causeway_client::{Proxy, Trust};
use causeway_proto::text::with_causes;
use causeway_proto::tx3::RefusalCode;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::base::failure::{Failure, certificate_error};
use crate::base::output::note;
use crate::client::connection::Settings;

/// Time limit for probing an existing registration of this identity. One that does not answer is left over from a lost
/// connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent connections. A relay allows fewer by default.
const CONNECTIONS_MAX: usize = 1024;

/// A credential counts as revoked after this many rejections in a row. A single rejection may come from a node whose state lags.
const REJECTIONS_MAX: u32 = 5;
/// Delay before registering again. It prevents a busy loop if a relay closes every registration at once.
const REBIND_DELAY: Duration = Duration::from_millis(100);

const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);

/// Options for relays that speak `framing`, with the proxy of the environment.
pub(crate) fn options(framing: Framing) -> Result<Options, Failure> {
    let proxy = Proxy::from_environment().map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(Options { framing, proxy: proxy.map(Arc::new), ..Options::default() })
}

/// Loads the CA file that `--tls-ca`, the environment or the configuration file names. An error says which of them it was.
pub(crate) fn configured_trust(flag: Option<&Path>, settings: &Settings) -> Result<Option<Trust>, Failure> {
    let origin = match flag {
        Some(_) => "--tls-ca",
        None if std::env::var_os("CAUSEWAY_TLS_CA").is_some_and(|file| !file.is_empty()) => "CAUSEWAY_TLS_CA",
        None => "configuration file: tls_ca",
    };
    let trust = flag.or(settings.tls_ca.as_deref()).map(Trust::ca_file).transpose();
    trust.map_err(|error| Failure::Usage(format!("{origin}: {error}")))
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Rejected(String);

/// Whether a relay has rejected the credential, as revoked, expired or unknown.
pub(super) fn is_rejection(failure: &Failure) -> bool {
    matches!(failure, Failure::Failed(error) if error.is::<Rejected>())
}

/// Converts a connection error to a failure with the matching exit code.
pub(crate) fn failed(error: &ConnectError) -> Failure {
    let text = with_causes(error);
    match error {
        ConnectError::NoDigest | ConnectError::NoRelay => Failure::Usage(text),
        ConnectError::NoService => Failure::NotFound(text),
        ConnectError::WrongPeer(_) | ConnectError::Settings(_) => Failure::Failed(anyhow::anyhow!(text)),
        ConnectError::Refused { code: RefusalCode::CREDENTIAL_REJECTED, .. } => {
            let text = format!("{text}: ask the relay's operator for a new one, or to extend an expired invitation");
            Failure::Failed(Rejected(text).into())
        }
        ConnectError::Refused { code: RefusalCode::CREDENTIAL_REQUIRED, .. } => {
            Failure::Usage(format!("{text}: ask the relay's operator for one, and run `causeway login`"))
        }
        ConnectError::Transport(causeway_client::ConnectError::Tls { source, .. }) if certificate_error(source).is_some() => {
            Failure::Unreachable(format!("{text}: set CAUSEWAY_TLS_CA, or use the address from `causeway tx3 relay-address`"))
        }
        _ => Failure::Unreachable(text),
    }
}

/// Connects to the service that is being exposed.
pub(crate) async fn connect_service(place: &str) -> io::Result<TcpStream> {
    timeout(SERVICE_TIMEOUT, causeway_client::tunnel::connect_service(place)).await?
}

/// A registration at a relay.
pub(crate) struct Target {
    peer: Peer,
    relay: Address,
    inbound: Inbound,
    /// Held while the process runs.
    _lock: Option<File>,
}

impl Target {
    /// Registers `peer`, which selects the first of `protocols` that an initiator offers.
    pub(crate) async fn register(peer: Peer, protocols: Vec<String>, relay: &Address) -> Result<Self, ConnectError> {
        let peer = serving(peer, protocols);
        Ok(Self { inbound: peer.bind(relay).await?, peer, relay: relay.clone(), _lock: None })
    }

    /// As [`Self::register`], unless another process serves the address of the identity in `file`. `replace` takes it over.
    /// If it `waits`, it retries until a relay accepts it or rejects its credential.
    pub(crate) async fn register_unique(
        peer: Peer,
        protocols: Vec<String>,
        relay: &Address,
        file: &Path,
        replace: bool,
        waits: bool,
    ) -> Result<Self, Failure> {
        // The lock also covers a process of this user that is cut off from the relay; the probe covers other machines.
        let (lock, peer) = (lock(file, relay), serving(peer, protocols));
        let inbound = if replace || lock.is_ok() { bind(&peer, relay, replace, waits).await? } else { None };
        let inbound = inbound.ok_or_else(|| {
            Failure::Usage(format!(
                "another process is already exposing a service with the identity {}, and has its address: pass --identity \
                 with a new file for an address of its own, or --replace to take the address over",
                file.display()
            ))
        })?;
        Ok(Self { peer, relay: relay.clone(), inbound, _lock: lock.ok().flatten() })
    }

    /// Replaces the registration with one that uses `options` and `relay`. Open streams are not interrupted.
    pub(crate) async fn register_again(&mut self, options: Options, relay: &Address) -> Result<(), Failure> {
        self.peer = self.peer.clone().with_options(options);
        self.relay = relay.clone();
        self.rebind(true).await
    }

    async fn rebind(&mut self, replace: bool) -> Result<(), Failure> {
        let inbound = bind(&self.peer, &self.relay, replace, true).await?;
        self.inbound.replace(inbound.context("another process with the same identity has taken over the address")?);
        Ok(())
    }

    pub(crate) const fn peer(&self) -> &Peer {
        &self.peer
    }

    pub(crate) const fn address(&self) -> &Address {
        self.inbound.address()
    }

    /// Runs `serve` on `tasks` for each connection, with the initiator's address as text. Returns only if the address is lost permanently.
    pub(crate) async fn serve<F>(
        &mut self,
        (tasks, cancel): (&TaskTracker, &CancellationToken),
        serve: impl Fn(Stream, String) -> F + Clone + Send + 'static,
    ) -> Failure
    where
        F: Future<Output = ()> + Send,
    {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let caller = match self.next_caller().await {
                Ok(caller) => caller,
                Err(failure) => return failure,
            };
            let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
                note("refused a connection: too many open streams");
                continue;
            };
            let serve = serve.clone();
            tasks.spawn(cancel.clone().run_until_cancelled_owned(async move {
                let from = caller.origin().map_or_else(|| "a peer".to_owned(), |origin| origin.to_string());
                match caller.accept().await {
                    Ok(stream) if stream.service() == Some(PROBE_ALPN) => {}
                    Ok(stream) => serve(stream, from).await,
                    // Initiators try several relays at once, and abandon the slower attempts.
                    Err(ConnectError::Closed { .. }) => {}
                    Err(error) => note(&format!("refused {from}: {}", with_causes(&error))),
                }
                drop(slot);
            }));
        }
    }

    async fn next_caller(&mut self) -> Result<Caller, Failure> {
        loop {
            let why = match self.inbound.recv().await {
                Event::Incoming(caller) => return Ok(caller),
                Event::Lost { why, .. } => why,
                _ => continue,
            };
            if matches!(why, LostReason::Refused(RefusalCode::CREDENTIAL_REJECTED)) {
                return Err(Failure::Failed(anyhow::anyhow!(with_causes(&why))));
            }
            note(&format!("the address is unreachable: {}; retrying", with_causes(&why)));
            sleep(REBIND_DELAY).await;
            // The registration that replaced this one may be only a delayed attempt by this process. Probe the address, and
            // register again unless another process serves it.
            let is_replaced = matches!(why, LostReason::Refused(RefusalCode::REPLACED));
            self.rebind(!is_replaced).await?;
            note("the address is reachable again");
        }
    }
}

fn serving(peer: Peer, protocols: Vec<String>) -> Peer {
    peer.prefer(protocols.into_iter().chain([PROBE_ALPN.to_owned()]))
}

/// Registers `peer`. Returns `None` if another process serves its address, unless this one is to `replace` that.
async fn bind(peer: &Peer, relay: &Address, replace: bool, waits: bool) -> Result<Option<Inbound>, Failure> {
    let attempt = || async { if !replace && is_served(peer, relay).await { Ok(None) } else { peer.bind(relay).await.map(Some) } };
    let (mut rejections, mut announced) = (0, HashSet::new());
    let limit = |error: &ConnectError| {
        let is_rejected = matches!(error, ConnectError::Refused { code: RefusalCode::CREDENTIAL_REJECTED, .. });
        rejections = if is_rejected { rejections + 1 } else { 0 };
        if !waits || rejections == REJECTIONS_MAX {
            return Duration::ZERO;
        }
        // Report each kind of error once, not on every attempt.
        if !is_rejected && announced.insert(discriminant(error)) {
            note(&format!("waiting for a relay: {}", with_causes(error)));
        }
        Duration::MAX
    };
    retry(attempt, limit).await.map_err(|error| failed(&error))
}

async fn is_served(peer: &Peer, relay: &Address) -> bool {
    let probe = peer.connect_offering(&relay.with_digest(peer.digest()), &[PROBE_ALPN], PROBE_TIMEOUT).await;
    matches!(probe, Ok(_) | Err(ConnectError::NoService))
}

/// The lock of the identity in `file`, for the relay with this digest or address.
pub(super) fn lock_file(file: &Path, relay: &str) -> PathBuf {
    let tag = data_encoding::HEXLOWER.encode(&Sha256::digest(relay)[..4]);
    file.with_added_extension(format!("{tag}.lock"))
}

/// Locks the identity in `file` for use at `relay`. `Ok(None)`: no lock file can be made there.
fn lock(file: &Path, relay: &Address) -> Result<Option<File>, TryLockError> {
    let relay = relay.digest.map_or_else(|| relay.to_string(), |digest| digest.to_string());
    let Ok(lock) = File::create(lock_file(file, &relay)) else { return Ok(None) };
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::Error(_)) => Ok(None),
        Err(held) => Err(held),
    }
}
