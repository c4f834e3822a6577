//! `causeway terraform`: checks of Terraform plans.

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
}
