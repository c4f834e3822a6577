//! What is asked of a fleet's nodes: `causeway cluster`, `node`, `region`, `presence`, `derpmap` and `raft`.

use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::presence::KeySpace;
use causeway_rpc::v1;
use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

use super::values::{AnyKeyArg, parse_duration, parse_wait_healthy};

/// Forming a fleet and asking how it is.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Forms the fleet, once. Repeating it changes nothing; exit 1 if the fleet there is differs from what is asked for.
    Init {
        /// Names or ids of the voters, an odd number [default: one eligible node per region].
        #[arg(long, value_delimiter = ',')]
        voters: Vec<String>,
        /// Whether whoever holds the mesh key may join. With `open` a stolen mesh key can add nodes until it is rotated [default: open].
        #[arg(long, value_enum)]
        join: Option<JoinPolicy>,
        /// Certificate of the operators' CA, PEM, which operator ports will trust.
        #[arg(long, value_name = "FILE")]
        operator_ca: Option<PathBuf>,
        /// Waits until so many nodes are seen before forming the fleet.
        #[arg(long, default_value_t = 0)]
        expect: u32,
    },
    /// Replaces the nodes that vote; ask a voter. Each must be alive and up to date.
    Voters {
        /// Names or ids of 1, 3 or 5 nodes.
        #[arg(value_delimiter = ',', required = true)]
        voters: Vec<String>,
    },
    /// Changes who may join the fleet, who may operate it, and how; ask a voter, or sign it.
    #[command(group = clap::ArgGroup::new("access").required(true).multiple(true))]
    Access {
        /// Whether whoever holds the mesh key may join.
        #[arg(long, value_enum, group = "access")]
        join: Option<JoinPolicy>,
        /// Certificate of the operators' CA, PEM; certificates of the one before are refused from then on.
        #[arg(long, value_name = "FILE", group = "access")]
        operator_ca: Option<PathBuf>,
        /// Takes certificates of the present CA as well, until a CA is given again without this.
        #[arg(long, requires = "operator_ca")]
        keep_operator_ca: bool,
        /// Which changes of the fleet are taken: with `signed` only those that carry an operator's signature (--cert, --key).
        #[arg(long, value_enum, group = "access")]
        changes: Option<Changes>,
    },
    /// Keeps the fleet's settings in a file: how its DERP map is made, who may join and operate it. No keys.
    Backup {
        /// Is replaced if it exists.
        file: PathBuf,
    },
    /// Gives the fleet the settings of such a file; ask a voter.
    Restore {
        /// As `cluster backup` wrote it.
        file: PathBuf,
    },
    /// Leader, voters, nodes, and in sentences what is lost. Exit 1 with --wait if it stays unhealthy.
    Status {
        /// Waits for a state, such as `healthy=120s`.
        #[arg(long, value_name = "healthy=TIME", value_parser = parse_wait_healthy)]
        wait: Option<Duration>,
    },
    /// Raises the fleet's feature level to what all its nodes know: what is new can be used, and older releases are let in no more.
    RaiseLevel,
    /// Prints the certificate of the fleet's CA, PEM: what --ca of other machines takes.
    Ca,
}

/// Who may join a fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinPolicy {
    /// Whoever holds the mesh key.
    Open,
    /// Nobody further.
    Closed,
}

impl From<JoinPolicy> for v1::JoinPolicy {
    fn from(join: JoinPolicy) -> Self {
        match join {
            JoinPolicy::Open => Self::Open,
            JoinPolicy::Closed => Self::Closed,
        }
    }
}

/// Which changes a fleet takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Changes {
    /// Also those that somebody asks for at the operator socket of a voter.
    Any,
    /// Those that an operator has signed.
    Signed,
}

/// Nodes of the fleet.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Lists all nodes.
    Ls,
    /// Shows one node: with a name as the node asked knows it, without one the node asked itself.
    Get {
        /// Name or id.
        node: Option<String>,
    },
    /// Makes a node read its configuration again, as SIGHUP does. Exit 1 if it refuses it; the one in force then goes on.
    Reload {
        /// Name or id; only voters pass it on to another node [default: the node asked].
        node: Option<String>,
    },
    /// Empties a node for maintenance: it takes no new clients, and its own go to others. Returns when all have gone; may be repeated.
    Drain {
        /// Name or id; only voters pass it on to another node.
        node: String,
        #[command(flatten)]
        how: DrainArgs,
    },
    /// Lets a drained node take clients again.
    Undrain {
        /// Name or id; only voters pass it on to another node.
        node: String,
    },
    /// Removes a node from the fleet for good; ask a voter. It can only return as a new node, with an empty data directory.
    Evict {
        /// Name or id.
        node: String,
        /// Do not ask for confirmation on a terminal if the node is running. Its clients are disconnected.
        #[arg(long)]
        even_if_alive: bool,
        /// Also if no majority of the voters is left: nothing of the fleet can be changed any more.
        #[arg(long)]
        lose_quorum: bool,
    },
}

/// How a node is emptied.
#[derive(Debug, Clone, Default, Args)]
pub struct DrainArgs {
    /// What other operators are told.
    #[arg(long, value_name = "TEXT", default_value = "drained")]
    pub why: String,
    /// Lets clients go one after the other within this time [default: as fast as others take them].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub over: Option<Duration>,
    /// Waits so long for its turn, while others are away.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    pub wait: Duration,
    /// Does not wait for its turn: more than one node of a region, or voter, may then be away.
    #[arg(long)]
    pub without_lease: bool,
    /// Also if the others have no room for all clients.
    #[arg(long)]
    pub even_if_crowded: bool,
}

/// What a node leaves behind, and what counts as its having left.
#[derive(Debug, Default, Args)]
pub struct LeaveArgs {
    /// Whoever asks ends the node next, and the fleet removes it then. The node itself may be asked.
    #[arg(long)]
    pub ends: bool,
    /// The same, and a machine of that name follows: the node keeps its place until that serves, or for nine minutes.
    #[arg(long, conflicts_with = "ends")]
    pub successor: bool,
    /// Means the node with this id (16 hex digits) alone: another one of that name stays.
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,
    /// With `continue`, a fleet that does not answer for as long as --after says is taken for gone.
    #[arg(long, value_enum)]
    pub unreachable: Option<Unreachable>,
    /// See --unreachable.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s", requires = "unreachable")]
    pub after: Duration,
}

/// What a fleet that does not answer means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Unreachable {
    /// There is none to leave any more.
    Continue,
}

/// Regions of the fleet.
#[derive(Debug, Subcommand)]
pub enum RegionCommand {
    /// Lists all regions.
    Ls,
}

/// Who holds which client key.
#[derive(Debug, Subcommand)]
pub enum PresenceCommand {
    /// All claims of one key, which is preferred and why.
    Get {
        /// `nodekey:HEX`, 64 hex digits, the digest of a tx3 target, or the name of a Turbo Tunnel session.
        // An id of its own: `key` is the global flag.
        #[arg(id = "client_key", value_name = "KEY", allow_hyphen_values = true)]
        key: AnyKeyArg,
        /// Reads what Raft has committed, by a quorum round trip, instead of the node's own view.
        #[arg(long)]
        consistent: bool,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// Lists keys and where they are.
    Ls {
        /// Only claims of this node (name or id).
        #[arg(long, conflicts_with = "region")]
        node: Option<String>,
        /// Only claims in this region (code or id).
        #[arg(long)]
        region: Option<String>,
        /// At most so many keys; 0 is all.
        #[arg(long, default_value_t = 1000)]
        limit: u32,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// Follows changes until Ctrl-C.
    Watch {
        /// Only this key.
        #[arg(id = "client_key", value_name = "KEY", allow_hyphen_values = true)]
        key: Option<AnyKeyArg>,
        /// Leaves out what is present at the start.
        #[arg(long)]
        changes_only: bool,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// Counts keys and claims.
    Count {
        #[command(flatten)]
        of: SpaceArg,
    },
}

/// Whose keys are meant.
#[derive(Debug, Clone, Copy, Args)]
pub struct SpaceArg {
    /// Whose keys. Ids that are shorter than 32 bytes end in zeros.
    #[arg(long, value_enum, default_value_t = Space::Derp)]
    pub space: Space,
}

/// Whose keys there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Space {
    /// Public keys of DERP clients.
    Derp,
    /// Digests of certificates.
    Certificate,
    /// Ids of sessions.
    Session,
    /// QUIC connection ids.
    ConnectionId,
}

impl Space {
    /// Whose `key` it is, where that was typed so that it says it, and else this.
    #[must_use]
    pub const fn of(self, key: &AnyKeyArg) -> Self {
        match key.space {
            Some(KeySpace::Certificate) => Self::Certificate,
            Some(KeySpace::Session) => Self::Session,
            _ => self,
        }
    }

    /// As it is typed.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Derp => "derp",
            Self::Certificate => "certificate",
            Self::Session => "session",
            Self::ConnectionId => "connection-id",
        }
    }
}

/// The DERP map.
#[derive(Debug, Subcommand)]
pub enum DerpmapCommand {
    /// Prints the map the fleet serves.
    Show {
        /// Prints it as YAML, for a file in `derp.paths` of Headscale.
        #[arg(long)]
        yaml: bool,
    },
    /// Prints how the map is made, in the form that `derpmap apply` takes.
    Settings,
    /// Changes how the map is made, for the whole fleet; ask a voter. Says which regions that edits, and checks the new map.
    Apply {
        /// The settings, TOML (`docs/operations/derp-map.md`); `-` is standard input. What it leaves out gets its default.
        file: PathBuf,
        /// Only says what it would edit.
        #[arg(long)]
        dry_run: bool,
    },
    /// Tells what clients, probers and Headscale would trip over in a map. Exit 1 if it has errors.
    Check {
        /// A JSON file, an https URL, `-` for standard input, or a YAML file of Headscale's `derp.paths`.
        source: String,
        /// Certificate that the URL's server is checked against, PEM [default: the system's roots].
        #[arg(long, value_name = "FILE")]
        tls_ca: Option<PathBuf>,
    },
}

/// The consensus group.
#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// State of the node asked, and its members.
    Status,
    /// Lets a fleet whose voters are mostly lost for good go on with the node asked, which must then be started again.
    Recover {
        /// Accepts what it costs; without it, that is told and nothing happens.
        #[arg(long)]
        accept_loss: bool,
    },
}
