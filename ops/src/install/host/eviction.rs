//! What a data directory shows about a node that has left its fleet or was evicted.

use std::path::Path;

use anyhow::ensure;

/// A marker file in the data directory. If it exists, the node discards its identity at its next start, and joins again.
pub(crate) const REJOIN_FILE: &str = "identity/rejoin";

pub(crate) fn is_recorded(data_dir: &Path) -> bool {
    data_dir.join("identity/evicted").exists()
}

/// Fails if the node was evicted and is not marked to rejoin, because it would exit again at once.
pub(crate) fn check_may_start(data_dir: &Path) -> anyhow::Result<()> {
    let rejoin = data_dir.join(REJOIN_FILE);
    ensure!(
        !is_recorded(data_dir) || rejoin.exists(),
        "this node was evicted from the fleet, and stays stopped: to return as a new node, run `causeway join` with a new token, or \
         if it has seeds in `[discovery]`, create the empty file {} and start it",
        rejoin.display()
    );
    Ok(())
}
