//! `causeway container`.

use std::path::PathBuf;

use clap::Args;

/// Run a node from its environment, as the container image does.
///
/// Reads the DERP_* variables of the common derper images, or /etc/causeway/causewayd.toml if it exists, and then becomes
/// causewayd. CAUSEWAYD_* variables override any configuration key.
///
/// With `init` or `join` as its arguments, it keeps the node in /var/lib/causeway, and applies them again whenever they change.
#[derive(Debug, Args)]
pub(crate) struct ContainerArgs {
    /// Run beside a node instead: apply this fleet policy, and again whenever it or one of its files changes.
    #[arg(long, value_name = "FILE", conflicts_with = "arguments")]
    pub(crate) follow_policy: Option<PathBuf>,
    /// A derper command line, options of causewayd, or a command of `causeway` to run instead.
    #[arg(last = true, value_name = "ARGUMENT")]
    pub(crate) arguments: Vec<String>,
}
