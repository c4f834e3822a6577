//! The control plane's network and disk access: the operating system's, or a simulator's in the simulation tests.
//!
//! Time needs no entry here, because all timers are tokio's and the wall clock is passed in.

use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Handle, RuntimeFlavor};

/// A byte stream to another node.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> ByteStream for T {}

/// Replaces the network and injects disk faults, for every node in the process.
pub trait Simulator: Send + Sync {
    /// Opens a connection from the node whose runtime makes the call.
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

    /// Called on a node's runtime before each write to its data directory.
    ///
    /// # Errors
    /// The error that the write fails with.
    fn before_write(&self) -> io::Result<()>;

    /// Called instead of [`Self::before_write`] before a sync that writes nothing, which succeeds on a full disk.
    fn before_empty_sync(&self) {}

    /// The preceding write to the Raft log was synced. Raft learns of that when `acknowledge` is called.
    fn after_sync(&self, acknowledge: Box<dyn FnOnce() + Send>);
}

#[cfg(any(test, feature = "testing"))]
pub(crate) static SIMULATOR: std::sync::OnceLock<Box<dyn Simulator>> = std::sync::OnceLock::new();

#[cfg(any(test, feature = "testing"))]
pub(crate) fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().map(Box::as_ref)
}

#[cfg(not(any(test, feature = "testing")))]
pub(crate) const fn simulator() -> Option<&'static dyn Simulator> {
    None
}

/// Connects to `HOST:PORT`, with Nagle's algorithm off.
pub(crate) async fn connect(addr: &str) -> io::Result<Box<dyn ByteStream>> {
    if let Some(simulator) = simulator() {
        return simulator.connect(addr).await;
    }
    let socket = causeway_dial::connect(addr).await?;
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}

/// Fails if the simulator wants the next write to fail.
pub(crate) fn before_write() -> io::Result<()> {
    simulator().map_or(Ok(()), Simulator::before_write)
}

/// Runs work that may block on another thread. A simulation runs it inline, which keeps the order of events reproducible.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    if simulator().is_some() {
        return Ok(work());
    }
    Ok(tokio::task::spawn_blocking(work).await?)
}

/// Runs a short disk operation for a synchronous caller. If the disk stalls, the runtime's other tasks, including logins,
/// continue on another thread. The caller must hold no lock that they need.
pub fn on_disk<T>(work: impl FnOnce() -> T) -> T {
    let is_worker = tokio::task::try_id().is_some()
        && Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_worker { tokio::task::block_in_place(work) } else { work() }
}
