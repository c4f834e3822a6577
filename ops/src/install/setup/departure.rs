//! `causeway node leave` on a server that `init` or `join` has set up: deletes the copy of the mesh key that `join` wrote.

use std::path::Path;

use anyhow::Context;

use super::installation::{Installation, Location};
use super::{join, replace};
use crate::base::failure::Failure;
use crate::base::files::remove_file;
use crate::base::output::note;
use crate::base::quote;
use crate::client::connection::{Settings, Target};
use crate::install::config::key;
use crate::install::host::eviction;
use crate::operate::leave::{self, DrainArgs, LeaveArgs, Left};

/// Like [`leave::leave`]. If `node` is installed on this server, its mesh key goes once the removal is confirmed.
pub(crate) async fn leave(node: &str, how: DrainArgs, machine: &LeaveArgs, settings: &Settings) -> Result<Left, Failure> {
    let wanted = machine.id.as_deref().unwrap_or(node);
    let installation = match &settings.target {
        Ok(Target::Socket(socket)) if !leave::is_teardown() => behind(socket).filter(|found| has_node(found, wanted)),
        _ => None,
    };
    // A node records its eviction only once that is committed. It then stays stopped, and cannot be asked.
    let has_left = installation.as_ref().is_some_and(|found| eviction::check_may_start(&found.data_dir).is_err());
    let left = if has_left { Left::Already } else { leave::leave(node, how, machine, settings).await? };
    match (installation, left) {
        (Some(installation), Left::Now | Left::Already) => delete_mesh_key(&installation)
            .with_context(|| format!("{node} has left the fleet, but its mesh key stays: run the command again as root"))?,
        (None, Left::Now) => note(&format!(
            "if `causeway join` set up {node}, run `causeway node leave {}` as root on its server, to delete its copy of the mesh key",
            quote::operand(node)
        )),
        _ => {}
    }
    Ok(left)
}

/// The installation whose node has this operator socket.
fn behind(socket: &Path) -> Option<Installation> {
    // The socket of a stopped node does not exist, so resolve only its directory.
    let resolve =
        |socket: &Path| Some(std::path::absolute(socket).ok()?.parent()?.canonicalize().ok()?.join(socket.file_name()?));
    let socket = resolve(socket)?;
    let dir = socket.parent()?;
    let locations = [Location::System, Location::Volume(dir), Location::Dir(dir), Location::Dir(dir.parent().unwrap_or(dir))];
    let mut found = locations.into_iter().filter_map(|location| Installation::open(location, true).ok());
    found.find(|found| found.existing.is_some() && resolve(&found.host.socket).as_ref() == Some(&socket))
}

/// Whether the installed node has this name or ID.
fn has_node(installation: &Installation, node: &str) -> bool {
    let name = installation.existing.as_ref().and_then(|config| config.get(key::NAME));
    name.as_deref() == Some(node) || node.parse().is_ok_and(|id| replace::installed_id(installation) == Some(id))
}

/// Deletes only what `join` wrote. The key of `init` may be the last copy, which the fleet's backups need.
fn delete_mesh_key(installation: &Installation) -> anyhow::Result<()> {
    if installation.origin().is_some_and(|origin| origin.starts_with(join::ORIGIN)) {
        for file in installation.key_files().iter().filter(|file| file.exists()) {
            remove_file(file)?;
            note(&format!("deleted {}", file.display()));
        }
    }
    Ok(())
}
