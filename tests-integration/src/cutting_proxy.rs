//! A TCP proxy that cuts connections and drops packets, deterministically for a given seed. It tests the protocols that must
//! survive such faults.

mod faults;
mod losses;
#[cfg(test)]
mod tests;

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::faults::{Cut, Direction, Faults, How};

/// How long a peer may keep sending after it was sent a FIN. Closing earlier would cause a reset.
const LINGER: Duration = Duration::from_secs(1);

/// What can happen to all connections at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Open connections are closed.
    Reset,
    /// Open connections stay open, and never carry anything again.
    Abandon,
    /// No connection carries anything, new ones included.
    Freeze,
    /// Ends a freeze.
    Thaw,
}

/// The proxy. Dropping it closes every connection.
#[derive(Debug)]
pub struct CuttingProxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    seed: u64,
    state: Mutex<State>,
    outage: watch::Sender<Outage>,
    cancel: CancellationToken,
}

#[derive(Debug)]
struct State {
    /// The targets, which get connections round-robin.
    targets: Vec<SocketAddr>,
    faults: Faults,
    /// The number of connections accepted.
    connections: u64,
    /// The server's side of the connection that was cut last, if it is kept.
    held: Option<TcpStream>,
    bytes_per_second: Option<u32>,
}

impl CuttingProxy {
    /// Listens at `listen`, and forwards each connection to `target`.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn start(listen: SocketAddr, target: SocketAddr, faults: Faults, seed: u64) -> std::io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let address = listener.local_addr()?;
        let state = Mutex::new(State { targets: vec![target], faults, connections: 0, held: None, bytes_per_second: None });
        let shared = Arc::new(Shared { seed, state, outage: watch::Sender::new(Outage::Thaw), cancel: CancellationToken::new() });
        let tasks = TaskTracker::new();
        tasks.spawn(shared.clone().accept(listener, tasks.clone()));
        Ok(Self { address, shared })
    }

    /// Where it listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The number of connections accepted, including those that were then refused.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.shared.state.lock().connections
    }

    /// Sends further connections to these targets, round-robin.
    ///
    /// # Panics
    /// `targets` is empty.
    pub fn lead_to(&self, targets: &[SocketAddr]) {
        assert!(!targets.is_empty(), "connections must go somewhere");
        self.shared.state.lock().targets = targets.to_vec();
    }

    /// Sets the faults for further connections. Open ones are unaffected.
    pub fn change(&self, faults: Faults) {
        self.shared.state.lock().faults = faults;
    }

    /// Limits what each client receives from now on, also on open connections.
    pub fn limit(&self, bytes_per_second: Option<u32>) {
        self.shared.state.lock().bytes_per_second = bytes_per_second;
    }

    /// Applies `outage` now.
    pub fn strike(&self, outage: Outage) {
        self.shared.outage.send_replace(outage);
    }
}

impl Drop for CuttingProxy {
    fn drop(&mut self) {
        self.shared.cancel.cancel();
    }
}

impl Shared {
    async fn accept(self: Arc<Self>, listener: TcpListener, tasks: TaskTracker) {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.cancel.cancelled() => return,
            };
            let Ok((client, _)) = accepted else { continue };
            let (faults, number, target) = {
                let mut state = self.state.lock();
                state.connections += 1;
                let turn = state.connections as usize % state.targets.len();
                (state.faults.clone(), state.connections, state.targets[turn])
            };
            let (shared, outages) = (self.clone(), self.outage.subscribe());
            tasks.spawn(async move {
                tokio::select! {
                    () = under_outages(outages, shared.relay(client, target, &faults, number)) => {}
                    () = shared.cancel.cancelled() => {}
                }
            });
        }
    }

    async fn relay(&self, mut client: TcpStream, target: SocketAddr, faults: &Faults, number: u64) {
        let cut = faults.cut(self.seed, number);
        if cut.is_refused {
            sleep(faults.stall).await;
            return close(client, faults.how).await;
        }
        let Ok(mut server) = TcpStream::connect(target).await else { return };
        // A carrier's packets are small, so disable Nagle's algorithm.
        let _ = (client.set_nodelay(true).is_ok(), server.set_nodelay(true).is_ok());
        let is_cut = {
            let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
            let rate = || self.state.lock().bytes_per_second;
            let after = async {
                match cut.after {
                    Some(after) => sleep(after).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                is_cut = forward(from_client, to_server, Direction::ToServer, faults, &cut, || None) => is_cut,
                is_cut = forward(from_server, to_client, Direction::ToClient, faults, &cut, rate) => is_cut,
                () = after => true,
            }
        };
        if is_cut {
            sleep(faults.stall).await;
        }
        let server = if is_cut && faults.hold_old { self.state.lock().held.replace(server) } else { Some(server) };
        tokio::join!(close(client, faults.how), async {
            if let Some(server) = server {
                close(server, faults.how).await;
            }
        });
    }
}

/// Runs `relay` whenever no outage affects it.
async fn under_outages(mut outages: watch::Receiver<Outage>, relay: impl Future<Output = ()>) {
    let (mut relay, mut is_abandoned) = (std::pin::pin!(relay), false);
    loop {
        let is_frozen = *outages.borrow() == Outage::Freeze;
        tokio::select! {
            () = &mut relay, if !is_frozen && !is_abandoned => return,
            _ = outages.changed() => match *outages.borrow() {
                Outage::Reset => return,
                Outage::Abandon => is_abandoned = true,
                Outage::Freeze | Outage::Thaw => {}
            },
        }
    }
}

/// Forwards data until the connection is due to be cut, which returns `true`, or until a peer closes it.
async fn forward(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    direction: Direction,
    faults: &Faults,
    cut: &Cut,
    rate: impl Fn() -> Option<u32>,
) -> bool {
    let limit = cut.bytes.filter(|(counted, _)| *counted == direction).map_or(u64::MAX, |(_, bytes)| bytes);
    let mut from = from.take(limit);
    let copied = if faults.mute == Some(direction) {
        copy(&mut from, &mut sink()).await.map(drop)
    } else if faults.loss > 0.0 {
        losses::forward(&mut from, &mut to, direction, faults.loss, cut.seed).await
    } else {
        copy_at(rate, &mut from, &mut to).await
    };
    copied.is_ok() && from.limit() == 0
}

async fn copy_at(
    rate: impl Fn() -> Option<u32>,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 8192];
    while let len @ 1.. = from.read(&mut buffer).await? {
        to.write_all(&buffer[..len]).await?;
        if let Some(bytes_per_second) = rate() {
            sleep(Duration::from_secs(len as u64) / bytes_per_second).await;
        }
    }
    Ok(())
}

async fn close(mut stream: TcpStream, how: How) {
    match how {
        // With a zero linger time, dropping the socket sends a reset.
        How::Rst => drop(stream.set_zero_linger()),
        How::Fin => {
            if stream.shutdown().await.is_ok() {
                drop(timeout(LINGER, copy(&mut stream, &mut sink())).await);
            }
        }
    }
}
