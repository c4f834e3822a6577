//! Measures what the process's TCP sockets put on the wire, from the kernel's counters and so without work per packet.
//!
//! A dump of all sockets gives the counters of open connections, and the kernel broadcasts the final ones of each that closes.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::dataplane::networks::frame_header_len;
use crate::dataplane::pump::tcp_info::TcpSent;
use crate::server::listener::round_trips::cookie_of;
use crate::server::listener::sock_diag::{self, Socket};

/// The kernel's cookies (unique socket IDs) of outgoing connections that have not been counted yet. They are recorded when
/// dialling, because a closed socket can no longer be traced to its process.
static DIALLED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());
const DIALLED_MAX: usize = 100_000;

/// A connection whose closing was missed is forgotten after this long.
///
/// Absence from one dump is not enough, because a connection that was reset appears in no dump although its socket may still be
/// open.
const UNSEEN_MAX: Duration = Duration::from_secs(3600);

/// The bytes of TCP options that a SYN has beyond those of other segments.
const SYN_OPTIONS_LEN: u64 = 8;

#[derive(Debug)]
struct Connection {
    counted: TcpSent,
    seen: Instant,
}

#[derive(Debug, Default)]
struct State {
    total: u64,
    listeners: HashSet<SocketAddr>,
    /// The known connections, by cookie.
    connections: HashMap<u64, Connection>,
    /// While a dump runs: the connections that have closed, and whose entries in it are therefore stale.
    closed: Option<HashSet<u64>>,
}

#[derive(Debug)]
pub(super) struct Sockets {
    metrics_port: Option<u16>,
    closings: OwnedFd,
    /// The inodes of other processes' sockets in the last dump. Locked before `state`, for a whole dump.
    foreign: Mutex<HashSet<u32>>,
    state: Mutex<State>,
}

impl Sockets {
    /// Starts counting from zero. Blocks.
    pub(super) fn new(metrics_port: Option<u16>) -> io::Result<Self> {
        let sockets =
            Self { metrics_port, closings: sock_diag::subscribe()?, foreign: Mutex::default(), state: Mutex::default() };
        // Connections of the previous process may linger on the same ports, with counters that include everything they sent.
        sockets.measure()?;
        sockets.state.lock().total = 0;
        causeway_client::dialled::observe(|socket| {
            let mut dialled = DIALLED.lock();
            dialled.extend(cookie_of(socket));
            if dialled.len() > DIALLED_MAX {
                dialled.pop_first();
            }
        });
        Ok(sockets)
    }

    /// Returns the bytes sent so far. Blocks.
    pub(super) fn measure(&self) -> io::Result<u64> {
        let mut foreign = self.foreign.lock();
        self.state.lock().closed = Some(HashSet::new());
        let dumped = self.count_open(&mut foreign);
        self.state.lock().closed = None;
        dumped?;
        while self.read_closing().is_ok() {}
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.connections.retain(|_, connection| now.duration_since(connection.seen) < UNSEEN_MAX);
        Ok(state.total)
    }

    fn count_open(&self, foreign: &mut HashSet<u32>) -> io::Result<()> {
        let (uid, mut unknown) = (rustix::process::geteuid().as_raw(), Vec::new());
        sock_diag::read_all(|socket| {
            if !self.count(&mut self.state.lock(), &socket, false) {
                unknown.push(socket);
            }
        })?;
        let candidates = unknown.iter().filter(|socket| socket.uid == uid && socket.inode != 0);
        let candidates: HashSet<u32> = candidates.map(|socket| socket.inode).collect();
        let own = if candidates.is_subset(foreign) { HashSet::new() } else { own_inodes()? };
        *foreign = &candidates - &own;
        // A dump lists listeners before their connections, so `count` knows a listener by the time it sees what that has
        // accepted.
        for socket in &unknown {
            self.count(&mut self.state.lock(), socket, own.contains(&socket.inode));
        }
        Ok(())
    }

    /// Adds what `socket` has sent since it was last seen. Returns false if it is not known to be this process's.
    fn count(&self, state: &mut State, socket: &Socket, is_own: bool) -> bool {
        let Socket { cookie, local, remote, .. } = *socket;
        if socket.is_listening {
            state.listeners.extend(is_own.then_some(local));
            return state.listeners.contains(&local);
        }
        // Skip traffic from the host to itself. Loopback traffic other than metrics does count, because a proxy on this host may
        // forward it.
        let stays_on_host =
            local.ip() == remote.ip() && (!local.ip().to_canonical().is_loopback() || Some(local.port()) == self.metrics_port);
        let is_stale = state.closed.as_ref().is_some_and(|closed| closed.contains(&cookie));
        let is_own = DIALLED.lock().remove(&cookie) || is_own;
        let Some(sent) = socket.sent.filter(|_| !stays_on_host && !is_stale) else { return true };
        let header_len = frame_header_len(remote.ip()) + sent.header_len;
        let before = if let Some(connection) = state.connections.get(&cookie) {
            connection.counted
        } else {
            let accepts = |at: &SocketAddr| at.port() == local.port() && (at.ip().is_unspecified() || at.ip() == local.ip());
            let is_accepted = state.listeners.iter().any(accepts);
            if !is_accepted && !is_own {
                return false;
            }
            // The SYN-ACK is sent before an accepted socket exists, so the socket's counters omit it.
            state.total += SYN_OPTIONS_LEN + if is_accepted { header_len } else { 0 };
            TcpSent::default()
        };
        // The kernel zeroes the counters of a socket that it disconnects.
        if let (Some(bytes), 1..) = (sent.bytes.checked_sub(before.bytes), sent.segments) {
            state.total += bytes + u64::from(sent.segments.wrapping_sub(before.segments)) * header_len;
            state.connections.insert(cookie, Connection { counted: sent, seen: Instant::now() });
        }
        true
    }

    fn read_closing(&self) -> io::Result<()> {
        sock_diag::read_closed(&self.closings, |socket| {
            let mut state = self.state.lock();
            if self.count(&mut state, &socket, false) {
                state.connections.remove(&socket.cookie);
                if let Some(closed) = &mut state.closed {
                    closed.insert(socket.cookie);
                }
            }
        })
    }

    /// Counts connections as they close. Returns only after an error.
    pub(super) async fn follow(&self) -> io::Result<()> {
        #[expect(deprecated, reason = "an `OwnedFd` stays open; the replacement is unsafe code")]
        let closings = AsyncFd::new(self.closings.try_clone()?)?;
        loop {
            closings.async_io(Interest::READABLE, |_| self.read_closing()).await?;
        }
    }
}

/// The inodes of this process's sockets.
fn own_inodes() -> io::Result<HashSet<u32>> {
    let inode = |entry: std::fs::DirEntry| {
        std::fs::read_link(entry.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    Ok(std::fs::read_dir("/proc/self/fd")?.flatten().filter_map(inode).collect())
}
