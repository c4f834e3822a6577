//! `causeway policy`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Subcommands of `causeway policy`.
#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Print the fleet's policy, without its secrets.
    ///
    /// The output can be edited and applied: `fleet:NAME` stands for a file or secret that the fleet has.
    Get {
        /// Write policy.toml, the key lists and the CA files to this directory instead.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Validate a policy, and show what applying it would change.
    Diff {
        /// The policy, or - for standard input. The files that it names are relative to its directory.
        file: PathBuf,
    },
    /// Replace the fleet's policy.
    ///
    /// Shows what changes, and waits until the nodes enforce it. Exits with code 4 if a node has not confirmed it. Connect to a
    /// voter, or sign the change. The first policy raises the feature level to 7.
    Apply {
        /// The policy, or - for standard input. The files that it names are relative to its directory.
        file: PathBuf,
        #[command(flatten)]
        consent: Consent,
    },
    /// Return to the previous revision.
    ///
    /// This creates a new revision, so a second undo reverts the first.
    Undo(Consent),
    /// Make the connected node's admission rules the fleet's first policy.
    ///
    /// Its key lists and secrets are included. Each node keeps its own limits until the policy sets them.
    Adopt(Consent),
}

#[derive(Debug, Args)]
pub(crate) struct Consent {
    /// Proceed even if connected clients are refused or moved, a new source does not answer, a limit is used up, or the relay opens to everybody.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Undo this removal, which --yes does not: a key, another name that `policy diff` lists, or @FILE with one per line. Repeatable.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) readmit: Vec<String>,
}
