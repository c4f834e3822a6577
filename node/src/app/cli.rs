//! The command line of `causewayd`.

use std::path::PathBuf;

use clap::Parser;

/// Exit code of a clean shutdown.
pub(crate) const EXIT_OK: u8 = 0;
/// Exit code when the node failed at start or while running.
pub(crate) const EXIT_FAILED: u8 = 1;
/// Exit code of a bad command line or configuration.
pub(crate) const EXIT_USAGE: u8 = 2;

const AFTER_HELP: &str = "\
Examples:
  causewayd --config /etc/causeway/causewayd.toml --check
  causewayd --config /etc/causeway/causewayd.toml --set log.filter=debug

Environment:
  CAUSEWAYD_SECTION_FIELD  Override a field, such as CAUSEWAYD_REGION_ID=901

Signals:
  SIGHUP           Reload the configuration
  SIGTERM, SIGINT  Shut down gracefully

Exit codes:
  0  Clean shutdown, or --check passed
  1  The node failed at startup or while running
  2  Invalid command line or configuration";

/// A Causeway relay node.
#[derive(Debug, Clone, Parser)]
#[command(name = "causewayd", version = crate::VERSION, about, long_about = None, after_help = AFTER_HELP)]
pub struct Cli {
    /// Configuration file (TOML); the example configuration documents every field.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,

    /// Check the configuration and the files and addresses it refers to, then exit.
    ///
    /// Exits with 0 if the node can start and with 2 if it cannot. Problems that depend on the time or the user, such as a port
    /// that is currently in use, are printed as warnings and do not affect the exit code.
    #[arg(long)]
    pub check: bool,

    /// Print the effective configuration (with defaults and --set, secrets redacted), then exit.
    #[arg(long)]
    pub print_config: bool,

    /// Atomically write the node's addresses to FILE as JSON once it is serving clients.
    #[arg(long, value_name = "FILE")]
    pub ready_file: Option<PathBuf>,

    /// Exit when no process holds an exclusive lock (flock) on FILE.
    #[arg(long, value_name = "FILE")]
    pub leash: Option<PathBuf>,

    /// Override a configuration field, such as --set region.id=901; repeatable, and the last value wins.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
}
