//! The options of `causeway send` and `causeway receive`.

use std::path::PathBuf;

use causeway_proto::transfer::Relay;
use clap::Args;

/// Relay options of the sender and the receiver.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct EndArgs {
    /// CA certificates (PEM) to verify the relay with, instead of the system's roots [env: CAUSEWAY_TLS_CA].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// File with the access token from `causeway quicpipe token`, if the relay requires one
    /// [default: ~/.config/causeway/relay-token if it exists].
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Never use a direct path, so that the other side does not learn your IP address.
    #[arg(long)]
    pub(crate) relay_only: bool,
}

/// Options of `causeway send`.
#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// File or directory to send, or - for standard input.
    pub(crate) file: PathBuf,
    /// Further files and directories.
    #[arg(id = "more-files", value_name = "MORE")]
    pub(crate) more: Vec<PathBuf>,
    /// Leave out matching entries; repeatable. A pattern such as '*.log' matches names at any depth, and one with a slash, such
    /// as build/cache, matches paths in the directory being sent.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) exclude: Vec<String>,
    /// Relay that both sides can reach, or a comma-separated list for failover. :PORT is the quicpipe port (7443) and
    /// +PORT the DERP port (443) [env: CAUSEWAY_RELAY] [default: those of `causeway login`, else the node at --socket or
    /// --endpoint].
    #[arg(long, value_name = "HOST[:PORT][+PORT]", value_delimiter = ',')]
    pub(crate) relay: Vec<Relay>,
    /// Send through this fleet from `causeway login --list`, instead of the default one.
    #[arg(long, value_name = "FLEET", conflicts_with = "relay")]
    pub(crate) fleet: Option<String>,
    /// Relay options.
    #[command(flatten)]
    pub(crate) end: EndArgs,
}

/// Options of `causeway receive`.
#[derive(Debug, Args)]
pub(crate) struct ReceiveArgs {
    /// Code printed by `causeway send`, or @FILE [default: read from standard input, which hides it from other users of this
    /// machine].
    pub(crate) code: Option<String>,
    /// Destination: a new name, an existing directory, a named pipe, or - for standard output [default: the current
    /// directory].
    #[arg(long, value_name = "PATH")]
    pub(crate) to: Option<PathBuf>,
    /// Another relay of the same fleet, such as a nearer one [default: the relays in the code].
    #[arg(long, value_name = "HOST[:PORT][+PORT]", value_delimiter = ',')]
    pub(crate) relay: Vec<Relay>,
    /// Replace existing files, and merge into existing directories.
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Create symbolic links that may point outside their directory, as in a system tree, instead of skipping them.
    #[arg(long)]
    pub(crate) outside_links: bool,
    /// Refuse the whole transfer if it has such a link.
    #[arg(long, conflicts_with = "outside_links")]
    pub(crate) safe_links: bool,
    /// Relay options.
    #[command(flatten)]
    pub(crate) end: EndArgs,
}
