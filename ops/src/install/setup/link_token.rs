//! `--link-token-file`: hands a link token to Headscale's container through a shared volume.

use std::path::Path;

use anyhow::{Context, ensure};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::{Kind, secret_hash, token_id};
use causeway_secret_file::atomic_file;
use tokio::time::sleep;

use super::verify::{RETRY_PAUSE, await_fleet};
use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{News, note};
use crate::client::token;
use crate::install::host;
use crate::operate::tokens;

/// Headscale's container has another user.
const MODE: u32 = 0o644;

/// Fails if a new fleet would take the link, and with it the clients, away from an earlier one.
pub(super) fn check_unused(file: &Path) -> anyhow::Result<()> {
    ensure!(
        token::read_file(Kind::Link, file).is_err(),
        "the relay's volume is empty, but {} links Headscale to an earlier fleet. If another relay of it is left, replace `init` \
         with `join`. Otherwise restore a backup, or remove that file's volume too to start a new fleet",
        file.display()
    );
    Ok(())
}

/// Retries until `file` is current. `socket` is the node's.
pub(super) async fn share(file: &Path, socket: &Path) {
    let mut news = News::default();
    while let Err(failure) = update(file, socket).await {
        news.tell(format!(
            "warning: --link-token-file: {failure}; retrying. The link can also read a token of `causeway token link` from another file"
        ));
        sleep(RETRY_PAUSE).await;
    }
}

async fn update(file: &Path, socket: &Path) -> Result<(), Failure> {
    let mut operator = host::connect(socket).await?;
    await_fleet(&mut operator, |_| true).await?;
    if let Ok(old) = token::read_file(Kind::Link, file) {
        let id = token_id(&secret_hash(old.secret()));
        if operator.tokens().await?.tokens.iter().any(|token| token.id == id) {
            // The relay may have another address now, or be restored into a new fleet.
            let current = tokens::ticket(&mut operator, Kind::Link, *old.secret()).await?;
            return Ok(write_atomically(file, &current.expose_text(), MODE)?);
        }
    }
    // A token that cannot be stored would be created again with each retry.
    let writable = atomic_file::replaceable(file).and_then(|file| tempfile::tempfile_in(atomic_file::parent(&file)));
    writable.with_context(|| format!("failed to write {}", file.display()))?;
    let created = tokens::create_link(&mut operator, DEFAULT_NETWORK).await?;
    write_atomically(file, &created.token, MODE)?;
    note(&format!("wrote the link token {} to {}", created.id, file.display()));
    Ok(())
}
