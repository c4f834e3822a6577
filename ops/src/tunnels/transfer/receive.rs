//! Implements `causeway receive`: connects to the sender with a transfer code, and reconnects until everything is stored.

use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use causeway_client::session::{Abort, Limits, Session};
use causeway_client::{CancellationToken, TaskTracker};
use causeway_proto::transfer::Code;
use tokio::time::sleep;

use super::destination::{Destination, Received};
use super::finder::Finder;
use super::link::{Broken, Link};
use super::meter::{Meter, note};
use super::notice::Stored;
use super::options::ReceiveArgs;
use super::progress::Progress;
use super::protocol;
use super::symlinks::OutsideLinks;
use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::signals::Signals;
use crate::client::connection::Settings;
use crate::tunnels::pasted;

/// The time limits once everything is stored, and only the confirmation to the sender is outstanding.
const CONFIRMING: Limits = Limits::at_first(Duration::from_secs(15));
const TAKEOVER_INTERVAL: Duration = Duration::from_secs(1);

/// Receives files.
///
/// # Errors
/// [`Failure::Usage`] for an invalid code or an existing file, [`Failure::NotFound`] if there is no sender with this code,
/// [`Failure::Unreachable`] if the relay or the sender does not answer.
pub(crate) async fn receive(args: ReceiveArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let code = pasted::read(args.code.as_deref(), "transfer code", |text| {
        Code::parse(text.split_once("causeway receive ").map_or(text, |(_, code)| code))
    })
    .await?;
    let outside_links = match (args.outside_links, args.safe_links) {
        (_, true) => OutsideLinks::RefuseTransfer,
        (true, false) => OutsideLinks::Create,
        (false, false) => OutsideLinks::Skip,
    };
    let destination = Destination::new(args.to, args.overwrite)?.with_code_tag(code.tag()).with_outside_links(outside_links);
    let finder = Finder::new(&code, if args.relay.is_empty() { code.relays() } else { &args.relay }, &args.end, settings)?;
    let limits = Limits::at_first(settings.timeout);
    if destination.is_pipe() {
        // Print the progress to standard error, because standard output may carry the data.
        run(finder, destination, limits, Meter::new(&mut Output::new(output.format(), &mut io::stderr()))).await
    } else {
        run(finder, destination, limits, Meter::new(output)).await
    }
}

async fn run(mut finder: Finder<'_>, destination: Destination, limits: Limits, mut meter: Meter<'_, '_>) -> Result<(), Failure> {
    let signals = Signals::install()?;
    let receiver = Receiver {
        received: Arc::clone(&destination.received),
        is_pipe: destination.is_pipe(),
        destination: Arc::new(Mutex::new(destination)),
        progress: meter.progress.clone(),
        session: Session::new(note),
        uses_tcp: CancellationToken::new(),
        tasks: TaskTracker::new(),
    };
    let received = tokio::select! {
        received = Box::pin(receiver.run(&mut finder, limits, &signals)) => received,
        never = meter.run() => never,
    };
    finder.close().await;
    meter.finish("received", signals.conclude(received))
}

struct Receiver {
    destination: Arc<Mutex<Destination>>,
    received: Received,
    is_pipe: bool,
    progress: Progress,
    session: Session,
    /// Cancelled once the transfer runs over TCP, which needs a second connection to report an abort.
    uses_tcp: CancellationToken,
    tasks: TaskTracker,
}

impl Receiver {
    async fn run(&self, finder: &mut Finder<'_>, limits: Limits, signals: &Signals) -> Result<(String, Stored), Failure> {
        let (peer, sender) = (finder.peer.clone(), finder.sender.clone());
        let side = async {
            self.uses_tcp.cancelled().await;
            self.session.dial_side(&peer, &sender, &[]).await;
            self.session.aborted_by_peer().await
        };
        let stop = async {
            signals.stopped().await;
            self.session.abort(Abort::Here("`causeway receive` was stopped".to_owned()));
            pending().await
        };
        let ended = tokio::select! {
            ended = self.reconnect(finder, limits) => ended,
            reason = side => Err(Broken::by_peer(&reason)),
            never = stop => never,
        };
        // Wait for the writing thread, so that files are not left half moved. Skip this for a pipe, where a write may block
        // forever.
        if !self.is_pipe {
            self.tasks.close();
            self.tasks.wait().await;
            if matches!(ended, Err(Broken::ByPeer(_))) {
                lock(&self.destination).abandon();
            }
        }
        self.received.get().cloned().ok_or_else(|| match ended {
            _ if signals.is_pending() && self.is_pipe => anyhow::anyhow!("stopped before the end of the data").into(),
            _ if signals.is_pending() => {
                anyhow::anyhow!("stopped; the partial file is kept: run the same command to resume").into()
            }
            Err(Broken::Here(failure)) => failure,
            Err(Broken::Lost(why) | Broken::ByPeer(why)) => anyhow::anyhow!(why).into(),
            Ok(()) => anyhow::anyhow!("the transfer ended without a result").into(),
        })
    }

    /// Connects again after each lost connection.
    async fn reconnect(&self, finder: &mut Finder<'_>, mut limits: Limits) -> Result<(), Broken> {
        loop {
            let why = match self.attempt(finder, limits).await {
                Err(Broken::Lost(why)) => why,
                ended => return ended,
            };
            if self.received.get().is_some() {
                limits = CONFIRMING;
            } else if self.progress.snapshot().began.is_some() {
                self.progress
                    .interrupted(why, "resuming; if `causeway send` was restarted, run `causeway receive` with its new code");
                limits = Limits::RESUMING;
            }
        }
    }

    async fn attempt(&self, finder: &mut Finder<'_>, limits: Limits) -> Result<(), Broken> {
        let link = tokio::select! {
            link = self.session.connecting("causeway send", limits, finder.connect(limits)) => link?,
            failure = self.taken_over() => return Err(Broken::Here(failure)),
            reason = self.session.aborted_here() => return Err(Broken::Here(anyhow::anyhow!(reason).into())),
        };
        if matches!(link, Link::Tcp(..)) {
            self.uses_tcp.cancel();
        }
        self.progress.connected(link.transport());
        let (connection, destination, progress) = (link.quic(), Arc::clone(&self.destination), self.progress.clone());
        let take = move |wire: &mut _| protocol::take(&mut lock(&destination), wire, &progress);
        tokio::select! {
            taken = link.run(&self.tasks, &self.session, take) => taken,
            never = finder.maintain(connection.as_ref(), &self.progress) => never,
        }
    }

    async fn taken_over(&self) -> Failure {
        loop {
            if let Err(failure) = lock(&self.destination).release() {
                return failure;
            }
            sleep(TAKEOVER_INTERVAL).await;
        }
    }
}

fn lock(destination: &Mutex<Destination>) -> MutexGuard<'_, Destination> {
    destination.lock().unwrap_or_else(PoisonError::into_inner)
}
