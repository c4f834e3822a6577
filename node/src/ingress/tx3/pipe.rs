//! Bytes moved from one socket to another inside the kernel, by `splice(2)`. Measured, that takes half of the CPU that copying takes
//! (`benchmarks.md`).

use std::io;
use std::os::fd::OwnedFd;

use parking_lot::Mutex;
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::base::lifecycle::descriptors::Descriptor;

/// Most bytes moved at once. A pipe takes less if they came in many small packets.
const MOVE_LEN: usize = 256 * 1024;

/// Empty pipes that are kept. More are in use only while readers are slow.
const KEPT_MAX: usize = 16;

const FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

/// What bytes go through from one socket to the next.
struct Pipe {
    out: OwnedFd,
    into: OwnedFd,
    _reserved: (Descriptor, Descriptor),
}

/// Empty ones, for whoever moves bytes next: streams are many, and most of them wait.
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

/// Waits until bytes are there, moves them, and waits until the other socket has taken them all. 0: `from` has ended; `None`: there are no files
/// left for a pipe.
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
