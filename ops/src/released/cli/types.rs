//! The command line as it was released. These types never change: flags are added in `args`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use causeway_client::Endpoint;
use causeway_client::quicpipe::RegistrationId;
use causeway_client::tx3::{Address, CertDigest};
use causeway_proto::enrolment::Incarnation;
use causeway_proto::transfer::Relay;
use causeway_proto::turbo::smux::Version;
use clap::{Args, Parser, Subcommand};

use crate::base::output::Format;
use crate::base::values::{
    AnyKeyArg, KeyArg, Role, any_number, number, parse_duration, parse_ip_address, parse_set, parse_socket_address,
    parse_wait_healthy,
};
use crate::cli::args::{Changes, Shell};
use crate::install::guard::Rule;
use crate::observe::presence::Space;
use crate::operate::access::JoinPolicy;
use crate::operate::leave::Unreachable;
use crate::sandbox::options::DemoBy;
use crate::tunnels::turbo::{parse_endpoint, parse_service, parse_version};
use crate::tunnels::tx3::options::{Service, parse_relay_address, parse_service_name};

/// Operate a Causeway relay fleet, and use its tunnels and file transfer.
#[derive(Debug, Parser)]
#[command(name = "causeway", version = crate::VERSION, propagate_version = true)]
pub struct Cli {
    /// Options that every command accepts.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Options that every command accepts. A flag overrides the environment, which overrides the configuration file.
#[derive(Debug, Clone, Default, Args)]
pub struct Global {
    /// Output format [default: table].
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// Operator socket of a node on this machine [env: CAUSEWAY_SOCKET] [default: /var/lib/causeway/operator.sock].
    #[arg(long, global = true, value_name = "PATH", conflicts_with = "endpoint")]
    pub socket: Option<PathBuf>,
    /// Operator port of a remote node; requires --cert, --key and --ca [env: CAUSEWAY_ENDPOINT].
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub endpoint: Option<String>,
    /// Operator certificate (PEM) from `causeway operator-ca issue`; with --key, it also signs changes to the fleet
    /// [env: CAUSEWAY_CERT].
    #[arg(long, global = true, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key (PEM) of the operator certificate [env: CAUSEWAY_KEY].
    #[arg(long, global = true, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Fleet CA certificate (PEM) from `causeway cluster ca` [env: CAUSEWAY_CA].
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Time to wait for a response, such as 500ms, 30s or 1h30m [env: CAUSEWAY_TIMEOUT] [default: 30s].
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a fleet on this machine for development and tests.
    Dev(DevArgs),
    /// Run a guided demo of relaying and failover on this machine.
    Demo(DemoArgs),
    /// Manage background nodes on this machine (used by Terraform).
    #[command(subcommand)]
    Local(LocalCommand),
    /// Manage nodes on remote machines over SSH (used by Terraform).
    #[command(subcommand)]
    Machine(MachineCommand),
    /// Form a fleet, check its health and change its settings.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, drain, remove and enrol nodes.
    #[command(subcommand)]
    Node(AnyNodeCommand),
    /// Upgrade the nodes one at a time.
    Rollout(RolloutArgs),
    /// List the regions of the fleet.
    #[command(subcommand)]
    Region(RegionCommand),
    /// Find the node that a client is connected to.
    #[command(subcommand)]
    Presence(PresenceCommand),
    /// Print, configure and check the DERP map.
    Derpmap {
        /// The action [default: show].
        #[command(subcommand)]
        command: Option<DerpmapCommand>,
    },
    /// Inspect Raft consensus and recover from lost quorum.
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Show the route of a packet between two clients.
    Trace {
        /// The sender: a machine name, NETWORK/NAME, or a public key (`nodekey:HEX` or 64 hex digits).
        src: KeyArg,
        /// The receiver.
        dst: KeyArg,
    },
    /// Measure the round-trip time (RTT) between two nodes.
    Ping {
        /// Name or ID of the destination node.
        node: String,
        /// Number of round trips.
        #[arg(short, long, value_name = "N", default_value_t = 1, value_parser = number::<u32>(1..=1000))]
        count: u32,
    },
    /// Use or inspect the tx3 relay.
    #[command(subcommand)]
    Tx3(Tx3Command),
    /// Tunnel TCP through networks that drop connections.
    #[command(subcommand)]
    Turbo(TurboCommand),
    /// Inspect the QUIC relay and issue its access tokens.
    #[command(subcommand)]
    Quicpipe(QuicpipeCommand),
    /// Send files, directories or standard input.
    Send(SendArgs),
    /// Receive files from `causeway send`.
    Receive(ReceiveArgs),
    /// Create the operator CA and issue operator certificates.
    #[command(subcommand)]
    OperatorCa(OperatorCaCommand),
    /// Generate the secret that the nodes of a fleet share.
    #[command(subcommand)]
    MeshKey(MeshKeyCommand),
    /// Check a Terraform plan before applying it.
    #[command(subcommand)]
    Terraform(TerraformCommand),
    /// Convert a derper's flags to a node configuration.
    #[command(subcommand)]
    Import(ImportCommand),
    /// Print the version.
    Version,
    /// Print a shell completion script.
    Completion {
        /// Shell to generate the script for.
        shell: Shell,
    },
}

/// Subcommands of `causeway cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Form a fleet from the running nodes.
    Init {
        /// Comma-separated names or IDs of an odd number of Raft voters [default: one eligible node per region].
        #[arg(long, value_delimiter = ',')]
        voters: Vec<String>,
        /// Whether new nodes may join; with `open`, a stolen mesh key can add nodes until it is rotated
        /// [default: open].
        #[arg(long, value_enum, value_name = "POLICY")]
        join: Option<JoinPolicy>,
        /// Operator CA certificate (PEM) for the operator ports to trust.
        #[arg(long, value_name = "FILE")]
        operator_ca: Option<PathBuf>,
        /// Wait until this many nodes are discovered before forming the fleet.
        #[arg(long, value_name = "N", default_value_t = 0, value_parser = any_number::<u32>)]
        expect: u32,
    },
    /// Replace the set of Raft voters.
    Voters {
        /// Names or IDs of 1, 3 or 5 nodes.
        #[arg(value_delimiter = ',', required = true)]
        voters: Vec<String>,
    },
    /// Change who may join and operate the fleet.
    #[command(group = clap::ArgGroup::new("access").required(true).multiple(true))]
    Access {
        /// Whether new nodes may join.
        #[arg(long, value_enum, value_name = "POLICY", group = "access")]
        join: Option<JoinPolicy>,
        /// New operator CA certificate (PEM); certificates from the previous CA are then rejected.
        #[arg(long, value_name = "FILE", group = "access")]
        operator_ca: Option<PathBuf>,
        /// Also trust the current CA, until --operator-ca is next used without this flag.
        #[arg(long, requires = "operator_ca")]
        keep_operator_ca: bool,
        /// Which changes the fleet accepts; `signed` requires an operator's signature (--cert and --key).
        #[arg(long, value_enum, group = "access")]
        changes: Option<Changes>,
    },
    /// Save the fleet's settings to a file.
    Backup {
        /// File to write; replaced if it exists.
        file: PathBuf,
    },
    /// Restore the fleet's settings from a backup.
    Restore {
        /// File from `causeway cluster backup`.
        file: PathBuf,
    },
    /// Show the fleet's health, leader, voters and nodes.
    Status {
        /// Wait until the fleet is healthy, such as `healthy=120s`.
        #[arg(long, value_name = "healthy=TIME", value_parser = parse_wait_healthy)]
        wait: Option<Duration>,
    },
    /// Raise the feature level after an upgrade.
    RaiseLevel,
    /// Print the fleet CA certificate (PEM), for --ca.
    Ca,
}

/// Subcommands of `causeway node` that act on members of the fleet.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes.
    Ls,
    /// Show the details of a node.
    Get {
        /// Name or ID of the node [default: the connected node].
        node: Option<String>,
    },
    /// Reload a node's configuration, as SIGHUP does.
    Reload {
        /// Name or ID of the node; only voters forward the request to another node [default: the connected node].
        node: Option<String>,
    },
    /// Move a node's clients to other nodes for maintenance.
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
    Evict {
        /// Name or ID of the node.
        node: String,
        /// Evict a running node without asking for confirmation; its clients are disconnected.
        #[arg(long)]
        even_if_alive: bool,
        /// Evict even if the remaining voters have no quorum; the fleet can then no longer be changed.
        #[arg(long)]
        lose_quorum: bool,
    },
}

/// Options of a drain.
#[derive(Debug, Clone, Default, Args)]
pub struct DrainArgs {
    /// Reason to show to other operators.
    #[arg(long, value_name = "TEXT", default_value = "drained")]
    pub why: String,
    /// Spread the disconnections over this time [default: as fast as other nodes accept the clients].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub over: Option<Duration>,
    /// Time to wait for the maintenance lease while other nodes are out of service.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    pub wait: Duration,
    /// Drain without the maintenance lease; several nodes of a region, or several voters, may then be out of service.
    #[arg(long)]
    pub without_lease: bool,
    /// Drain even if the other nodes lack the capacity for all clients.
    #[arg(long)]
    pub even_if_crowded: bool,
}

/// Options of `causeway node leave` for provisioning tools.
#[derive(Debug, Default, Args)]
pub struct LeaveArgs {
    /// Only drain: the caller stops the node next, and the fleet then removes it. You may connect to the node itself.
    #[arg(long)]
    pub ends: bool,
    /// Like --ends, but a machine with the same name replaces the node; the lease is held until it serves, for at most
    /// nine minutes.
    #[arg(long, conflicts_with = "ends")]
    pub successor: bool,
    /// Remove only the node with this ID (16 hex digits), not another node with the same name.
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,
    /// What to do if the fleet is unreachable for the time given by --after.
    #[arg(long, value_enum, value_name = "ACTION")]
    pub unreachable: Option<Unreachable>,
    /// Time after which --unreachable applies.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s", requires = "unreachable")]
    pub after: Duration,
}

/// Subcommands of `causeway region`.
#[derive(Debug, Subcommand)]
pub enum RegionCommand {
    /// List all regions.
    Ls,
}

/// Subcommands of `causeway presence`.
#[derive(Debug, Subcommand)]
pub enum PresenceCommand {
    /// Show where a client is connected.
    Get {
        /// A machine name, NETWORK/NAME, a client key (`nodekey:HEX` or 64 hex digits), a tx3 target's digest, or a Turbo Tunnel
        /// session name.
        #[arg(id = "client_key", value_name = "KEY", allow_hyphen_values = true)]
        key: AnyKeyArg,
        /// Read the state committed in Raft (a quorum round trip) instead of the node's local view.
        #[arg(long)]
        consistent: bool,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// List keys and the nodes that claim them.
    Ls {
        /// List only claims of this node (name or ID).
        #[arg(long, conflicts_with = "region")]
        node: Option<String>,
        /// List only claims in this region (code or ID).
        #[arg(long)]
        region: Option<String>,
        /// Maximum number of keys; 0 means no limit.
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = any_number::<u32>)]
        limit: u32,
        #[command(flatten)]
        of: SpaceArg,
    },
    /// Print presence changes as they happen, until Ctrl-C.
    Watch {
        /// Watch only this machine or key.
        #[arg(id = "client_key", value_name = "KEY", allow_hyphen_values = true)]
        key: Option<AnyKeyArg>,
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

/// Selects a key space.
#[derive(Debug, Clone, Copy, Args)]
pub struct SpaceArg {
    /// Kind of key; IDs shorter than 32 bytes are padded with zeros.
    #[arg(long, value_enum, default_value_t = Space::Derp)]
    pub space: Space,
}

/// Subcommands of `causeway derpmap`.
#[derive(Debug, Subcommand)]
pub enum DerpmapCommand {
    /// Print the DERP map that the fleet serves.
    Show {
        /// Print YAML, for a file in Headscale's `derp.paths`.
        #[arg(long)]
        yaml: bool,
    },
    /// Print the map settings, in the format of `derpmap apply`.
    Settings,
    /// Change the map settings of the whole fleet.
    Apply {
        /// Settings file (TOML), or `-` for standard input; omitted settings are reset to their defaults.
        file: PathBuf,
        /// Report the changes without applying them.
        #[arg(long)]
        dry_run: bool,
    },
    /// Check any DERP map for mistakes.
    Check {
        /// A JSON file, a YAML file from Headscale's `derp.paths`, an https URL, or `-` for standard input.
        source: String,
        /// CA certificate (PEM) to verify the URL's server with [default: the system's roots].
        #[arg(long, value_name = "FILE")]
        tls_ca: Option<PathBuf>,
    },
}

/// Subcommands of `causeway raft`.
#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// Show the Raft state of the connected node, and the members.
    Status,
    /// Recover a fleet that has permanently lost most of its voters.
    Recover {
        /// Perform the recovery; without this flag, the command only reports what would be lost.
        #[arg(long)]
        accept_loss: bool,
    },
}

/// Subcommands of `causeway node`.
#[derive(Debug, Subcommand)]
pub enum AnyNodeCommand {
    /// Deliver the mesh key to a new machine.
    #[command(display_order = 101)]
    Enrol(EnrolArgs),
    /// Drain a node and remove it from the fleet permanently.
    #[command(display_order = 100)]
    Leave {
        /// Name or ID of the node.
        node: String,
        #[command(flatten)]
        how: DrainArgs,
        #[command(flatten)]
        machine: LeaveArgs,
    },
    /// The other node commands.
    #[command(flatten)]
    OfFleet(NodeCommand),
}

/// Options of `causeway node enrol`.
#[derive(Debug, Args)]
pub struct EnrolArgs {
    /// Node name from the machine's configuration.
    pub name: String,
    /// Address of the machine's mesh port.
    #[arg(long, value_name = "HOST:PORT")]
    pub internal: String,
    /// Incarnation of the machine: the first 16 hex digits of the SHA-256 of its nonce.
    #[arg(long, value_name = "ID")]
    pub incarnation: Incarnation,
    /// File that contains the machine's nonce (64 hex digits).
    #[arg(long, value_name = "FILE")]
    pub nonce_file: PathBuf,
    /// File that contains the mesh key; FILE.next is also delivered if it exists [default: the key in the variable
    /// CAUSEWAY_MESH_KEY].
    #[arg(long, value_name = "FILE")]
    pub mesh_key_file: Option<PathBuf>,
    /// Time to wait for the machine to boot.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "300s")]
    pub wait: Duration,
}

/// Options of `causeway rollout`.
#[derive(Debug, Default, Args)]
pub struct RolloutArgs {
    /// Target version, as printed by `causewayd --version`; the part after `+` is optional [default: the version of
    /// this program].
    #[arg(long, value_name = "VERSION")]
    pub to: Option<String>,
    /// Upgrade only these nodes (comma-separated names or IDs).
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub only: Vec<String>,
    /// List the nodes in upgrade order without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Time limit for each step of a node: getting the maintenance lease, draining, and the fleet becoming healthy.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m")]
    pub wait: Duration,
    /// Time that the fleet must stay healthy before the next node is upgraded.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    pub watch: Duration,
    /// Spread each node's disconnections over this time [default: as fast as other nodes accept the clients].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub over: Option<Duration>,
    /// Drain a node even if the others lack the capacity for all its clients.
    #[arg(long)]
    pub even_if_crowded: bool,
    /// Command to run for each node, with `{node}` replaced by its name. It must install the release, restart the node
    /// and be idempotent.
    #[arg(last = true, value_name = "COMMAND", required_unless_present = "dry_run")]
    pub command: Vec<String>,
}

/// Options of `causeway dev`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DevArgs {
    /// Acts on one node of a running fleet instead of starting one.
    #[command(subcommand)]
    pub action: Option<DevAction>,
    /// The fleet to run.
    #[command(flatten)]
    pub run: DevRunArgs,
}

/// The fleet `causeway dev` runs.
#[derive(Debug, Clone, Args)]
pub struct DevRunArgs {
    /// Number of regions.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = number::<u32>(1..=26))]
    pub regions: u32,
    /// Number of nodes in each region.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = number::<u32>(1..=64))]
    pub nodes_per_region: u32,
    /// Directory for the fleet's state; must be empty or absent [default: a temporary directory, removed on exit].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Write the fleet's addresses and paths to this file (JSON) once it is healthy.
    #[arg(long, value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Override a configuration field on every node, such as `limits.connections=100`; repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_set)]
    pub set: Vec<String>,
    /// File with the mesh key of derpers that may mesh with this fleet on the DERP port.
    #[arg(long, value_name = "FILE")]
    pub derp_mesh_key_file: Option<PathBuf>,
    /// Comma-separated IP addresses to bind, one per node; the last is used for all remaining nodes.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', default_value = "127.0.0.1", value_parser = parse_ip_address)]
    pub bind: Vec<IpAddr>,
}

/// Actions on one node of a running `causeway dev`.
#[derive(Debug, Subcommand)]
pub enum DevAction {
    /// Stop a node gracefully (SIGTERM).
    Stop(DevNode),
    /// Restart a stopped or killed node with the same data and ports.
    Start(DevNode),
    /// Kill a node (SIGKILL).
    Kill(DevNode),
    /// Clean up after a `causeway dev` that crashed.
    #[command(hide = true)]
    Sweep {
        /// File that is locked exclusively while the fleet should run.
        #[arg(long)]
        leash: PathBuf,
        /// Directory of the fleet.
        #[arg(long)]
        fleet: PathBuf,
        /// Directory to remove recursively.
        #[arg(long)]
        remove: Option<PathBuf>,
    },
}

/// One node of a running `causeway dev`.
#[derive(Debug, Args)]
pub struct DevNode {
    /// Node name, such as `a-1`.
    pub node: String,
    /// Directory of the fleet, as given to or printed by `causeway dev`.
    #[arg(long)]
    pub dir: PathBuf,
}

/// Options of `causeway demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Exit after the demo instead of waiting for Ctrl-C.
    #[arg(long)]
    pub once: bool,
    /// How to start the fleet.
    #[arg(long, value_enum, default_value = "auto")]
    pub by: DemoBy,
    /// The repository's `terraform` directory [default: searched for from the current directory upwards].
    #[arg(long, value_name = "DIR")]
    pub terraform_dir: Option<PathBuf>,
}

/// The state directory of `causeway local`.
#[derive(Debug, Clone, Args)]
pub struct StateDir {
    /// Directory for the fleet's state.
    #[arg(long, value_name = "DIR")]
    pub state_dir: PathBuf,
}

/// Options of `local status` and `machine status`.
#[derive(Debug, Clone, Args)]
pub struct StatusArgs {
    /// Same as `-o json`.
    #[arg(long)]
    pub json: bool,
    /// Wait until the fleet is healthy, such as `healthy=120s`.
    #[arg(long, value_name = "healthy=TIME", value_parser = parse_wait_healthy)]
    pub wait: Option<Duration>,
    /// Also write the JSON to this file, atomically.
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// Options of `local rollout` and `machine rollout`.
#[derive(Debug, Clone, Args)]
pub struct ReleaseArgs {
    /// The release as JSON: `version`, `source` (a local file or an https URL) and `sha256`.
    #[arg(long, value_name = "JSON")]
    pub release: String,
    /// Time limit for each step of a node: getting the maintenance lease, draining, and the fleet becoming healthy.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    pub wait: Duration,
    /// Time that the fleet must stay healthy before the next node is upgraded.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub watch: Duration,
}

/// Options of a mesh key rotation.
#[derive(Debug, Clone, Args)]
pub struct MeshKeyArgs {
    /// Local file with the new key, from `causeway mesh-key new`.
    #[arg(long, value_name = "FILE")]
    pub file: PathBuf,
    /// Time to wait for all nodes to load the key.
    #[arg(long, value_name = "TIME", default_value = "120s", value_parser = parse_duration)]
    pub wait: Duration,
}

/// Options for removing a node permanently.
#[derive(Debug, Clone, Args)]
pub struct GoArgs {
    /// A new node with the same name will replace this one and take over its vote.
    #[arg(long)]
    pub successor: bool,
    /// Time to wait for the maintenance lease and the drain.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
    pub wait: Duration,
    /// Treat the machine as gone if it is unreachable for this long.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub after: Duration,
}

/// First-boot options of a local node.
#[derive(Debug, Clone, Args)]
pub struct BirthArgs {
    /// Generation number; changing it replaces the node, and deletes its identity and data [default: unchanged,
    /// initially 0].
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = any_number::<i64>)]
    pub rebirth: Option<i64>,
    /// Release for a new node, as in `local rollout` [default: the causewayd next to this program].
    #[arg(long, value_name = "JSON")]
    pub release: Option<String>,
    /// File with the mesh key for a new fleet [default: a generated key].
    #[arg(long, value_name = "FILE")]
    pub mesh_key_file: Option<PathBuf>,
}

/// Subcommands of `causeway local`. All are idempotent.
#[derive(Debug, Subcommand)]
pub enum LocalCommand {
    /// Start a node and wait until it serves.
    Start {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// The node as JSON, or `@FILE`; requires `name`, `region.id`, `region.code` and `bind`.
        #[arg(long, value_name = "JSON")]
        config: String,
        /// Stop the node when no process holds an exclusive lock on FILE.
        #[arg(long, value_name = "FILE")]
        leash: Option<PathBuf>,
        #[command(flatten)]
        birth: BirthArgs,
        /// Time to wait for the node to serve.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Change the region name and location of a running node.
    Region {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// The node as in `local start`; only `region.name`, `region.latitude` and `region.longitude` are applied.
        #[arg(long, value_name = "JSON")]
        config: String,
    },
    /// Stop a node and wait for it to exit.
    Stop {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        /// Also delete the node's directory and, with the last node, the fleet's files.
        #[arg(long)]
        remove: bool,
    },
    /// Drain a node, remove it from the fleet and stop it.
    Leave {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        #[command(flatten)]
        how: GoArgs,
    },
    /// Mark the fleet for destruction.
    Teardown {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
    },
    /// Upgrade the nodes one at a time, as `causeway rollout` does.
    Rollout {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        how: ReleaseArgs,
    },
    /// Restart one node with another release; `local rollout` runs this for each node.
    #[command(hide = true)]
    Upgrade {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        /// The release, as in `local rollout`.
        #[arg(long, value_name = "JSON")]
        release: String,
    },
    /// Rotate the mesh key without disconnecting clients.
    MeshKey {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        key: MeshKeyArgs,
    },
    /// List the nodes and whether they are running.
    List {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
    },
    /// Form a fleet from the started nodes and wait until it is healthy.
    Init {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Comma-separated names of the voters [default: one node per region, an odd number in total].
        #[arg(long, value_delimiter = ',')]
        voters: Vec<String>,
        /// Operator CA certificate (PEM).
        #[arg(long, value_name = "FILE")]
        operator_ca: Option<PathBuf>,
        /// Time to wait for the fleet to form and become healthy.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Set the DERP map settings, as `causeway derpmap apply` does.
    Derpmap {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// All settings as JSON, or `@FILE`, with the fields of `causeway derpmap settings`.
        #[arg(long, value_name = "JSON")]
        settings: String,
        /// Time to wait for a leader to accept the settings.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Show the fleet's health, addresses and paths.
    Status {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        asked: StatusArgs,
    },
    /// Stop all nodes and delete the fleet's files.
    Clean {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
    },
    /// Keep one node running; started by `local start`.
    #[command(hide = true)]
    Supervise {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        /// See `local start`.
        #[arg(long)]
        leash: Option<PathBuf>,
    },
}

/// One machine.
#[derive(Debug, Clone, Args)]
pub struct MachineArg {
    /// The machine as JSON: the node's `name`, and `ssh` with `host`, `host_key` and optionally `port`, `user` and
    /// `key_file`.
    #[arg(long, value_name = "JSON")]
    pub machine: String,
}

/// All machines of a fleet.
#[derive(Debug, Clone, Args)]
pub struct MachinesArg {
    /// All machines of the fleet as a JSON list; each has `name` and `ssh`, as in `machine install --machine`.
    #[arg(long, value_name = "JSON")]
    pub machines: String,
}

/// Subcommands of `causeway machine`.
#[derive(Debug, Subcommand)]
pub enum MachineCommand {
    /// Install a node on a machine and wait until it serves.
    Install {
        #[command(flatten)]
        machine: MachineArg,
        /// The node as JSON: `generation`, `release`, `mesh_key_file`, `seeds` and `config`.
        #[arg(long, value_name = "JSON")]
        node: String,
        /// Time to wait for the machine to boot, and then for the node to serve.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Update a node's configuration without changing its release.
    Configure {
        #[command(flatten)]
        machine: MachineArg,
        /// The node, as in `machine install`.
        #[arg(long, value_name = "JSON")]
        node: String,
        /// Time to wait for the maintenance lease, and then for the node to serve.
        #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Remove a node from the fleet and uninstall it.
    Remove {
        #[command(flatten)]
        machine: MachineArg,
        #[command(flatten)]
        how: GoArgs,
    },
    /// Form a fleet from the machines and wait until it is healthy.
    Init {
        #[command(flatten)]
        machines: MachinesArg,
        /// Comma-separated names of the voters.
        #[arg(long, value_delimiter = ',', required = true)]
        voters: Vec<String>,
        /// Time to wait for the fleet to form and become healthy.
        #[arg(long, value_name = "TIME", default_value = "120s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Set the DERP map settings, as `causeway derpmap apply` does.
    Derpmap {
        #[command(flatten)]
        machines: MachinesArg,
        /// All settings as JSON, or `@FILE`, with the fields of `causeway derpmap settings`.
        #[arg(long, value_name = "JSON")]
        settings: String,
        /// Time to wait for a leader to accept the settings.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Upgrade the machines one at a time, as `causeway rollout` does.
    Rollout {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        how: ReleaseArgs,
    },
    /// Install a release on one machine and restart its node; `machine rollout` runs this for each machine.
    #[command(hide = true)]
    Upgrade {
        #[command(flatten)]
        machines: MachinesArg,
        /// The release, as in `machine rollout`.
        #[arg(long, value_name = "JSON")]
        release: String,
        /// Node name.
        #[arg(long)]
        name: String,
    },
    /// Rotate the mesh key without disconnecting clients.
    MeshKey {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        key: MeshKeyArgs,
    },
    /// Show the fleet's health and its DERP map.
    Status {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        asked: StatusArgs,
    },
    /// Steps that the other subcommands run on the machine, over SSH.
    #[command(subcommand, hide = true)]
    Here(HereCommand),
}

/// Steps that `causeway machine` runs on the remote machine.
#[derive(Debug, Subcommand)]
pub enum HereCommand {
    /// Apply the desired state (JSON, including the mesh key) from standard input.
    Settle,
    /// Print this machine's SSH host key, with proof that it belongs to this node.
    Vouch {
        /// Node name.
        name: String,
    },
    /// Restart the node with the installed release.
    Restart,
    /// Wait until the node can be stopped permanently; abort when standard input closes.
    Leave {
        /// Node name.
        name: String,
        #[command(flatten)]
        how: GoArgs,
    },
    /// Stop and uninstall the node.
    Remove,
    /// Keep the node running on a machine without systemd.
    Supervise,
}

/// Subcommands of `causeway operator-ca`.
#[derive(Debug, Subcommand)]
pub enum OperatorCaCommand {
    /// Create an operator CA.
    New {
        /// Output directory.
        #[arg(long)]
        dir: PathBuf,
        /// Validity period in days.
        #[arg(long, default_value_t = 3650, value_parser = number::<u32>(1..=36500))]
        days: u32,
    },
    /// Issue a certificate to an operator.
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
        #[arg(long)]
        out: Option<PathBuf>,
        /// Validity period in days.
        #[arg(long, default_value_t = 90, value_parser = number::<u32>(1..=3650))]
        days: u32,
    },
}

/// Subcommands of `causeway mesh-key`.
#[derive(Debug, Subcommand)]
pub enum MeshKeyCommand {
    /// Generate a random mesh key.
    New {
        /// File to create.
        file: PathBuf,
    },
}

/// Subcommands of `causeway import`.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Convert a derper command line to a node configuration.
    Derper(DerperArgs),
}

/// Options of `causeway import derper`.
#[derive(Debug, Clone, Args)]
pub struct DerperArgs {
    /// Directory for causewayd.toml and the key files; existing files are never overwritten.
    #[arg(long, value_name = "DIR", required_unless_present = "check")]
    pub out: Option<PathBuf>,
    /// Print the configuration without writing files; its paths are under --out, or /etc/causeway.
    #[arg(long)]
    pub check: bool,
    /// Node name [default: the host name].
    #[arg(long)]
    pub name: Option<String>,
    /// Region ID in your DERP map.
    #[arg(long, default_value_t = 900, value_name = "ID", value_parser = any_number::<u64>)]
    pub region_id: u64,
    /// Region code in your DERP map.
    #[arg(long, default_value = "derp", value_name = "CODE")]
    pub region_code: String,
    /// Directory for the node's state.
    #[arg(long, default_value = "/var/lib/causeway", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// The derper's flags, or the whole command line from its systemd unit.
    #[arg(last = true, value_name = "FLAGS")]
    pub flags: Vec<String>,
}

/// Subcommands of `causeway terraform`.
#[derive(Debug, Subcommand)]
pub enum TerraformCommand {
    /// Reject a plan that would disrupt a running fleet.
    Guard {
        /// Output of `terraform show -json PLAN`, or `-` for standard input.
        file: PathBuf,
        /// Allow this kind of change; repeatable.
        #[arg(long, value_enum, value_name = "REASON", value_delimiter = ',')]
        allow: Vec<Rule>,
    },
}

/// Relay options of the sender and the receiver.
#[derive(Debug, Clone, Default, Args)]
pub struct EndArgs {
    /// CA certificates (PEM) to verify the relay with, instead of the system's roots [env: CAUSEWAY_TLS_CA].
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// File with the access token from `causeway quicpipe token`, if the relay requires one
    /// [default: ~/.config/causeway/relay-token if it exists].
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Never use a direct path, so that the other side does not learn your IP address.
    #[arg(long)]
    pub relay_only: bool,
}

/// Options of `causeway send`.
#[derive(Debug, Args)]
pub struct SendArgs {
    /// File or directory to send, or - for standard input.
    pub file: PathBuf,
    /// Relay that both sides can reach, or a comma-separated list for failover. :PORT is the quicpipe port (7443) and
    /// +PORT the DERP port (443) [env: CAUSEWAY_RELAY] [default: those of `causeway login`, else the node at --socket or
    /// --endpoint].
    #[arg(long, value_name = "HOST[:PORT][+PORT]", value_delimiter = ',')]
    pub relay: Vec<Relay>,
    /// Relay options.
    #[command(flatten)]
    pub end: EndArgs,
}

/// Options of `causeway receive`.
#[derive(Debug, Args)]
pub struct ReceiveArgs {
    /// Code printed by `causeway send` [default: read from standard input, which hides it from other users of this
    /// machine].
    pub code: Option<String>,
    /// Destination: a new name, an existing directory, a named pipe, or - for standard output [default: the current
    /// directory].
    #[arg(long, value_name = "PATH")]
    pub to: Option<PathBuf>,
    /// Another relay of the same fleet, such as a nearer one [default: the relays in the code].
    #[arg(long, value_name = "HOST[:PORT][+PORT]", value_delimiter = ',')]
    pub relay: Vec<Relay>,
    /// Replace existing files, and merge into existing directories.
    #[arg(long)]
    pub overwrite: bool,
    /// Relay options.
    #[command(flatten)]
    pub end: EndArgs,
}

/// Subcommands of `causeway tx3`.
#[derive(Debug, Subcommand)]
pub enum Tx3Command {
    /// Expose TCP services through a relay.
    Expose(ExposeArgs),
    /// Connect to an exposed service.
    Connect(ConnectArgs),
    /// Print your certificate digest, for `tx3 expose --allow`.
    Digest {
        /// The peer's identity.
        #[command(flatten)]
        identity: IdentityArgs,
    },
    /// Print the relay address, for `tx3 expose --relay`.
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
        #[arg(allow_hyphen_values = true)]
        digest: CertDigest,
    },
    /// Disconnect a target and close its streams.
    Kick {
        /// Certificate digest of the target, which is part of its address.
        #[arg(allow_hyphen_values = true)]
        digest: CertDigest,
    },
    /// List or rotate the certificates that the relays share.
    Certificates {
        /// Add a new certificate first; existing addresses remain valid.
        #[arg(long)]
        add: bool,
        /// Remove this certificate first; targets that register with its digest are then rejected.
        #[arg(long, value_name = "DIGEST", conflicts_with = "add", allow_hyphen_values = true)]
        remove: Option<CertDigest>,
    },
    /// Convert a tx3-relay configuration to a node's.
    ImportConfig {
        /// The relay's tx3-relay.yml; must be readable only by its owner.
        file: PathBuf,
        /// Directory for tx3.pem, the relay's certificate and key; an existing file is never overwritten.
        #[arg(long, value_name = "DIR", default_value = "/etc/causeway")]
        out: PathBuf,
    },
}

/// The identity of a tx3 peer.
#[derive(Debug, Clone, Args)]
pub struct IdentityArgs {
    /// Your certificate and private key; created with mode 0600 if missing [default: ~/.config/causeway/tx3.pem].
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
}

/// Options of `causeway tx3 expose`.
#[derive(Debug, Args)]
pub struct ExposeArgs {
    /// Services to expose, such as 127.0.0.1:22 or ssh=127.0.0.1:22; the first is the default.
    #[arg(required = true, value_name = "[NAME=]HOST:PORT")]
    pub services: Vec<Service>,
    /// Relay address from `causeway tx3 relay-address`, or `HOST:PORT` of a node's DERP port [env: CAUSEWAY_TX3_RELAY]
    /// [default: the node at --socket or --endpoint].
    #[arg(long, value_name = "ADDRESS", value_parser = parse_relay_address)]
    pub relay: Option<Address>,
    /// Allow only the peer with this digest, from `causeway tx3 digest`; repeatable [default: anyone who knows the
    /// address].
    #[arg(long, value_name = "DIGEST", allow_hyphen_values = true)]
    pub allow: Vec<CertDigest>,
    /// The peer's identity.
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// Options of `causeway tx3 connect`.
#[derive(Debug, Args)]
pub struct ConnectArgs {
    /// Address printed by `causeway tx3 expose`.
    pub address: Address,
    /// Name of the service [default: the first one].
    #[arg(value_parser = parse_service_name)]
    pub service: Option<String>,
    /// Accept and forward local TCP connections instead of using standard input and output.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_socket_address)]
    pub listen: Option<SocketAddr>,
    /// The peer's identity.
    #[command(flatten)]
    pub identity: IdentityArgs,
}

/// Subcommands of `causeway turbo`.
#[derive(Debug, Subcommand)]
pub enum TurboCommand {
    /// Connect to a service behind a node.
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

/// The identity of a Turbo Tunnel client.
#[derive(Debug, Clone, Args)]
pub struct TurboKeyArgs {
    /// Your private key; created with mode 0600 if missing [default: ~/.config/causeway/turbo.key].
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
}

/// Options of `causeway turbo connect`.
#[derive(Debug, Args)]
pub struct TurboConnectArgs {
    /// Address of a node's DERP port or Turbo Tunnel listener. For a self-signed node, append / and its CertName from
    /// the DERP map.
    #[arg(value_name = "HOST:PORT", value_parser = parse_endpoint)]
    pub address: Endpoint,
    /// Name of the service, as configured on the node.
    #[arg(required_unless_present = "stock", value_parser = parse_service)]
    pub service: Option<String>,
    /// Accept and forward local TCP connections instead of using standard input and output.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_socket_address)]
    pub listen: Option<SocketAddr>,
    /// No effect: connections always use WebSocket.
    #[arg(long, conflicts_with = "stock", hide = true)]
    pub websocket: bool,
    /// CA certificates (PEM) to verify the node with, instead of the system's roots [env: CAUSEWAY_TLS_CA].
    #[arg(long, value_name = "FILE", conflicts_with = "stock")]
    pub tls_ca: Option<PathBuf>,
    /// Connect to a plain kcp-go and smux server on this machine, without TLS or service names; VERSION is the smux
    /// version, 1 or 2.
    #[arg(long, value_name = "VERSION", value_parser = parse_version, conflicts_with = "service")]
    pub stock: Option<Version>,
    /// The client's identity.
    #[command(flatten)]
    pub key: TurboKeyArgs,
}

/// Subcommands of `causeway quicpipe`.
#[derive(Debug, Subcommand)]
pub enum QuicpipeCommand {
    /// List all peers and the nodes where they are registered.
    Ls,
    /// Show where a peer is registered.
    Get {
        /// Registration ID of the peer (32 hex digits).
        registration: RegistrationId,
    },
    /// Show the connected node's counts of forwarded and dropped datagrams.
    Stats,
    /// Inspect in-kernel forwarding with XDP (eBPF).
    #[command(subcommand)]
    Xdp(XdpCommand),
    /// Issue a token that lets a peer register.
    Token(TokenArgs),
}

/// Subcommands of `causeway quicpipe xdp`.
#[derive(Debug, Subcommand)]
pub enum XdpCommand {
    /// Show whether XDP is active on the connected node, and its counters.
    Status,
}

/// Options of `causeway quicpipe token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Name of the token's holder; only this subject can use its registrations.
    pub subject: String,
    /// Signing key; created with mode 0600 if missing [default: ~/.config/causeway/quicpipe-tokens.key].
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Print the public key for the nodes' `quicpipe.token_keys` instead of a token.
    #[arg(long)]
    pub public_key: bool,
    /// Validity period in days.
    #[arg(long, default_value_t = 30, value_parser = number::<u64>(1..=3650))]
    pub days: u64,
    /// Tenant of the holder; peers of the same tenant can reach each other.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub tenant: String,
    /// Another tenant whose peers may send to the holder's peers; repeatable.
    #[arg(long, value_name = "TENANT")]
    pub let_in: Vec<String>,
    /// Maximum number of simultaneous registrations.
    #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
    pub registrations: Option<u32>,
    /// Maximum packets per second to and from each registration.
    #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
    pub packets_per_second: Option<u32>,
    /// Maximum bytes per second to and from each registration.
    #[arg(long, value_name = "N", value_parser = any_number::<u64>)]
    pub bytes_per_second: Option<u64>,
    /// Maximum number of registrations of the tenant, per node.
    #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
    pub tenant_registrations: Option<u32>,
    /// Maximum packets per second for the whole tenant, per node; 0 removes the limit.
    #[arg(long, value_name = "N", value_parser = any_number::<u64>)]
    pub tenant_packets_per_second: Option<u64>,
    /// Maximum bytes per second for the whole tenant, per node; 0 removes the limit.
    #[arg(long, value_name = "N", value_parser = any_number::<u64>)]
    pub tenant_bytes_per_second: Option<u64>,
    /// Let unregistered senders that know a connection ID reach the holder's peers; for tests only.
    #[arg(long)]
    pub open_ingress: bool,
}
