//! `causeway turbo`: tunnels that survive dropped connections.

use clap::Subcommand;

use crate::tunnels::turbo::{TurboConnectArgs, TurboKeyArgs};

/// Subcommands of `causeway turbo`.
#[derive(Debug, Subcommand)]
pub(crate) enum TurboCommand {
    /// Connect to a service behind a node.
    ///
    /// Uses standard input and output, or a local port with --listen. Streams continue when the connection to the node
    /// is dropped.
    Connect(TurboConnectArgs),
    /// Print your client ID, for the nodes' `turbo.clients`.
    Id {
        /// The client's identity.
        #[command(flatten)]
        key: TurboKeyArgs,
    },
    /// List all sessions and the nodes that hold them.
    Ls,
}
