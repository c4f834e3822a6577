//! Moves bytes between two sockets inside the kernel with `splice(2)`. This takes half the CPU time of copying
//! (`benchmarks.md`).

use std::io;
use std::os::fd::OwnedFd;

use parking_lot::Mutex;
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::base::lifecycle::descriptors::Descriptor;

/// Maximum bytes moved by one `splice` call. A pipe holds less if the bytes arrived in many small packets.
const MOVE_LEN: usize = 256 * 1024;

/// Maximum empty pipes kept for reuse. More are in use only while readers are slow.
const KEPT_MAX: usize = 16;

const FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

/// The kernel buffer between the two sockets.
struct Pipe {
    out: OwnedFd,
    into: OwnedFd,
    _reserved: (Descriptor, Descriptor),
}

/// The pool of empty pipes. Streams share them, because most streams are idle at any time.
static EMPTY: Mutex<Vec<Pipe>> = Mutex::new(Vec::new());

impl Pipe {
    fn take() -> Option<Self> {
        if let Some(pipe) = EMPTY.lock().pop() {
            return Some(pipe);
        }
        let _reserved = Descriptor::reserve().zip(Descriptor::reserve())?;
        let (out, into) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        Some(Self { out, into, _reserved })
    }

    fn give_back(self) {
        let mut empty = EMPTY.lock();
        if empty.len() < KEPT_MAX {
            empty.push(self);
        }
    }
}

/// Waits for bytes on `from`, and moves them all to `to`. Returns their number, 0 at the end of the stream, or `None`
/// if no file descriptors are left for a pipe.
pub(super) async fn pass(from: &TcpStream, to: &TcpStream) -> io::Result<Option<usize>> {
    loop {
        from.readable().await?;
        let Some(pipe) = Pipe::take() else { return Ok(None) };
        let moved = from.try_io(Interest::READABLE, || Ok(splice(from, None, &pipe.into, None, MOVE_LEN, FLAGS)?));
        let mut left = match moved {
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                pipe.give_back();
                continue;
            }
            Err(error) => return Err(error),
        };
        let len = left;
        while left > 0 {
            left -= to.async_io(Interest::WRITABLE, || Ok(splice(&pipe.out, None, to, None, left, FLAGS)?)).await?;
        }
        pipe.give_back();
        return Ok(Some(len));
    }
}
