//! `--link-token-file`: hands a link token to Headscale's container through a shared volume.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::{Kind, secret_hash, token_id};
use causeway_secret_file::atomic_file;
use tokio::time::{Instant, sleep};

use super::progress::Step;
use super::verify::{RETRY_PAUSE, await_fleet};
use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{News, note};
use crate::client::token;
use crate::install::host;
use crate::operate::tokens;

/// The token file is world-readable, because Headscale's container runs as another user.
const MODE: u32 = 0o644;
/// How long to wait after writing the token before reporting that no `causeway link` uses it. It reads a new token within
/// seconds.
const LINK_GRACE: Duration = Duration::from_secs(30);
const NO_LINK: &str = "no link has fetched the map, so clients do not know this relay. Check that Headscale's container runs `causeway \
    link` and mounts the token's volume, and see `docker compose logs headscale`";

/// Fails if `file` has the token of an earlier fleet. A new fleet would take over its `causeway link`, and with it the clients.
pub(super) fn check_unused(file: &Path) -> anyhow::Result<()> {
    ensure!(
        token::read_file(Kind::Link, file).is_err(),
        "the relay's volume is empty, but {} links Headscale to an earlier fleet. If another relay of it is left, replace `init` \
         with `join`. Otherwise restore a backup, or remove that file's volume too to start a new fleet",
        file.display()
    );
    Ok(())
}

/// Returns once `file` is current and `causeway link` has fetched the map. Until then, no client has a relay. `socket` is the
/// node's operator socket.
pub(super) async fn share(file: &Path, socket: &Path) {
    let (mut news, mut written_at, mut step) = (News::default(), None, None);
    loop {
        let mut reason = None;
        if written_at.is_none() {
            match update(file, socket).await {
                Ok(()) => written_at = Some(Instant::now()),
                Err(failure) => {
                    let text = format!("--link-token-file: {failure}; retrying. {}", remedy(file));
                    news.tell(format!("warning: {text}"));
                    reason = Some(text);
                }
            }
        }
        if has_link(socket).await {
            if written_at.is_some() {
                return;
            }
            reason = None;
        } else if written_at.is_some_and(|at| at.elapsed() >= LINK_GRACE) {
            reason = Some(NO_LINK.to_owned());
        }
        match reason {
            Some(reason) => step.get_or_insert_with(|| Step::begin(socket, "")).set(&reason),
            None => step = None,
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn remedy(file: &Path) -> String {
    let dir = atomic_file::parent(file);
    if tempfile::tempfile_in(dir).is_ok() {
        return "The link can also read a token of `causeway token link` from another file".to_owned();
    }
    let user = rustix::process::geteuid().as_raw();
    format!(
        "Mount a named volume at {}, or run `chown {user} DIR` on the host for the directory that is mounted there",
        dir.display()
    )
}

async fn has_link(socket: &Path) -> bool {
    let links = async { Ok::<_, Failure>(host::connect(socket).await?.cluster_health().await?.1.map_links) };
    links.await.is_ok_and(|links| !links.is_empty())
}

async fn update(file: &Path, socket: &Path) -> Result<(), Failure> {
    let mut operator = host::connect(socket).await?;
    await_fleet(&mut operator, |_| true).await?;
    if let Ok(old) = token::read_file(Kind::Link, file) {
        let id = token_id(&secret_hash(old.secret()));
        if operator.tokens().await?.tokens.iter().any(|token| token.id == id) {
            // Keep the secret but rewrite the token: the relay may have a new address, or may have been restored into a new
            // fleet.
            let current = tokens::ticket(&mut operator, Kind::Link, *old.secret()).await?;
            return Ok(write_atomically(file, &current.expose_text(), MODE)?);
        }
    }
    // Check first that the file is writable. Otherwise every retry would create another token that cannot be stored.
    let writable = atomic_file::replaceable(file).and_then(|file| tempfile::tempfile_in(atomic_file::parent(&file)));
    writable.with_context(|| format!("failed to write {}", file.display()))?;
    let created = tokens::create_link(&mut operator, DEFAULT_NETWORK).await?;
    write_atomically(file, &created.token, MODE)?;
    note(&format!("wrote the link token {} to {}", created.id, file.display()));
    Ok(())
}
