//! Commands that only write files: `causeway operator-ca`, `mesh-key` and `import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::base::values::{Role, any_number, number};

/// Subcommands of `causeway operator-ca`.
#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCaCommand {
    /// Create an operator CA.
    ///
    /// Writes DIR/operator-ca.pem, for `causeway cluster init --operator-ca`, and DIR/operator-ca-key.pem, which should
    /// be kept offline.
    New {
        /// Output directory.
        #[arg(long)]
        dir: PathBuf,
        /// Validity period in days.
        #[arg(long, default_value_t = 3650, value_parser = number::<u32>(1..=36500))]
        days: u32,
    },
    /// Issue a certificate to an operator.
    ///
    /// Writes OUT/NAME.pem and OUT/NAME-key.pem, for --cert and --key.
    Issue {
        /// Operator name: 1 to 63 letters, digits, `.`, `-` or `_`.
        name: String,
        /// Access that the certificate grants.
        #[arg(long, value_enum)]
        role: Role,
        /// Directory of the CA, from `causeway operator-ca new`.
        #[arg(long)]
        dir: PathBuf,
        /// Output directory [default: the directory of the CA].
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// Validity period in days.
        #[arg(long, default_value_t = 90, value_parser = number::<u32>(1..=3650))]
        days: u32,
    },
}

/// Subcommands of `causeway mesh-key`.
#[derive(Debug, Subcommand)]
pub(crate) enum MeshKeyCommand {
    /// Generate a random mesh key.
    ///
    /// The file is readable only by its owner. An existing file is never overwritten.
    New {
        /// File to create.
        file: PathBuf,
    },
}

/// Subcommands of `causeway import`.
#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Convert a derper command line to a node configuration.
    ///
    /// Reads the flags of Tailscale's derper, the files that they name, and derper's environment variables. Reports how
    /// each flag was converted.
    Derper(DerperArgs),
}

/// Options of `causeway import derper`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DerperArgs {
    /// Directory for causewayd.toml and the key files; existing files are never overwritten.
    #[arg(long, value_name = "DIR", required_unless_present = "check")]
    pub(crate) out: Option<PathBuf>,
    /// Print the configuration without writing files; its paths are under --out, or /etc/causeway.
    #[arg(long)]
    pub(crate) check: bool,
    /// Node name [default: the host name].
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Region ID in your DERP map.
    #[arg(long, default_value_t = 900, value_name = "ID", value_parser = any_number::<u64>)]
    pub(crate) region_id: u64,
    /// Region code in your DERP map.
    #[arg(long, default_value = "derp", value_name = "CODE")]
    pub(crate) region_code: String,
    /// Directory for the node's state.
    #[arg(long, default_value = "/var/lib/causeway", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// The derper's flags, or the whole command line from its systemd unit.
    #[arg(last = true, value_name = "FLAGS")]
    pub(crate) flags: Vec<String>,
}
