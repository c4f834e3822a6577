//! Where a transfer goes: files that appear only when they are complete, or a pipe. It keeps its progress across connections.

use std::fs::OpenOptions;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::{Content, Manifest};
use causeway_secret_file::atomic_file;
use sha2::{Digest, Sha256};

use super::hash::{Hash, Hasher};
use super::meter::note;
use super::notice::{Notice, Notices, Stored};
use super::obstacle::Cause;
use super::plan::{Target, step};
use super::progress::{Progress, show_offer};
use super::staging::{Request, Staging};
use super::symlinks::OutsideLinks;
use super::wire::{Stopped, Wire};
use super::{STDIO, and_more, file_failure, shown};
use crate::base::failure::Failure;
use crate::base::output::bytes;
use crate::base::output::one_line;

/// The location and result of a complete transfer. It is set even if the sender has not received the confirmation.
pub(super) type Received = Arc<OnceLock<(String, Stored)>>;

pub(super) struct Destination {
    to: Option<PathBuf>,
    overwrite: bool,
    outside_links: OutsideLinks,
    /// Identifies the transfer code. Release 0.1.0 put this tag in the file name of a partial download.
    code_tag: Option<String>,
    content: Option<Incoming>,
    pub(super) received: Received,
}

/// The content that has arrived so far.
pub(super) struct Incoming {
    /// The hash of the manifest, to detect a sender that offers other files after reconnecting.
    id: Hash,
    name: String,
    sink: Sink,
    is_stream: bool,
    len: u64,
    hash: Hasher,
}

enum Sink {
    Pipe(Box<dyn Write + Send>),
    Files(Box<Staging>),
    Complete,
}

impl Destination {
    /// Fails early if `to` cannot be used.
    pub(super) fn new(to: Option<PathBuf>, overwrite: bool) -> Result<Self, Failure> {
        let destination = Self {
            to,
            overwrite,
            outside_links: OutsideLinks::Skip,
            code_tag: None,
            content: None,
            received: Received::default(),
        };
        if let Some(path) = destination.to.as_ref().filter(|path| !path.is_dir() && !destination.is_pipe()) {
            if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
                return Err(Failure::NotFound(format!("--to {}: no such directory", path.display())));
            }
            let path = resolve_descriptor(path);
            step(&Content::File(0), &Target::Path(path.clone()), &path, overwrite)
                .map_err(|obstacle| obstacle.of_root(overwrite).refusal())?;
        }
        Ok(destination)
    }

    /// Enables resuming a partial download that release 0.1.0 left for the transfer code with this tag.
    pub(super) fn with_code_tag(self, tag: String) -> Self {
        Self { code_tag: Some(tag), ..self }
    }

    pub(super) fn with_outside_links(self, outside_links: OutsideLinks) -> Self {
        Self { outside_links, ..self }
    }

    /// Whether `--to` is standard output, a named pipe or a character device. These are written into, never replaced.
    pub(super) fn is_pipe(&self) -> bool {
        self.to.as_ref().is_some_and(|to| to.as_os_str() == STDIO || to.metadata().is_ok_and(|metadata| is_stream(&metadata)))
    }

    /// Returns the content to append to: what an earlier connection or process has received, or else a new, empty one.
    pub(super) fn open(
        &mut self,
        offer: &Offer,
        manifest: Manifest,
        wire: &Wire,
        progress: &Progress,
    ) -> Result<&mut Incoming, Stopped> {
        let mut id = Sha256::new();
        serde_json::to_writer(&mut id, manifest.entries()).map_err(|error| Failure::Failed(error.into()))?;
        let id = id.finalize().into();
        let content = match self.content.take() {
            Some(Incoming { sink: Sink::Files(staging), .. }) if !staging.lock.reacquire() => return Err(taken_over().into()),
            Some(content) if content.id == id => content,
            Some(_) => return Err(Failure::Failed(anyhow::anyhow!("the sender now offers other files than before")).into()),
            None => {
                show_offer(offer, &manifest);
                self.begin(offer, manifest, id, wire, progress)?
            }
        };
        Ok(self.content.insert(content))
    }

    fn begin(&self, offer: &Offer, manifest: Manifest, id: Hash, wire: &Wire, progress: &Progress) -> Result<Incoming, Stopped> {
        let incoming = |name, sink| Incoming { id, name, sink, is_stream: offer.is_stream, len: 0, hash: Hasher::default() };
        if let Some(pipe) = self.to.as_ref().filter(|_| self.is_pipe()) {
            if offer.entries.is_some() {
                let why = format!("--to {} takes a single file, but the sender offers more: name a directory", pipe.display());
                return Err(Failure::Usage(why).into());
            }
            let name = if pipe.as_os_str() == STDIO { "standard output".to_owned() } else { pipe.display().to_string() };
            progress.set_activity("waiting for a reader of the named pipe");
            return Ok(incoming(name, Sink::Pipe(open_pipe(pipe)?)));
        }
        let links: Notices = manifest.entries().iter().filter_map(Notice::outside_link).collect();
        if self.outside_links != OutsideLinks::Skip {
            progress.report(&links);
        }
        if self.outside_links == OutsideLinks::RefuseTransfer
            && let Some(link) = links.first()
        {
            let why = format!("{link}, so --safe-links refuses the transfer: leave the link out with `causeway send --exclude`");
            return Err(Failure::Failed(anyhow::anyhow!(one_line(&why))).into());
        }
        let target = match &self.to {
            Some(path) if !path.is_dir() && manifest.roots().count() == 1 => Target::Path(resolve_descriptor(path)),
            Some(path) if path.is_file() => {
                let why = format!("--to {} is a file, but the sender offers several entries: name a directory", shown(path));
                return Err(Failure::Failed(anyhow::anyhow!(why)).into());
            }
            directory => {
                let directory = directory.clone().unwrap_or_default();
                std::fs::create_dir_all(&directory).map_err(|error| Cause::Unwritable(error).at(&directory).refusal())?;
                Target::Directory(directory)
            }
        };
        let request = Request { target, to: self.to.as_deref(), overwrite: self.overwrite, outside_links: self.outside_links };
        let staging = Staging::open(manifest, offer.bytes, request, wire, progress)?;
        progress.report(&staging.notices);
        let targets = staging.targets();
        let mut incoming = incoming(and_more(&targets), Sink::Files(Box::new(staging)));
        progress.set_activity("reading what has already arrived");
        while incoming.keep(wire)? > 0 {}
        if let Some((tag, target)) = self.code_tag.as_ref().zip(targets.first()).filter(|_| offer.entries.is_none()) {
            incoming.adopt(&target.with_added_extension(format!("{tag}.part")), offer.bytes)?;
        }
        Ok(incoming)
    }

    /// Unlocks the staging directory, so that another receiver can take over while this one is disconnected. Fails if another
    /// receiver has taken over.
    pub(super) fn release(&self) -> Result<(), Failure> {
        match &self.content {
            Some(Incoming { sink: Sink::Files(staging), .. }) if !staging.lock.release() => Err(taken_over()),
            _ => Ok(()),
        }
    }

    /// Gives up a stream whose sender has ended, because nothing can resume it.
    pub(super) fn abandon(&mut self) {
        if let Some(Incoming { sink: Sink::Files(staging), is_stream: true, .. }) = self.content.take()
            && staging.lock.reacquire()
        {
            staging.abandon();
        }
    }

    /// Puts the content in its place if it has the hash of what was `sent`, and discards it otherwise.
    pub(super) fn complete(&mut self, mut sent: Stored, progress: &Progress) -> Result<&Stored, Failure> {
        let content = self.content.as_mut().ok_or_else(|| anyhow::anyhow!("no transfer has begun"))?;
        let is_intact = content.hash() == sent.hash;
        match std::mem::replace(&mut content.sink, Sink::Complete) {
            Sink::Files(staging) if is_intact => sent.notices.append(&mut staging.commit(progress)?),
            Sink::Files(staging) => staging.discard(),
            Sink::Pipe(_) | Sink::Complete => {}
        }
        if !is_intact {
            let why =
                "checksum mismatch: the file may have changed during the transfer; the received copy was deleted, so try again";
            return Err(Failure::Failed(anyhow::anyhow!(why)));
        }
        Ok(&self.received.get_or_init(|| (content.name.clone(), sent)).1)
    }
}

/// Resolves a name such as `/dev/stdout` to the file behind it. Unlike other symbolic links at the destination, these belong to
/// the system and must not be replaced.
fn resolve_descriptor(to: &Path) -> PathBuf {
    let is_descriptor =
        atomic_file::parent(to).canonicalize().is_ok_and(|dir| dir == Path::new("/dev") || dir.starts_with("/proc"));
    if is_descriptor { to.canonicalize().unwrap_or_else(|_| to.to_owned()) } else { to.to_owned() }
}

fn taken_over() -> Failure {
    Failure::Failed(anyhow::anyhow!("the partial download was taken over by another `causeway receive`, or removed"))
}

impl Incoming {
    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn hash(&self) -> Hash {
        self.hash.hash()
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let failed = |why: String| file_failure(Path::new(&self.name), why);
        match &mut self.sink {
            Sink::Pipe(pipe) => pipe.write_all(bytes).and_then(|()| pipe.flush()).map_err(|error| failed(error.to_string()))?,
            Sink::Files(staging) => staging.write(bytes)?,
            Sink::Complete => return Err(failed("the sender sent more after the end".to_owned())),
        }
        self.hash.update(bytes);
        self.len += bytes.len() as u64;
        Ok(())
    }

    /// Imports and removes the partial download that release 0.1.0 left at `path`, if there is one. The imported bytes are
    /// verified against the sender's hash like all others.
    fn adopt(&mut self, path: &Path, offered: u64) -> Result<(), Failure> {
        let Some(kept) = path.symlink_metadata().ok().filter(std::fs::Metadata::is_file) else { return Ok(()) };
        let failed = |error: io::Error| file_failure(path, error);
        let mut file = std::fs::File::open(path).map_err(failed)?;
        if matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock)) {
            return Err(file_failure(path, "another `causeway receive` is writing this file"));
        }
        if (self.len..=offered).contains(&kept.len()) {
            file.seek(io::SeekFrom::Start(self.len)).map_err(failed)?;
            let mut buffer = vec![0; 1 << 16];
            while let len @ 1.. = file.read(&mut buffer).map_err(failed)? {
                self.write(&buffer[..len])?;
            }
        }
        drop(file);
        std::fs::remove_file(path).map_err(failed)
    }

    /// Starts again at offset 0, because what has arrived is not the start of what the sender has.
    pub(super) fn restart(&mut self) -> Result<(), Failure> {
        if self.is_stream && matches!(self.sink, Sink::Files(_)) {
            note(&format!("replacing {} of an earlier download of {}: this stream differs", bytes(self.len), self.name));
        }
        (self.len, self.hash) = (0, Hasher::default());
        self.sink.files()?.rewind()
    }

    /// See [`Staging::kept_files`].
    pub(super) fn kept_files(&mut self, wire: &Wire) -> Result<Vec<(usize, u64, Hash)>, Stopped> {
        self.sink.files().map_or(Ok(Vec::new()), |staging| staging.kept_files(wire))
    }

    /// See [`Staging::keep`].
    pub(super) fn keep(&mut self, wire: &Wire) -> Result<u64, Stopped> {
        self.sink.files()?.keep(&mut self.hash, wire).inspect(|len| self.len += len)
    }

    /// See [`Staging::skip`].
    pub(super) fn skip(&mut self, why: &str) -> Result<u64, Failure> {
        self.sink.files()?.skip(why).inspect(|len| self.len += len)
    }
}

impl Sink {
    fn files(&mut self) -> Result<&mut Staging, Failure> {
        match self {
            Self::Files(staging) => Ok(staging),
            _ => Err(Failure::Failed(anyhow::anyhow!("the sender cannot resume, and the output cannot be taken back"))),
        }
    }
}

fn open_pipe(path: &Path) -> Result<Box<dyn Write + Send>, Failure> {
    if path.as_os_str() == STDIO {
        return Ok(Box::new(io::stdout()));
    }
    Ok(Box::new(OpenOptions::new().write(true).open(path).map_err(|error| file_failure(path, error))?))
}

#[cfg(unix)]
fn is_stream(metadata: &std::fs::Metadata) -> bool {
    use std::os::unix::fs::FileTypeExt;
    metadata.file_type().is_fifo() || metadata.file_type().is_char_device()
}

#[cfg(not(unix))]
const fn is_stream(_: &std::fs::Metadata) -> bool {
    false
}
