//! `causeway send` and `causeway receive`: files from one machine to another, through a relay that cannot read them
//! (`tunnels.md` section 5).
//!
//! | module | holds |
//! |---|---|
//! | `send`, `receive` | the commands, each with a session of `causeway_client::session` |
//! | `listener`, `finder` | how the sender is reached, and how the receiver reaches it |
//! | `quic`, `tcp` | the two ways to the peer |
//! | `link`, `wire` | one connection, and the blocking stream that the protocol sees of it |
//! | `protocol` | the messages of a transfer |
//! | `source`, `tree`, `exclude`, `replay` | what is sent: files, or standard input |
//! | `destination`, `staging`, `location`, `lock` | where it goes, and where it waits until it is complete |
//! | `salvage` | what an earlier attempt has left elsewhere |
//! | `plan`, `access`, `obstacle` | whether each entry can be placed, and why not |
//! | `layout`, `placement`, `group` | the local name of each entry, and its move to the destination |
//! | `notice`, `progress`, `meter` | what the user is shown |

mod access;
mod destination;
mod exclude;
mod finder;
#[cfg(unix)]
mod group;
mod hash;
mod layout;
mod link;
mod listener;
mod location;
mod lock;
mod meter;
mod notice;
mod obstacle;
pub(crate) mod options;
mod placement;
mod plan;
mod progress;
mod protocol;
mod quic;
mod receive;
mod replay;
mod salvage;
mod send;
mod source;
mod staging;
mod symlinks;
mod tcp;
mod tree;
mod wire;

use std::path::Path;

pub(crate) use receive::receive;
pub(crate) use send::send;

use crate::base::failure::Failure;
use crate::base::output::one_line;

/// The bytes that are read from the source at once.
const CHUNK_LEN: usize = 256 << 10;

/// The argument that stands for standard input or output.
const STDIO: &str = "-";

/// A failure that names the file.
fn file_failure(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::Failed(anyhow::anyhow!("{}: {why}", shown(path)))
}

/// A path for a message, on one line.
fn shown(path: &Path) -> String {
    one_line(&path.to_string_lossy())
}

/// Names the first of `paths`, and counts the others.
fn and_more(paths: &[impl AsRef<Path>]) -> String {
    let first = paths.first().map_or(Path::new("nothing"), AsRef::as_ref).display();
    if paths.len() > 1 { format!("{first} and {} more", paths.len() - 1) } else { first.to_string() }
}
