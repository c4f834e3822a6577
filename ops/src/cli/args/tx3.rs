//! `causeway tx3`: streams to services behind a NAT.

use std::path::PathBuf;

use causeway_client::tx3::CertDigest;
use clap::Subcommand;

use crate::tunnels::tx3::options::{ConnectArgs, ExposeArgs, IdentityArgs};

/// Subcommands of `causeway tx3`.
#[derive(Debug, Subcommand)]
pub(crate) enum Tx3Command {
    /// Expose TCP services through a relay.
    ///
    /// Prints the address that others pass to `causeway tx3 connect`. Runs until interrupted, and registers again after
    /// a lost connection. The address stays the same as long as the identity does.
    Expose(ExposeArgs),
    /// Connect to an exposed service.
    ///
    /// Uses standard input and output, or a local port with --listen.
    Connect(ConnectArgs),
    /// Print your certificate digest, for `tx3 expose --allow`.
    Digest {
        /// The peer's identity.
        #[command(flatten)]
        identity: IdentityArgs,
    },
    /// Print the relay address, for `tx3 expose --relay`.
    ///
    /// The address lists several nodes, and works as long as one of them is reachable.
    RelayAddress {
        /// List only the connected node, in the format of the upstream tx3 crate.
        #[arg(long)]
        here: bool,
    },
    /// List all targets and the nodes where they are registered.
    Ls,
    /// Show where a target is registered.
    Get {
        /// Certificate digest of the target, which is part of its address.
        // It may begin with a hyphen.
        #[arg(allow_hyphen_values = true)]
        digest: CertDigest,
    },
    /// Disconnect a target and close its streams.
    ///
    /// The target may register again unless `tx3.allow` excludes it.
    Kick {
        /// Certificate digest of the target, which is part of its address.
        // It may begin with a hyphen.
        #[arg(allow_hyphen_values = true)]
        digest: CertDigest,
    },
    /// List or rotate the certificates that the relays share.
    ///
    /// The newest certificate is listed last. Its digest is part of the relay address.
    Certificates {
        /// Add a new certificate first; existing addresses remain valid.
        #[arg(long)]
        add: bool,
        /// Remove this certificate first; targets that register with its digest are then rejected. The invitations that
        /// pin it are listed and revoked.
        #[arg(long, value_name = "DIGEST", conflicts_with = "add", allow_hyphen_values = true)]
        remove: Option<CertDigest>,
    },
    /// Convert a tx3-relay configuration to a node's.
    ///
    /// Prints the `[tx3]` section for a node that replaces the upstream relay at the same address.
    ImportConfig {
        /// The relay's tx3-relay.yml; must be readable only by its owner.
        file: PathBuf,
        /// Directory for tx3.pem, the relay's certificate and key; an existing file is never overwritten.
        #[arg(long, value_name = "DIR", default_value = "/etc/causeway")]
        out: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::Cli;

    #[test]
    fn digests_may_begin_with_a_hyphen() {
        let digest = format!("-g{}", "A".repeat(41));
        assert!(digest.parse::<CertDigest>().is_ok());
        for line in [
            &["tx3", "kick", &digest][..],
            &["tx3", "get", &digest, "-o", "json"],
            &["tx3", "certificates", "--remove", &digest],
            &["tx3", "expose", "--allow", &digest, "127.0.0.1:22"],
            &["presence", "get", &digest, "--consistent"],
            &["presence", "watch", &digest],
        ] {
            let read = Cli::try_parse_from(["causeway"].iter().chain(line));
            assert!(read.is_ok(), "{line:?}: {:?}", read.err());
        }
        assert!(Cli::try_parse_from(["causeway", "tx3", "kick", "--wrong"]).is_err());
    }
}
