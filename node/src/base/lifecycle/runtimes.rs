//! The node's two Tokio runtimes: one for control (Raft, accept, TLS handshakes, logins and operators), and one for packets. No
//! other module chooses threads.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};

/// How long blocking calls may still run once all tasks have ended.
const BLOCKING_DEADLINE: Duration = Duration::from_secs(1);

/// How long an idle thread for blocking calls is kept. mimalloc keeps a heap for each thread, and releases its free memory only while
/// that thread allocates, or when it ends. With tokio's 10 s, periodic jobs keep all these threads alive, with several megabytes each.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_millis(20);

/// Both runtimes of a node.
#[derive(Debug)]
pub(crate) struct Runtimes {
    control: Runtime,
    packet: Runtime,
}

impl Runtimes {
    /// Starts their threads.
    ///
    /// # Errors
    /// The system cannot start that many threads.
    pub(crate) fn start(control_threads: usize, packet_threads: usize) -> io::Result<Self> {
        let runtime = |name: &str, threads| {
            Builder::new_multi_thread()
                .worker_threads(threads)
                .thread_name(name)
                .thread_keep_alive(BLOCKING_KEEP_ALIVE)
                .enable_all()
                .build()
        };
        Ok(Self { control: runtime("control", control_threads)?, packet: runtime("packet", packet_threads)? })
    }

    /// The runtime for everything except packet forwarding.
    #[must_use]
    pub(crate) fn control(&self) -> &Handle {
        self.control.handle()
    }

    /// The runtime on which client connections and mesh links run after login.
    #[must_use]
    pub(crate) fn packet(&self) -> &Handle {
        self.packet.handle()
    }

    /// Runs `future` on the control runtime, on this thread.
    pub(crate) fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.control.block_on(future)
    }

    /// Shuts both runtimes down, and aborts any remaining tasks.
    pub(crate) fn stop(self) {
        self.packet.shutdown_timeout(BLOCKING_DEADLINE);
        self.control.shutdown_timeout(BLOCKING_DEADLINE);
    }
}

/// Registers a socket with a runtime's reactor.
///
/// # Errors
/// The socket cannot be registered.
pub(crate) fn adopt(runtime: &Handle, socket: std::net::TcpStream) -> io::Result<TcpStream> {
    let _entered = runtime.enter();
    TcpStream::from_std(socket)
}

/// Moves a socket to another runtime's reactor. A socket whose task runs on a different runtime wakes two threads per event.
pub(crate) fn move_to(runtime: &Handle, socket: TcpStream) -> io::Result<TcpStream> {
    adopt(runtime, socket.into_std()?)
}
