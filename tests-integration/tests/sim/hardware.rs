//! Network, disks and clocks of the simulated machines. turmoil carries the bytes and adds delay; the faults are applied here.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, SystemTime};

use causeway_control::WallClock;
use causeway_control::{ByteStream, Simulator};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::runtime::{Handle, Id};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::kernel::{Dial, Sockets};

pub(crate) const MESH_PORT: u16 = 7443;
const SYNC_TIME: Duration = Duration::from_millis(4);

pub(crate) fn host_name(machine: usize) -> String {
    format!("n{machine}")
}

#[derive(Clone, Default)]
pub(crate) struct Hardware(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) now: Duration,
    pub(crate) machines: Vec<Machine>,
    /// Pairs (from, to) for which connections stall and dials time out.
    cuts: BTreeSet<(usize, usize)>,
    /// Pairs between which control messages pass, but no packets.
    black_holes: BTreeSet<(usize, usize)>,
    stalled: Vec<Waker>,
    runtimes: HashMap<Id, usize>,
    last_writer: usize,
}

#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) dir: PathBuf,
    pub(crate) clock_offset_s: i64,
    pub(crate) disk: Disk,
    /// When the faulty disk first refused a write or held back a sync.
    pub(crate) disk_failed_at: Option<Duration>,
    pub(crate) port: u16,
    pub(crate) sockets: Option<Sockets>,
    dials: Option<mpsc::Sender<Dial>>,
    powered_off: bool,
    synced: Option<LogEnd>,
    syncing: Vec<PendingSync>,
    sync_wanted: Arc<Notify>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Disk {
    #[default]
    Sound,
    Full,
    ReadOnly,
    /// Syncs of the log do not finish.
    Stalled,
}

impl Machine {
    pub(crate) const fn refuses_writes(&self) -> bool {
        matches!(self.disk, Disk::Full | Disk::ReadOnly)
    }

    pub(crate) fn with_dir(dir: PathBuf) -> Self {
        Self { dir, port: MESH_PORT, ..Self::default() }
    }
}

/// The newest file of a Raft log, and its length.
type LogEnd = (PathBuf, u64);

/// What a sync makes durable, and the callback that acknowledges it.
type PendingSync = (Option<LogEnd>, Box<dyn FnOnce() + Send>);

pub(crate) fn log_end(data_dir: &Path) -> Option<LogEnd> {
    let files = std::fs::read_dir(data_dir.join("raft/0/log")).ok()?.map(|entry| entry.unwrap().path());
    let newest = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).max()?;
    let length = newest.metadata().unwrap().len();
    Some((newest, length))
}

impl State {
    pub(crate) fn can_dial(&self, from: usize, to: usize) -> bool {
        !self.cuts.contains(&(from, to)) && !self.machines[to].powered_off
    }

    pub(crate) fn has_cuts(&self) -> bool {
        !self.cuts.is_empty() || !self.black_holes.is_empty()
    }

    pub(crate) fn carries_packets(&self, from: usize, to: usize) -> bool {
        self.can_dial(from, to) && !self.black_holes.contains(&(from, to))
    }

    pub(crate) fn drop_packets(&mut self, one: usize, other: usize) {
        self.black_holes.extend([(one, other), (other, one)]);
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
        self.black_holes.clear();
        self.stalled.drain(..).for_each(Waker::wake);
    }

    /// Keeps `fraction` of the log's unsynced tail, which usually tears a record.
    pub(crate) fn power_off(&mut self, machine: usize, fraction: f64) {
        let machine = &mut self.machines[machine];
        machine.powered_off = true;
        if let (Some((file, synced)), Some((newest, written))) = (machine.synced.take(), log_end(&machine.dir))
            && file == newest
            && synced < written
        {
            let kept = synced + ((written - synced) as f64 * fraction) as u64;
            std::fs::File::options().write(true).open(file).unwrap().set_len(kept).unwrap();
        }
    }

    fn current(&self) -> usize {
        self.runtimes[&Handle::current().id()]
    }
}

impl Hardware {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Prepares the sockets for the next boot of the machine's kernel, and returns the connections that it accepts.
    pub(crate) fn listen(&self, machine: usize) -> mpsc::Receiver<DuplexStream> {
        let ((dial, dials), (accepted, backlog)) = (mpsc::channel(1024), mpsc::channel(1024));
        let machine = &mut self.lock().machines[machine];
        (machine.dials, machine.sockets) = (Some(dial), Some(Sockets { port: machine.port, dials, accepted }));
        backlog
    }

    fn holds_back_sync(&self, machine: usize) -> bool {
        let mut state = self.lock();
        let (now, machine) = (state.now, &mut state.machines[machine]);
        if machine.disk == Disk::Stalled {
            machine.disk_failed_at.get_or_insert(now);
        }
        machine.disk == Disk::Stalled
    }

    /// Makes the current runtime that of `machine`, and returns the task that drives its disk.
    pub(crate) fn boot(&self, machine: usize) -> impl Future<Output = ()> + use<> {
        let (hardware, wanted) = (self.clone(), Arc::new(Notify::new()));
        let mut state = self.lock();
        state.runtimes.insert(Handle::current().id(), machine);
        state.stalled.drain(..).for_each(Waker::wake);
        let booted = &mut state.machines[machine];
        (booted.powered_off, booted.synced, booted.syncing) = (false, None, Vec::new());
        booted.disk_failed_at = None;
        booted.sync_wanted = Arc::clone(&wanted);
        async move {
            loop {
                wanted.notified().await;
                let batch = std::mem::take(&mut hardware.lock().machines[machine].syncing);
                tokio::time::sleep(SYNC_TIME).await;
                while !batch.is_empty() && hardware.holds_back_sync(machine) {
                    tokio::time::sleep(25 * SYNC_TIME).await;
                }
                for (end, acknowledge) in batch {
                    hardware.lock().machines[machine].synced = end;
                    acknowledge();
                }
            }
        }
    }

    pub(crate) fn wall_clock(&self, machine: usize) -> WallClock {
        let hardware = self.clone();
        Arc::new(move || {
            let state = hardware.lock();
            let (now, machine) = (state.now, &state.machines[machine]);
            SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000_u64.saturating_add_signed(machine.clock_offset_s)) + now
        })
    }

    fn poll_link(&self, (from, to): (usize, usize), cx: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.can_dial(from, to) {
            return Poll::Ready(());
        }
        state.stalled.push(cx.waker().clone());
        Poll::Pending
    }
}

impl Simulator for Hardware {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let to = addr.trim_start_matches('n').split(':').next().unwrap().parse().unwrap();
        let (hardware, link) = (self.clone(), (self.lock().current(), to));
        let (address, kernel) = (addr.to_owned(), self.lock().machines[link.0].dials.clone().unwrap());
        Box::pin(async move {
            std::future::poll_fn(|cx| hardware.poll_link(link, cx)).await;
            let (reply, connected) = oneshot::channel();
            kernel.send((address, reply)).await.unwrap();
            let socket = connected.await.unwrap()?;
            Ok(Box::new(Connection { hardware, link, socket }) as Box<dyn ByteStream>)
        })
    }

    fn before_write(&self) -> io::Result<()> {
        let mut state = self.lock();
        state.last_writer = state.current();
        let (now, writer) = (state.now, state.last_writer);
        let machine = &mut state.machines[writer];
        if !machine.refuses_writes() {
            return Ok(());
        }
        machine.disk_failed_at.get_or_insert(now);
        Err(if machine.disk == Disk::Full { io::ErrorKind::StorageFull } else { io::ErrorKind::ReadOnlyFilesystem }.into())
    }

    fn before_empty_sync(&self) {
        let mut state = self.lock();
        state.last_writer = state.current();
    }

    fn after_sync(&self, acknowledge: Box<dyn FnOnce() + Send>) {
        let mut state = self.lock();
        let writer = state.last_writer;
        let machine = &mut state.machines[writer];
        machine.syncing.push((log_end(&machine.dir), acknowledge));
        machine.sync_wanted.notify_one();
    }
}

/// The dialling end of a connection. It stalls while its link is cut, as TCP does while it retransmits.
struct Connection {
    hardware: Hardware,
    link: (usize, usize),
    socket: DuplexStream,
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.hardware.poll_link(self.link, cx));
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.hardware.poll_link(self.link, cx));
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
