//! Implements `causeway send`: prints a transfer code, and serves receivers until one has stored everything.

use std::future::pending;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use causeway_client::quicpipe::Peer;
use causeway_client::session::{KEEPALIVE, Session};
use causeway_client::{CancellationToken, TaskTracker};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::exclude::Excludes;
use super::link::{Broken, Link};
use super::listener::{HANDSHAKES_MAX, Listener, accept_quic, accept_tcp};
use super::meter::{Meter, note};
use super::notice::Stored;
use super::options::SendArgs;
use super::progress::Progress;
use super::source::Source;
use super::{STDIO, and_more, protocol, quic};
use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::quote;
use crate::base::signals::Signals;
use crate::base::stdio::complete_input;
use crate::client::connection::Settings;
use crate::tunnels::expiry;

/// When a second receiver connects, how long to let packets in flight arrive before checking whether the first is still active.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// If the first receiver is silent for this long after `SETTLE_TIME`, the second one replaces it.
const DISPLACED_AFTER: Duration = KEEPALIVE.saturating_mul(3);
const ACTIVITY_INTERVAL: Duration = Duration::from_millis(100);

const BUSY: &str = "another receiver is using this code";

/// Sends a file, a directory or standard input to the first receiver that gets all of it.
///
/// # Errors
/// [`Failure::Unreachable`] if the relay does not answer. Other failures if a file or a setting is invalid.
pub(crate) async fn send(args: SendArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let (signals, session, mut meter) = (Signals::install()?, Session::new(note), Meter::new(output));
    let paths = [std::slice::from_ref(&args.file), &args.more].concat();
    let prepare = async {
        let source = session.announcing(|| "listing the files".to_owned(), open(paths.clone(), &args.exclude, &signals)).await?;
        let listener = Box::pin(Listener::open(args.relay, args.fleet.as_deref(), &args.end, settings));
        Ok::<_, Failure>((source, session.announcing(|| "waiting for a relay".to_owned(), listener).await?))
    };
    let (source, mut listener) = tokio::select! {
        prepared = prepare => prepared?,
        _ = signals.stopped() => return Err(stopped()),
    };
    if let Some(tree) = source.tree() {
        tree.excludes.unused().for_each(|pattern| note(&format!("--exclude {pattern} matches nothing")));
        meter.progress.report(&tree.notices);
    }

    if let Some(warning) = listener.tcp.as_ref().and_then(|target| expiry::warning(target.peer().relays()?)) {
        note(&warning);
    }

    let text = listener.code.expose_text();
    // Add `--tls-ca` to the printed command only if TCP is unavailable. Over TCP the receiver verifies only the sender, but QUIC
    // needs the relay's CA.
    let trust = args.end.tls_ca.as_ref().or(settings.tls_ca.as_ref()).filter(|_| listener.tcp.is_none());
    let trust = trust.into_iter().flat_map(|file| ["--tls-ca".to_owned(), file.display().to_string()]);
    let words = ["causeway", "receive"].map(str::to_owned).into_iter().chain(trust);
    let quoted = words.map(|word| quote::shell(&word));
    let printed = meter.ready(&text, &source.offer(), &quoted.collect::<Vec<_>>().join(" "));

    let (source, progress) = (Arc::new(Mutex::new(source)), meter.progress.clone());
    let sender = Sender { source, progress, session, tasks: TaskTracker::new(), relay_only: args.end.relay_only };
    let sent = match printed {
        Ok(()) => tokio::select! {
            sent = sender.run(&mut listener, &signals) => sent,
            never = meter.run() => never,
        },
        Err(error) => Err(error.into()),
    };
    if let Some(end) = listener.quic {
        end.close().await;
    }
    meter.finish("sent", signals.conclude(sent).map(|stored| (and_more(&paths), stored)))
}

async fn open(paths: Vec<PathBuf>, excludes: &[String], signals: &Signals) -> Result<Source, Failure> {
    if matches!(&paths[..], [path] if path.as_os_str() == STDIO) {
        if !excludes.is_empty() {
            return Err(Failure::Usage("--exclude does not apply to standard input".to_owned()));
        }
        return Ok(Source::stream(complete_input(signals.clone()).map_err(anyhow::Error::new)?));
    }
    let excludes = Excludes::parse(excludes)?;
    tokio::task::spawn_blocking(move || Source::files(&paths, excludes)).await.map_err(anyhow::Error::new)?
}

fn stopped() -> Failure {
    Failure::Failed(anyhow::anyhow!("stopped; the file was not delivered"))
}

struct Sender {
    /// One connection uses it at a time.
    source: Arc<Mutex<Source>>,
    progress: Progress,
    session: Session,
    tasks: TaskTracker,
    relay_only: bool,
}

impl Sender {
    async fn run(&self, listener: &mut Listener, signals: &Signals) -> Result<Stored, Failure> {
        let ((arrivals, receivers), cancel) = (mpsc::channel(HANDSHAKES_MAX), CancellationToken::new());
        let _ends_handshakes = cancel.clone().drop_guard();
        let (peer, derp) = listener.quic.as_mut().map(|end| (&end.peer, &mut end.derp)).unzip();
        let mut failure = None;
        let fail = async {
            let over_tcp = accept_tcp(listener.tcp.take(), arrivals.clone(), self.session.clone(), (&self.tasks, &cancel));
            let reason = tokio::select! {
                _ = signals.stopped() => {
                    failure = Some(stopped());
                    "`causeway send` was stopped".to_owned()
                }
                failed = accept_quic(peer.zip(derp), &arrivals) => failure.insert(failed).to_string(),
                failed = over_tcp => failure.insert(failed).to_string(),
                reason = self.session.aborted_here() => reason,
            };
            // `close` returns false if no side connection delivered the reason to the receiver. Then keep running, so that the
            // data connection can deliver it.
            if self.session.close(&reason).await { Failure::Failed(anyhow::anyhow!(reason)) } else { pending().await }
        };
        let sent = tokio::select! {
            sent = self.serve(receivers, peer) => sent,
            failed = fail => Err(failed),
        };
        self.session.close("another receiver has used this code").await;
        sent.map_err(|failed| failure.unwrap_or(failed))
    }

    /// Serves one receiver at a time, until one has stored everything.
    async fn serve(&self, mut receivers: mpsc::Receiver<Link>, peer: Option<&Peer>) -> Result<Stored, Failure> {
        let (mut waiting, mut has_noted_tcp) = (None, false);
        loop {
            let link = match waiting.take() {
                Some(link) => link,
                None => tokio::select! {
                    Some(link) = receivers.recv() => link,
                    reason = self.session.aborted_here() => return Err(Failure::Failed(anyhow::anyhow!(reason))),
                },
            };
            if peer.is_some() && matches!(link, Link::Tcp(..)) && !std::mem::replace(&mut has_noted_tcp, true) {
                quic::note_unused("the receiver has connected over TCP: see the output of `causeway receive`");
            }
            let displaced = self.refuse_others(link.activity(), &mut receivers, &mut waiting);
            let why = tokio::select! {
                ended = self.transfer(link, peer) => match ended {
                    Ok(stored) => return Ok(stored),
                    Err(Broken::Here(failure)) => return Err(failure),
                    Err(Broken::Lost(why) | Broken::ByPeer(why)) => why,
                },
                () = displaced => "the receiver does not respond".to_owned(),
            };
            self.progress.interrupted(why, "waiting for `causeway receive` to reconnect");
        }
    }

    /// Refuses new receivers while the current one shows `activity`. If the current one is silent, returns with the new one in
    /// `waiting`: it may be the same receiver, after a network change or a restart.
    async fn refuse_others(&self, activity: impl Fn() -> u64, receivers: &mut mpsc::Receiver<Link>, waiting: &mut Option<Link>) {
        loop {
            *waiting = receivers.recv().await;
            sleep(SETTLE_TIME).await;
            let before = activity();
            let heard = async {
                while activity() == before {
                    sleep(ACTIVITY_INTERVAL).await;
                }
            };
            if timeout(DISPLACED_AFTER, heard).await.is_err() {
                return;
            }
            if let Some(link) = waiting.take() {
                note("refused a second receiver");
                self.tasks.spawn(link.reset(BUSY));
            }
        }
    }

    async fn transfer(&self, link: Link, peer: Option<&Peer>) -> Result<Stored, Broken> {
        let connection = link.quic();
        self.progress.connected(link.transport());
        let direct = async {
            if let Some((peer, connection)) = peer.zip(connection.as_ref()).filter(|_| !self.relay_only)
                && let Ok(stream) = connection.accept_bi().await
            {
                peer.go_direct(connection, stream, |address| self.progress.set_direct(address)).await;
            }
            pending().await
        };
        let (source, progress) = (Arc::clone(&self.source), self.progress.clone());
        let give =
            move |wire: &mut _| protocol::give(&mut source.lock().unwrap_or_else(PoisonError::into_inner), wire, &progress);
        tokio::select! {
            given = link.run(&self.tasks, &self.session, give) => given,
            never = direct => never,
        }
    }
}
