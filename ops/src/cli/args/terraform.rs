//! `causeway terraform`: the provider, and checks of plans.

use std::path::PathBuf;

use clap::Subcommand;

use crate::install::guard::Rule;

/// Subcommands of `causeway terraform`.
#[derive(Debug, Subcommand)]
pub(crate) enum TerraformCommand {
    /// Reject a plan that would disrupt a running fleet.
    ///
    /// Prints each reason, with the --allow value that overrides it.
    Guard {
        /// Output of `terraform show -json PLAN`, or `-` for standard input.
        file: PathBuf,
        /// Allow this kind of change; repeatable.
        #[arg(long, value_enum, value_name = "REASON", value_delimiter = ',')]
        allow: Vec<Rule>,
    },
    /// Let `terraform init` find the provider, in a root of your own.
    ///
    /// The provider is a script that runs the `causeway` on the PATH, so it never needs an upgrade. The Debian package installs it
    /// for all users.
    InstallProvider {
        /// Directory that Terraform uses as a file system mirror [default: ~/.terraform.d/plugins].
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Serve Terraform as its provider.
    #[command(hide = true)]
    Provider,
}
