//! Commands that call a node: `causeway cluster`, `node`, `region`, `presence`, `derpmap` and `raft`.

use std::path::PathBuf;
use std::time::Duration;

use causeway_rpc::v1;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use crate::base::values::{ClientArg, any_number, number, parse_wait_healthy};
use crate::observe::presence::Space;
use crate::operate::access::JoinPolicy;
use crate::operate::backup::{Contents, Selection};
use crate::operate::leave::DrainArgs;
use crate::publish::sync::SyncArgs;

/// Subcommands of `causeway cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Form a fleet from the running nodes.
    ///
    /// Safe to rerun: an existing fleet is not changed. Exits with code 1 if the existing fleet differs from the given
    /// options.
    Init {
        /// Comma-separated names or IDs of an odd number of Raft voters [default: one eligible node per region].
        #[arg(long, value_delimiter = ',')]
        voters: Vec<String>,
        /// Which new nodes may join; with `open`, a stolen mesh key can add nodes until it is rotated
        /// [default: open].
        #[arg(long, value_enum, value_name = "POLICY")]
        join: Option<JoinPolicy>,
        /// Operator CA certificate (PEM) for the operator ports to trust.
        #[arg(long, value_name = "FILE")]
        operator_ca: Option<PathBuf>,
        /// Wait until this many nodes are discovered before forming the fleet.
        #[arg(long, value_name = "N", default_value_t = 0, value_parser = any_number::<u32>)]
        expect: u32,
        /// Start at this feature level [default: the highest that all nodes support].
        #[arg(long, value_name = "N", value_parser = number::<u32>(1..=1000))]
        feature_level: Option<u32>,
    },
    /// Replace the set of Raft voters.
    ///
    /// Connect to a voter. Each new voter must be reachable and up to date.
    Voters {
        /// Names or IDs of 1, 3 or 5 nodes.
        #[arg(value_delimiter = ',', required = true)]
        voters: Vec<String>,
    },
    /// Show or change who may join and operate the fleet.
    ///
    /// For a change, connect to a voter, or sign it with --cert and --key.
    Access {
        /// Which new nodes may join.
        #[arg(long, value_enum, value_name = "POLICY")]
        join: Option<JoinPolicy>,
        /// New operator CA certificate (PEM); certificates from the previous CA are then rejected.
        #[arg(long, value_name = "FILE")]
        operator_ca: Option<PathBuf>,
        /// Also trust the current CA, until --operator-ca is next used without this flag.
        #[arg(long, requires = "operator_ca")]
        keep_operator_ca: bool,
        /// Which changes the fleet accepts; `signed` requires an operator's signature (--cert and --key).
        #[arg(long, value_enum)]
        changes: Option<Changes>,
    },
    /// Save the fleet's settings to a file.
    ///
    /// The file contains the DERP map settings, the join and signing policies and the operator CA. The policy, link tokens,
    /// invitations, relay keys, self-signed certificates and the nodes' configuration are in it too, sealed with the mesh key.
    /// That key is included under a passphrase, so that `causeway init --restore` needs no other file.
    Backup {
        /// File to write, or `-` for standard output. An incomplete backup goes to FILE.incomplete if FILE has a complete one.
        file: PathBuf,
        #[command(flatten)]
        contents: Contents,
    },
    /// Restore the fleet's settings from a backup.
    ///
    /// Connect to a voter. A fleet that already has an operator CA keeps it. A backup that requires signed changes needs
    /// --cert and --key. A node whose keys differ from those in the backup gets them back, and restarts. If the backup has
    /// keys of a node that does not run, the rest is restored, and the command exits with 4.
    Restore {
        /// File from `causeway cluster backup`, or `-` for standard input.
        file: PathBuf,
        #[command(flatten)]
        selection: Selection,
    },
    /// Show the fleet's health, leader, voters and nodes.
    ///
    /// With --wait, exits with code 1 if the fleet is not healthy in time.
    Status {
        /// Wait until the fleet is healthy, such as `healthy=120s`.
        #[arg(long, value_name = "healthy=TIME", value_parser = parse_wait_healthy)]
        wait: Option<Duration>,
    },
    /// Raise the feature level after an upgrade.
    ///
    /// Raises the fleet to the highest feature level that all its nodes support. This enables the features of that
    /// level. Releases that do not support it can no longer join.
    RaiseLevel,
    /// Print the fleet CA certificates (PEM), for --ca.
    Ca,
    /// Show, set or test the URL that gets a message when a failure begins and when it ends.
    ///
    /// The message is JSON with a `text`, as Slack and Mattermost expect it.
    Webhook {
        /// Set the URL to the one in this file, or in standard input for `-`. It is a secret, so it is no argument.
        #[arg(long, value_name = "FILE")]
        url_file: Option<PathBuf>,
        /// Remove the webhook.
        #[arg(long, conflicts_with_all = ["url_file", "test"])]
        remove: bool,
        /// Send a test message.
        #[arg(long)]
        test: bool,
    },
}

impl From<JoinPolicy> for v1::JoinPolicy {
    fn from(join: JoinPolicy) -> Self {
        match join {
            JoinPolicy::Open => Self::Open,
            JoinPolicy::Closed => Self::Closed,
        }
    }
}

/// Which changes a fleet accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Changes {
    /// Signed changes, and unsigned changes from a voter's operator socket.
    Any,
    /// Only changes that an operator has signed.
    Signed,
}

/// Subcommands of `causeway node` that act on members of the fleet.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List all nodes.
    Ls,
    /// Show the details of a node.
    ///
    /// Without NODE, shows the connected node with its listeners and mesh links. With NODE, shows what the connected
    /// node knows about that node.
    Get {
        /// Name or ID of the node [default: the connected node].
        node: Option<String>,
    },
    /// Reload a node's configuration, as SIGHUP does.
    ///
    /// If the node rejects the new configuration, it keeps the current one and the command exits with code 1. It exits with 4
    /// if the fleet's policy overrides a new value.
    Reload {
        /// Name or ID of the node; only voters forward the request to another node [default: the connected node].
        node: Option<String>,
    },
    /// Move a node's clients to other nodes for maintenance.
    ///
    /// The node stops accepting clients and disconnects its own gradually. The command returns when none are left, and
    /// is safe to interrupt and rerun. The drain lasts until `causeway node undrain` or a restart.
    ///
    /// A drain takes the fleet's maintenance lease, which allows at most one node per region, and one voter, to be out
    /// of service at a time.
    Drain {
        /// Name or ID of the node, or `.` for the connected one; only voters forward an unsigned request to another node.
        node: String,
        #[command(flatten)]
        how: DrainArgs,
    },
    /// Let a drained node accept clients again.
    Undrain {
        /// Name or ID of the node, or `.` for the connected one; only voters forward an unsigned request to another node.
        node: String,
    },
    /// Remove a failed or compromised node permanently.
    ///
    /// Connect to a voter. The node is not drained: use `causeway node leave` for a running node. An evicted node can
    /// rejoin only as a new node.
    Evict {
        /// Name or ID of the node.
        node: String,
        /// Evict a running node without asking for confirmation; its clients are disconnected.
        #[arg(long, visible_alias = "force")]
        even_if_alive: bool,
        /// Evict even if the remaining voters have no quorum; the fleet can then no longer be changed.
        #[arg(long)]
        lose_quorum: bool,
    },
}

/// Subcommands of `causeway region`.
#[derive(Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// List all regions.
    Ls,
}

/// Subcommands of `causeway presence`.
#[derive(Debug, Subcommand)]
pub(crate) enum PresenceCommand {
    /// Show where a client is connected.
    ///
    /// Lists all claims on its key, and shows which one is preferred and why. For a client that has left, prints where and when
    /// it was last seen and why it disconnected. Unless a claim is valid, it exits with 3, or with 4 if the client may be at a
    /// node that this one cannot see.
    Get {
        /// A machine name or tailnet address, NETWORK/NAME, a client key (`nodekey:HEX` or 64 hex digits), a tx3 target's digest,
        /// or a Turbo Tunnel session name.
        // The argument needs its own ID, because `key` is a global flag.
        #[arg(id = "client_key", value_name = "NAME|KEY", allow_hyphen_values = true)]
        key: ClientArg,
        /// Read the state committed in Raft (a quorum round trip) instead of the node's local view.
        #[arg(long)]
        consistent: bool,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// List keys and the nodes that claim them.
    ///
    /// The table shows connected clients. JSON also has the claims of lost nodes, with `valid` set to false.
    Ls {
        /// List only claims of this node (name or ID).
        #[arg(long, conflicts_with = "region")]
        node: Option<String>,
        /// List only claims in this region (code or ID).
        #[arg(long)]
        region: Option<String>,
        /// Maximum number of keys; 0 means no limit [default: 1000 in a table, else 0].
        #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
        limit: Option<u32>,
        #[command(flatten)]
        of: SpaceArg,
        #[command(flatten)]
        filter: ClientFilter,
    },
    /// Print presence changes as they happen, until Ctrl-C.
    ///
    /// `present` and `claimed` add a claim, `released` removes it, and `owner_lost` removes all claims of a node. Exits with 4 if
    /// the node stops responding or the output is read too slowly: discard the claims and start again.
    Watch {
        /// Watch only this machine or key.
        #[arg(id = "client_key", value_name = "NAME|KEY", allow_hyphen_values = true)]
        key: Option<ClientArg>,
        /// Omit the claims that exist at the start.
        #[arg(long)]
        changes_only: bool,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// Count keys and claims.
    Count {
        #[command(flatten)]
        of: SpaceArg,
    },
}

/// Selects connected clients by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct ClientFilter {
    /// List only the machines of this user.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "space")]
    pub(crate) user: Option<String>,
    /// List only the clients of this network.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "space")]
    pub(crate) network: Option<String>,
}

/// Selects a key space.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct SpaceArg {
    /// Kind of key; IDs shorter than 32 bytes are padded with zeros.
    #[arg(long, value_enum, default_value_t = Space::Derp)]
    pub(crate) space: Space,
}

/// Subcommands of `causeway derpmap`.
#[derive(Debug, Subcommand)]
pub(crate) enum DerpmapCommand {
    /// Print the DERP map that the fleet serves.
    Show {
        /// Print YAML, for a file in Headscale's `derp.paths`.
        #[arg(long)]
        yaml: bool,
    },
    /// Print the map settings, in the format of `derpmap apply`.
    Settings,
    /// Change the map settings of the whole fleet.
    ///
    /// Connect to a voter. Reports which regions change, and checks the new map.
    Apply {
        /// Settings file (TOML), or `-` for standard input; omitted settings are reset to their defaults.
        file: PathBuf,
        /// Report the changes without applying them.
        #[arg(long)]
        dry_run: bool,
    },
    /// Check any DERP map for mistakes.
    ///
    /// Reports what would cause problems for clients, probers or Headscale. Exits with code 1 if the map has errors.
    Check {
        /// A JSON file, a YAML file from Headscale's `derp.paths`, an https URL, or `-` for standard input.
        source: String,
        /// CA certificate (PEM) to verify the URL's server with [default: the system's roots].
        #[arg(long, value_name = "FILE")]
        tls_ca: Option<PathBuf>,
    },
    Sync(Box<SyncArgs>),
}

/// Subcommands of `causeway raft`.
#[derive(Debug, Subcommand)]
pub(crate) enum RaftCommand {
    /// Show the Raft state of the connected node, and the members.
    Status,
    /// Recover a fleet that has permanently lost most of its voters.
    ///
    /// The connected node becomes the only voter at once, and the voters that are down are removed. Refused if another
    /// reachable node has a longer log, or if the missing voter is in maintenance. On the frozen side of a split, it
    /// makes the other side follow this one.
    Recover {
        /// Perform the recovery; without this flag, the command only reports what would be lost.
        #[arg(long)]
        accept_loss: bool,
    },
}
