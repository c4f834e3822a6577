//! Puts an installation back as it was, when `init` or `join` fails.

use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, anyhow, ensure};
use rustix::process::geteuid;

use super::advice;
use super::installation::{Installation, VOLUME_DIR};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_dir, remove_file};
use crate::install::plan::Plan;

/// The subdirectory of the data directory that holds the snapshot.
const COPY: &str = "before-setup";
/// The ACME directory is never rolled back, because CAs limit how often a certificate is issued.
const ACME: &str = "acme";

pub(crate) struct Snapshot {
    /// Restores the configuration and the keys.
    files: Plan,
    copy: PathBuf,
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| ![COPY, ACME, VOLUME_DIR, "lost+found"].iter().any(|name| path.ends_with(name))).collect()
}

/// Copies a tree like `cp -a`, which the container image lacks. Symbolic links are not followed, and sockets are skipped.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
        fs::set_permissions(to, metadata.permissions())?;
    } else if metadata.is_file() {
        fs::copy(from, to)?;
        fs::File::open(to)?.set_modified(metadata.modified()?)?;
    } else if metadata.is_symlink() {
        symlink(from.read_link()?, to)?;
    } else {
        return Ok(());
    }
    if geteuid().is_root() { lchown(to, Some(metadata.uid()), Some(metadata.gid())) } else { Ok(()) }
}

/// Fails if `path` is another user's symbolic link. The node must be stopped.
///
/// The node owns its data directory, and with a symbolic link there it could make root move or create files anywhere.
fn check_no_foreign_link(path: &Path) -> anyhow::Result<()> {
    let is_foreign = |link: fs::Metadata| link.is_symlink() && ![0, geteuid().as_raw()].contains(&link.uid());
    ensure!(
        !path.symlink_metadata().is_ok_and(is_foreign),
        "{} is another user's symbolic link, which a node never creates: check whether the node is compromised, and remove the link",
        path.display()
    );
    Ok(())
}

impl Snapshot {
    /// Stops the node, and saves its configuration, keys and data directory.
    pub(crate) async fn take(installation: &mut Installation) -> anyhow::Result<Self> {
        installation.stop().await?;
        let files = installation.key_files().into_iter().chain([installation.file.clone()]);
        let this = Self { files: Plan::restoring(files), copy: installation.data_dir.join(COPY) };
        if let Err(error) = this.copy_from(&installation.data_dir) {
            this.discard()?;
            resume(installation).await?;
            return Err(error);
        }
        Ok(this)
    }

    fn copy_from(&self, data_dir: &Path) -> anyhow::Result<()> {
        // Rejoining a fleet writes a file into this directory.
        check_no_foreign_link(&data_dir.join("identity"))?;
        remove_dir(&self.copy)?;
        for entry in entries(data_dir) {
            make_private_dir(&self.copy)?;
            let copied = copy_tree(&entry, &self.copy.join(entry.strip_prefix(data_dir)?));
            copied.with_context(|| format!("failed to copy {}", entry.display()))?;
        }
        Ok(())
    }

    fn discard(&self) -> anyhow::Result<()> {
        remove_dir(&self.copy)
    }

    /// Keeps the changes if `result` is a success, and otherwise undoes them. `None` stands for an interruption.
    pub(crate) async fn settle<T>(
        self,
        installation: &mut Installation,
        result: Option<Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let failure = match result {
            Some(Ok(done)) => return Ok(self.discard().map(|()| done)?),
            Some(Err(failure)) => failure,
            None => anyhow!("interrupted").into(),
        };
        let retries = advice::on_acme_retries(&installation.file);
        let outcome = match self.restore(installation).await {
            Ok(()) => "This machine is as it was, so you can run the command again.".to_owned(),
            Err(error) => format!("Undoing the changes failed too: {error:#}"),
        };
        Err(Failure::Other { code: failure.code(), text: format!("{failure}\n{outcome}{retries}") })
    }

    async fn restore(&self, installation: &mut Installation) -> anyhow::Result<()> {
        installation.stop().await?;
        check_no_foreign_link(&self.copy)?;
        for entry in entries(&installation.data_dir) {
            if entry.is_dir() && !entry.is_symlink() { remove_dir(&entry)? } else { remove_file(&entry)? }
        }
        for entry in entries(&self.copy) {
            fs::rename(&entry, installation.data_dir.join(entry.strip_prefix(&self.copy)?))
                .context(entry.display().to_string())?;
        }
        self.files.apply()?;
        self.discard()?;
        resume(installation).await
    }
}

/// Starts the node that was there before, if there was one.
async fn resume(installation: &mut Installation) -> anyhow::Result<()> {
    if installation.existing.is_some() && !installation.has_left() { installation.start().await.map(drop) } else { Ok(()) }
}
