//! Standard input and output, for commands that pass data through them.

use std::io::{self, Read};
use std::time::Duration;

use tokio::sync::mpsc;

use super::signals::Signals;

/// The size of one read, and how many reads may be queued.
const CHUNK_LEN: usize = 32 * 1024;
const CHUNKS_MAX: usize = 4;

/// How long to wait for a signal after standard input ends. A signal to a pipeline reaches all its processes within this time.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);

pub(crate) type Chunks = mpsc::Receiver<io::Result<Vec<u8>>>;

pub(crate) fn standard_input() -> io::Result<Chunks> {
    read_on_thread(|| true)
}

/// Reads standard input, and closes the channel only if the data is complete. After a signal the channel stays open, because the
/// signal has also killed the producer and cut its output short.
pub(crate) fn complete_input(signals: Signals) -> io::Result<Chunks> {
    read_on_thread(move || {
        #[expect(clippy::disallowed_methods, reason = "no event says that a signal will not come")]
        std::thread::sleep(SIGNAL_SKEW);
        !signals.is_pending()
    })
}

/// Reads standard input on a thread. The process does not wait for that thread when it exits, because a read cannot be
/// interrupted.
fn read_on_thread(may_end: impl Fn() -> bool + Send + 'static) -> io::Result<Chunks> {
    let (chunks, input) = mpsc::channel(CHUNKS_MAX);
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let mut stdin = io::stdin().lock();
        loop {
            let mut chunk = vec![0; CHUNK_LEN];
            let read = match stdin.read(&mut chunk) {
                Ok(0) if may_end() => return,
                Ok(0) => return std::mem::forget(chunks),
                Ok(len) => {
                    chunk.truncate(len);
                    Ok(chunk)
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => Err(error),
            };
            let failed = read.is_err();
            if chunks.blocking_send(read).is_err() || failed {
                return;
            }
        }
    })?;
    Ok(input)
}

/// Lets the reader of standard output see its end while this process still runs.
#[cfg(unix)]
pub(crate) fn close_standard_output() -> io::Result<()> {
    Ok(rustix::stdio::dup2_stdout(std::fs::File::open("/dev/null")?)?)
}

/// Safe Rust cannot close a standard handle on Windows, so the reader sees the end only when this process exits.
#[cfg(not(unix))]
pub(crate) fn close_standard_output() -> io::Result<()> {
    Ok(())
}
