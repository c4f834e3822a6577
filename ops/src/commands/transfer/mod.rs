//! `causeway send` and `causeway receive`: files from one machine to another, through a relay that cannot read them
//! (`tunnels.md` section 5).
//!
//! | module | holds |
//! |---|---|
//! | `send`, `receive` | the commands: finding the peer, and reconnecting |
//! | `quic`, `tcp` | the two ways to the peer |
//! | `link`, `wire` | one connection, and the blocking stream that the protocol sees of it |
//! | `protocol` | the messages of a transfer |
//! | `source`, `tree`, `replay` | what is sent: files, or standard input |
//! | `destination`, `staging` | where it goes, and where it waits until it is complete |
//! | `meter` | progress |

mod destination;
mod link;
mod meter;
mod protocol;
mod quic;
mod receive;
mod replay;
mod send;
mod source;
mod staging;
mod tcp;
mod tree;
mod wire;

use std::path::Path;

pub(crate) use receive::receive;
pub(crate) use send::send;

use crate::failure::Failure;

/// The bytes that are read from the source at once.
const CHUNK_LEN: usize = 256 << 10;

/// A SHA-256 hash.
type Hash = [u8; 32];

/// The argument that stands for standard input or output.
const STDIO: &str = "-";

/// A failure that names the file. It holds text, because `main` takes an I/O error for a broken pipe as success.
fn file_failure(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::Failed(anyhow::anyhow!("{}: {why}", path.display()))
}
