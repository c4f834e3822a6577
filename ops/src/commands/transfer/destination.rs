//! Where a transfer goes: files that appear only when they are complete, or a pipe. It keeps its progress across connections.

use std::collections::HashSet;
use std::fs::OpenOptions;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use causeway_proto::transfer::manifest::Manifest;
use causeway_proto::transfer::{Offer, file_name};
use sha2::{Digest, Sha256};

use super::staging::{SUFFIX, Staging, check_free};
use super::{Hash, STDIO, file_failure};
use crate::failure::Failure;

/// A complete transfer.
#[derive(Clone, Debug)]
pub(super) struct Received {
    /// Where it is, for people.
    pub(super) name: String,
    pub(super) hash: Hash,
}

pub(super) struct Destination {
    to: Option<PathBuf>,
    overwrite: bool,
    /// Identifies the code in the name of a partial download of release 0.1.0.
    code_tag: Option<String>,
    content: Option<Incoming>,
    received: Option<Received>,
}

/// The content that has arrived so far.
pub(super) struct Incoming {
    /// Identifies the manifest.
    id: Hash,
    name: String,
    sink: Sink,
    len: u64,
    hash: Sha256,
}

enum Sink {
    Pipe(Box<dyn Write + Send>),
    Files(Box<Staging>),
    Complete,
}

impl Destination {
    /// Fails early if `to` cannot be used.
    pub(super) fn new(to: Option<PathBuf>, overwrite: bool) -> Result<Self, Failure> {
        let destination = Self { to, overwrite, code_tag: None, content: None, received: None };
        if let Some(path) = destination.to.as_ref().filter(|path| !path.is_dir() && !destination.is_pipe()) {
            if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
                return Err(Failure::NotFound(format!("--to {}: no such directory", path.display())));
            }
            check_free(path, overwrite)?;
        }
        Ok(destination)
    }

    /// Also resumes what release 0.1.0 has downloaded with the code that has this tag.
    pub(super) fn with_code_tag(self, tag: String) -> Self {
        Self { code_tag: Some(tag), ..self }
    }

    /// Whether `--to` is standard output, a named pipe or a character device. These are written into, never replaced.
    pub(super) fn is_pipe(&self) -> bool {
        self.to.as_ref().is_some_and(|to| to.as_os_str() == STDIO || to.metadata().is_ok_and(|metadata| is_stream(&metadata)))
    }

    /// Set once the transfer is complete, even if the sender has not heard so.
    pub(super) fn received(&self) -> Option<Received> {
        self.received.clone()
    }

    /// Continues with what an earlier connection or process has left of the same manifest, or begins.
    pub(super) fn open(&mut self, offer: &Offer, manifest: Manifest) -> Result<&mut Incoming, Failure> {
        let mut id = Sha256::new();
        serde_json::to_writer(&mut id, manifest.entries()).map_err(anyhow::Error::new)?;
        let id = id.finalize().into();
        let content = match self.content.take() {
            Some(content) if content.id == id => content,
            Some(_) => return Err(Failure::Failed(anyhow::anyhow!("the sender now offers other files than before"))),
            None => self.begin(offer, manifest, id)?,
        };
        Ok(self.content.insert(content))
    }

    fn begin(&self, offer: &Offer, manifest: Manifest, id: Hash) -> Result<Incoming, Failure> {
        let (mut len, mut hash) = (0, Sha256::new());
        if let Some(pipe) = self.to.as_ref().filter(|_| self.is_pipe()) {
            if offer.entries.is_some() {
                let to = pipe.display();
                return Err(Failure::Usage(format!(
                    "--to {to} takes a single file, but the sender offers more: name a directory"
                )));
            }
            let name = if pipe.as_os_str() == STDIO { "standard output".to_owned() } else { pipe.display().to_string() };
            return Ok(Incoming { id, name, sink: Sink::Pipe(open_pipe(pipe)?), len, hash });
        }
        let targets = self.targets(&manifest)?;
        let name = match targets.as_slice() {
            [first, rest @ ..] if !rest.is_empty() => format!("{} and {} more", first.display(), rest.len()),
            targets => targets.iter().map(|target| target.display().to_string()).collect(),
        };
        let legacy = self.code_tag.as_ref().zip(targets.first()).filter(|_| offer.entries.is_none());
        let legacy = legacy.map(|(tag, target)| target.with_added_extension(format!("{tag}.part")));
        let mut staging = Staging::open(manifest, targets, &id)?;
        staging.read_kept(&mut len, &mut hash)?;
        staging.check_space(offer.bytes.saturating_sub(len), len == 0)?;
        let mut incoming = Incoming { id, name, sink: Sink::Files(Box::new(staging)), len, hash };
        if let Some(path) = legacy {
            incoming.adopt(&path, offer.bytes)?;
        }
        Ok(incoming)
    }

    /// The final path of each root of `manifest`.
    fn targets(&self, manifest: &Manifest) -> Result<Vec<PathBuf>, Failure> {
        let targets: Vec<PathBuf> = match &self.to {
            Some(path) if !path.is_dir() && manifest.roots().count() == 1 => vec![path.clone()],
            directory => {
                let directory = directory.clone().unwrap_or_default();
                std::fs::create_dir_all(&directory).map_err(|error| file_failure(&directory, error))?;
                manifest.roots().map(|root| directory.join(root_name(&root.path))).collect()
            }
        };
        let mut seen = HashSet::new();
        for target in &targets {
            check_free(target, self.overwrite)?;
            if !seen.insert(target) {
                return Err(file_failure(target, "two of the sender's files would get this name"));
            }
        }
        Ok(targets)
    }

    /// Puts the content in its place if it has the sender's hash, and discards it otherwise.
    pub(super) fn complete(&mut self, expected: Hash) -> Result<Received, Failure> {
        let content = self.content.as_mut().ok_or_else(|| anyhow::anyhow!("no transfer has begun"))?;
        let is_intact = content.hash() == expected;
        match std::mem::replace(&mut content.sink, Sink::Complete) {
            Sink::Files(staging) if is_intact => staging.commit(self.overwrite)?,
            Sink::Files(staging) => staging.discard(),
            Sink::Pipe(_) | Sink::Complete => {}
        }
        if !is_intact {
            let why =
                "checksum mismatch: the file may have changed during the transfer; the received copy was deleted, so try again";
            return Err(Failure::Failed(anyhow::anyhow!(why)));
        }
        Ok(self.received.insert(Received { name: content.name.clone(), hash: expected }).clone())
    }
}

impl Incoming {
    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn hash(&self) -> Hash {
        self.hash.clone().finalize().into()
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

    /// Continues from the partial download of release 0.1.0 at `path`, if there is one, and removes it. The sender's hash covers it.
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

    /// Discards what has arrived, because it is not the start of what the sender has.
    pub(super) fn restart(&mut self) -> Result<(), Failure> {
        let Sink::Files(staging) = &mut self.sink else {
            return Err(file_failure(Path::new(&self.name), "the sender cannot resume, and the output cannot be taken back"));
        };
        (self.len, self.hash) = (0, Sha256::new());
        staging.clear()
    }
}

/// A sender must not be able to plant a directory that a later transfer takes for its own staging area.
fn root_name(name: &str) -> String {
    let name = file_name(name);
    if name.to_lowercase().ends_with(SUFFIX) { name + "_" } else { name }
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
