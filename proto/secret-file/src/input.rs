//! Reads files and standard input up to a limit. Input beyond it is refused, never cut.
//!
//! Errors do not name the input, because only the caller knows its flag or field.

#![expect(clippy::disallowed_methods, reason = "this is the bounded reader")]

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Read, Seek};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// The limit for settings, keys, certificates and tokens.
pub const SMALL: usize = 1 << 20;
/// The limit for bundles of root certificates.
pub const BUNDLE: usize = 16 << 20;
/// The limit for the tables that a node stores.
pub const STORED: usize = 1 << 30;

/// The most bytes of a stream that are buffered in memory. The rest goes to a temporary file until it is known to be within the
/// limit.
const IN_MEMORY_MAX: usize = 32 << 20;

static REFUSES_PIPES: AtomicBool = AtomicBool::new(false);

/// Makes all later reads reject pipes and terminals, so that none waits for another process. A node calls this once it has
/// started.
pub fn refuse_pipes() {
    REFUSES_PIPES.store(true, Ordering::Relaxed);
}

/// Reads a file, a pipe or a terminal.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`] beyond `limit` bytes, [`ErrorKind::InvalidInput`] for another kind of file, or any I/O error.
pub fn read(path: impl AsRef<Path>, limit: usize) -> io::Result<Vec<u8>> {
    let mut file = platform::open(path.as_ref())?;
    let metadata = file.metadata()?;
    if metadata.is_file() {
        let len = usize::try_from(metadata.len()).ok().filter(|len| *len <= limit).ok_or_else(|| too_large(limit))?;
        // Enforce the limit while reading too: the file may grow, and files in /proc report no length. The spare byte avoids a
        // reallocation, which would leave a copy of a secret in memory.
        let mut bytes = Vec::with_capacity(len + 1);
        return if read_part(file, limit as u64 + 1, &mut bytes)? > limit { Err(too_large(limit)) } else { Ok(bytes) };
    }
    if !platform::is_pipe(&metadata) && !file.is_terminal() {
        // Try one read: /dev/null then counts as an empty file, and a directory fails with its own error.
        let device = || invalid(&format!("it is a device: expected a file within the limit of {}", size(limit)));
        return if file.read(&mut [0])? == 0 { Ok(Vec::new()) } else { Err(device()) };
    }
    if REFUSES_PIPES.load(Ordering::Relaxed) {
        return Err(invalid("it is not a regular file, and a running node does not wait for a pipe"));
    }
    platform::read_pipe(&file, limit)
}

/// As [`read`], for UTF-8 of at most [`SMALL`] bytes that a program has written.
///
/// # Errors
/// As [`read`], and [`ErrorKind::InvalidData`].
pub fn read_string(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path, SMALL)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error.utf8_error()))
}

/// Reads a stream, such as standard input, to its end.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`] beyond `limit` bytes, or any I/O error.
pub fn read_stream(stream: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let (mut stream, mut bytes) = (stream.take((limit as u64).saturating_add(1)), Vec::new());
    if read_part(&mut stream, IN_MEMORY_MAX as u64, &mut bytes)? == IN_MEMORY_MAX {
        let mut rest = tempfile::tempfile()?;
        io::copy(&mut stream, &mut rest)?;
        if stream.limit() > 0 {
            rest.rewind()?;
            rest.read_to_end(&mut bytes)?;
        }
    }
    if stream.limit() == 0 { Err(too_large(limit)) } else { Ok(bytes) }
}

/// Appends the next `len` bytes, or all that are left. Returns their number.
///
/// # Errors
/// Any I/O error.
pub fn read_part(from: impl Read, len: u64, bytes: &mut Vec<u8>) -> io::Result<usize> {
    from.take(len).read_to_end(bytes)
}

/// Opens a regular file of at most `limit` bytes, for a caller that streams or locks it.
///
/// # Errors
/// As [`read`].
pub fn open(path: impl AsRef<Path>, limit: usize) -> io::Result<File> {
    let file = platform::open(path.as_ref())?;
    match file.metadata()? {
        found if !found.is_file() => Err(invalid("it is not a regular file")),
        found if found.len() > limit as u64 => Err(too_large(limit)),
        _ => Ok(file),
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, why)
}

/// The error for input beyond `limit` bytes.
#[must_use]
pub fn too_large(limit: usize) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("it is too large: the limit is {}", size(limit)))
}

fn size(bytes: usize) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", bytes >> 20),
        10.. => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

#[cfg(unix)]
mod platform {
    use std::os::unix::fs::FileTypeExt;

    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::fs::{Mode, OFlags, fcntl_setfl};

    use super::{File, Path, invalid, io, read_stream};

    /// How long to wait for a writer to open a named pipe. Once there is one, reading has no time limit.
    const WRITER_SECONDS: i64 = 2;

    pub(super) fn open(path: &Path) -> io::Result<File> {
        Ok(rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    pub(super) fn is_pipe(metadata: &std::fs::Metadata) -> bool {
        metadata.file_type().is_fifo()
    }

    pub(super) fn read_pipe(file: &File, limit: usize) -> io::Result<Vec<u8>> {
        // A pipe is ready if it has data, or if a writer has closed it.
        let is_ready = |tv_sec| poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&Timespec { tv_sec, tv_nsec: 0 })) == Ok(1);
        let was_ready = is_ready(WRITER_SECONDS);
        fcntl_setfl(file, OFlags::empty())?;
        let bytes = read_stream(file, limit)?;
        if was_ready || !bytes.is_empty() || is_ready(0) {
            Ok(bytes)
        } else {
            Err(invalid("it is a pipe that no program writes to"))
        }
    }
}

#[cfg(not(unix))]
mod platform {
    pub(super) use super::read_stream as read_pipe;
    use super::{File, Path, io};

    pub(super) fn open(path: &Path) -> io::Result<File> {
        File::open(path)
    }

    pub(super) fn is_pipe(metadata: &std::fs::Metadata) -> bool {
        !metadata.is_dir()
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn a_stream_is_read_whole_or_refused() {
        for limit in [10, IN_MEMORY_MAX - 1, IN_MEMORY_MAX, IN_MEMORY_MAX + 10] {
            let read =
                |len| read_stream(io::repeat(1).take(len as u64), limit).map(|bytes| bytes.len()).map_err(|error| error.kind());
            assert_eq!([read(limit), read(limit + 1)], [Ok(limit), Err(ErrorKind::FileTooLarge)]);
        }
    }

    #[test]
    fn the_pipes_of_a_shell_work_until_they_are_refused() -> io::Result<()> {
        let through_pipe = |bytes: &[u8]| {
            let (reader, mut writer) = io::pipe()?;
            writer.write_all(bytes)?;
            drop(writer);
            read(format!("/dev/fd/{}", reader.as_raw_fd()), 4)
        };
        assert_eq!([through_pipe(b"text")?, through_pipe(b"")?], [&b"text"[..], b""]);
        refuse_pipes();
        assert!(through_pipe(b"text").is_err() && read("/dev/null", 4)?.is_empty());
        Ok(())
    }
}
