//! Standard input and output, for commands that pass data through them.

use std::io::{self, BufRead, IsTerminal, Read};

use tokio::sync::mpsc;

use super::note;
use crate::failure::Failure;

/// The size of one read, and how many reads may be queued.
const CHUNK_LEN: usize = 32 * 1024;
const CHUNKS_MAX: usize = 4;

/// Reads standard input on a thread of its own, which the process does not wait for when it exits: nothing can interrupt a read.
pub(super) fn standard_input() -> io::Result<mpsc::Receiver<io::Result<Vec<u8>>>> {
    let (chunks, input) = mpsc::channel(CHUNKS_MAX);
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let mut stdin = io::stdin().lock();
        loop {
            let mut chunk = vec![0; CHUNK_LEN];
            let read = match stdin.read(&mut chunk) {
                Ok(0) => return,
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

/// Reads a pasted secret: one line from a terminal, or up to `len_max` bytes from a pipe or file.
pub(super) fn read_secret(what: &str, len_max: usize) -> Result<String, Failure> {
    let read = if io::stdin().is_terminal() {
        note(&format!("enter the {what}:"));
        read_line(len_max)
    } else {
        crate::text::read_stdin(len_max)
    };
    read.map_err(|error| Failure::Usage(format!("standard input: {error}")))
}

/// Reads one line of at most `len_max` bytes.
pub(super) fn read_line(len_max: usize) -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(len_max as u64).read_line(&mut line)?;
    Ok(line)
}

/// Lets the reader of standard output see its end while this process still runs.
#[cfg(unix)]
pub(super) fn close_standard_output() -> io::Result<()> {
    Ok(rustix::stdio::dup2_stdout(std::fs::File::open("/dev/null")?)?)
}

/// Safe Rust cannot close a standard handle on Windows, so the reader sees the end only when this process exits.
#[cfg(not(unix))]
pub(super) fn close_standard_output() -> io::Result<()> {
    Ok(())
}
