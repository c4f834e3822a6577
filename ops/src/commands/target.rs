//! What the commands that accept connections through a tx3 relay share: registering, and staying registered.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Address, Caller, ConnectError, Event, Framing, Inbound, LostReason, Options, Peer, Stream};
use causeway_client::{Proxy, Trust};
use causeway_proto::text::{printable, with_causes};
use causeway_proto::time::whole_ms;
use causeway_proto::tx3::RefusalCode;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::Settings;
use crate::failure::Failure;
use crate::output::milliseconds;

/// The ALPN name by which one process asks whether another serves an address.
const PROBE_ALPN: &str = "causeway-probe";
/// A registration that does not answer for this long is left over from a lost connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections at the same time; a relay allows fewer by default.
const CONNECTIONS_MAX: usize = 1024;

const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);

/// Options for relays that speak `framing`, with the proxy of the environment.
pub(super) fn options(framing: Framing) -> Result<Options, Failure> {
    let proxy = Proxy::from_environment().map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(Options { framing, proxy: proxy.map(Arc::new), ..Options::default() })
}

/// Loads the CA file that `--tls-ca`, the environment or the configuration file names. An error says which of them it was.
pub(super) fn configured_trust(flag: Option<&Path>, settings: &Settings) -> Result<Option<Trust>, Failure> {
    let origin = match flag {
        Some(_) => "--tls-ca",
        None if std::env::var_os("CAUSEWAY_TLS_CA").is_some_and(|file| !file.is_empty()) => "CAUSEWAY_TLS_CA",
        None => "configuration file: tls_ca",
    };
    let trust = flag.or(settings.tls_ca.as_deref()).map(Trust::ca_file).transpose();
    trust.map_err(|error| Failure::Usage(format!("{origin}: {error}")))
}

/// With the exit code that says what to do.
pub(super) fn failed(error: &ConnectError) -> Failure {
    let text = with_causes(error);
    match error {
        ConnectError::NoDigest | ConnectError::NoRelay => Failure::Usage(text),
        ConnectError::NoService => Failure::NotFound(text),
        ConnectError::WrongPeer(_) | ConnectError::Settings(_) => Failure::Failed(anyhow::anyhow!(text)),
        ConnectError::Refused { code: RefusalCode::CREDENTIAL_REJECTED, .. } => {
            Failure::Failed(anyhow::anyhow!("{text}: ask the relay's operator for a new one"))
        }
        ConnectError::Refused { code: RefusalCode::CREDENTIAL_REQUIRED, .. } => {
            Failure::Usage(format!("{text}: ask the relay's operator for one, run `causeway login`, and leave out --relay"))
        }
        ConnectError::Transport(causeway_client::ConnectError::Tls { .. }) if text.contains("certificate") => {
            Failure::Unreachable(format!("{text}: set CAUSEWAY_TLS_CA, or use the address from `causeway tx3 relay-address`"))
        }
        _ => Failure::Unreachable(text),
    }
}

/// Prints a message that relays or peers may have a part in.
pub(super) fn note(text: &str) {
    crate::output::note(&printable(text));
}

/// Connects to the service that is being exposed.
pub(super) async fn connect_service(place: &str) -> io::Result<TcpStream> {
    timeout(SERVICE_TIMEOUT, TcpStream::connect(place)).await?
}

/// A registration at a relay.
pub(super) struct Target {
    peer: Peer,
    relay: Address,
    inbound: Inbound,
    /// Held while the process runs.
    _lock: Option<File>,
}

impl Target {
    /// Registers `peer`, which selects the first of `protocols` that an initiator offers.
    pub(super) async fn register(peer: Peer, protocols: Vec<String>, relay: &Address) -> Result<Self, ConnectError> {
        let peer = peer.prefer(protocols.into_iter().chain([PROBE_ALPN.to_owned()]));
        Ok(Self { inbound: peer.bind(relay).await?, peer, relay: relay.clone(), _lock: None })
    }

    /// As [`Self::register`], unless another process serves the address of the identity in `file`. `replace` takes it over.
    pub(super) async fn register_unique(
        peer: Peer,
        protocols: Vec<String>,
        relay: &Address,
        file: &Path,
        replace: bool,
    ) -> Result<Self, Failure> {
        // The lock also covers a process of this user that is cut off from the relay; the probe covers other machines.
        let lock = lock(file, relay);
        if !replace && (lock.is_err() || is_served(&peer, relay).await) {
            return Err(Failure::Usage(format!(
                "another process is already exposing a service with the identity {}, and has its address: pass --identity \
                 with a new file for an address of its own, or --replace to take the address over",
                file.display()
            )));
        }
        let registered = Self::register(peer, protocols, relay).await.map_err(|error| failed(&error))?;
        Ok(Self { _lock: lock.ok().flatten(), ..registered })
    }

    pub(super) const fn address(&self) -> &Address {
        self.inbound.address()
    }

    /// Runs `serve` on `tasks` for each connection, with the initiator's address as text. Returns only if the address is lost permanently.
    pub(super) async fn serve<F>(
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
                    Err(error) => note(&format!("refused {from}: {}", with_causes(&error))),
                }
                drop(slot);
            }));
        }
    }

    async fn next_caller(&mut self) -> Result<Caller, Failure> {
        let mut is_reported = false;
        loop {
            match self.inbound.recv().await {
                Event::Incoming(caller) => return Ok(caller),
                Event::Lost { why: LostReason::Refused(RefusalCode::REPLACED), .. } => self.reclaim().await?,
                Event::Lost { why, .. } if is_revoked(&why) => return Err(Failure::Failed(anyhow::anyhow!(with_causes(&why)))),
                // Reported once for each outage, not for each attempt.
                Event::Lost { why, retry_in } if !is_reported => {
                    let pause = milliseconds(whole_ms(retry_in));
                    note(&format!("the address is unreachable: {}; retrying in {pause}", with_causes(&why)));
                    is_reported = true;
                }
                Event::Regained => {
                    note("the address is reachable again");
                    is_reported = false;
                }
                _ => {}
            }
        }
    }

    /// Registers again if what replaced this registration was only a late attempt of our own.
    async fn reclaim(&mut self) -> Result<(), Failure> {
        if is_served(&self.peer, &self.relay).await {
            return Err(Failure::Failed(anyhow::anyhow!("another process with the same identity has taken over the address")));
        }
        self.inbound = self.peer.bind(&self.relay).await.map_err(|error| failed(&error))?;
        Ok(())
    }
}

const fn is_revoked(why: &LostReason) -> bool {
    let (LostReason::Refused(code) | LostReason::Connect(ConnectError::Refused { code, .. })) = why else { return false };
    matches!(*code, RefusalCode::CREDENTIAL_REJECTED)
}

async fn is_served(peer: &Peer, relay: &Address) -> bool {
    let probe = peer.connect_offering(&relay.with_digest(peer.digest()), &[PROBE_ALPN], PROBE_TIMEOUT).await;
    matches!(probe, Ok(_) | Err(ConnectError::NoService))
}

/// Locks the identity in `file` for use at `relay`. `Ok(None)`: no lock file can be made there.
fn lock(file: &Path, relay: &Address) -> Result<Option<File>, TryLockError> {
    let relay = relay.digest.map_or_else(|| relay.to_string(), |digest| digest.to_string());
    let tag = data_encoding::HEXLOWER.encode(&Sha256::digest(relay)[..4]);
    let Ok(lock) = File::create(file.with_added_extension(format!("{tag}.lock"))) else { return Ok(None) };
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::Error(_)) => Ok(None),
        Err(held) => Err(held),
    }
}
