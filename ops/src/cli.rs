//! The command line of `causeway`: its commands, flags and help. [`crate::command`] runs the commands.

mod clients;
mod container;
mod doctor;
mod enrol;
mod examples;
mod files;
mod fleet;
mod help;
mod machine;
mod man;
mod monitor;
mod quicpipe;
#[cfg(test)]
mod reference;
mod remote;
mod rollout;
mod separated;
mod sync;
mod terraform;
mod transfer;
mod tunnel;
mod turbo;
mod tx3;
mod usage;
mod values;

use std::borrow::Cow;
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::text::printable;
use clap::{Arg, ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};

use self::values::number;
use crate::output::Format;

pub(crate) use clients::{ClientArg, ClientCommand, ClientFilter};
pub(crate) use container::ContainerArgs;
pub(crate) use doctor::DoctorArgs;
pub use enrol::{AnyNodeCommand, EnrolArgs};
pub use files::{DerperArgs, ImportCommand, MeshKeyCommand, OperatorCaCommand, Role};
pub use fleet::{
    Changes, ClusterCommand, DerpmapCommand, DrainArgs, JoinPolicy, LeaveArgs, NodeCommand, PresenceCommand, RaftCommand,
    RegionCommand, Space, Unreachable,
};
pub use machine::{
    BirthArgs, DemoArgs, DemoBy, DevAction, DevArgs, DevNode, DevRunArgs, GoArgs, LocalCommand, MeshKeyArgs, ReleaseArgs,
    StateDir, StatusArgs,
};
pub(crate) use monitor::{EventsArgs, InspectCommand, MonitorCommand};
pub use quicpipe::{QuicpipeCommand, TokenArgs, XdpCommand};
pub use remote::{HereCommand, MachineArg, MachineCommand, MachinesArg};
pub use rollout::RolloutArgs;
pub(crate) use sync::SyncArgs;
pub use terraform::TerraformCommand;
pub use transfer::{EndArgs, ReceiveArgs, SendArgs};
pub(crate) use tunnel::{ExposeServiceArgs, FleetTunnelCommand, TunnelCommand};
pub use turbo::{TurboCommand, TurboConnectArgs, TurboKeyArgs};
pub(crate) use tx3::parse_relay_address;
pub use tx3::{ConnectArgs, ExposeArgs, IdentityArgs, Service, Tx3Command};
pub(crate) use usage::{By, UsageArgs, UsageCommand};
pub use values::{AnyKeyArg, KeyArg, parse_duration};

const FEATURE_LEVEL: &str = "feature-level";
const REPLACE: &str = "replace";
const MORE_FILES: &str = "more-files";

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

impl Cli {
    /// Parses a command line. Exits the process after printing help, the version or a usage error.
    #[must_use]
    pub fn typed(arguments: impl Iterator<Item = OsString>) -> Self {
        Self::from_arg_matches(&matches(help::lay_out(commands()), arguments)).unwrap_or_else(|error| end(&error))
    }
}

/// A parsed command line: [`Cli`], and the commands and options that were added after its types were released.
#[derive(Debug)]
pub struct Invocation {
    pub(crate) global: Global,
    pub(crate) action: Action,
}

#[derive(Debug)]
pub(crate) enum Action {
    Public(Box<Command>, Additions),
    Clients(ClientCommand),
    Usage(UsageCommand),
    Monitor(MonitorCommand),
    Tunnel(TunnelCommand),
    Container(ContainerArgs),
    Doctor(DoctorArgs),
    DerpmapSync(SyncArgs),
    /// `machine here forward`: the socket to create.
    ForwardOperator(PathBuf),
}

/// Options of [`Command`]s that are not in their public types.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    /// Of `cluster init`.
    pub(crate) feature_level: Option<u32>,
    /// Of `tx3 expose`.
    pub(crate) replace: bool,
    /// Of `send`.
    pub(crate) more_files: Vec<PathBuf>,
}

impl Invocation {
    /// Parses a command line. Exits the process after printing help, the version or a usage error.
    #[must_use]
    pub fn parse(arguments: impl Iterator<Item = OsString>) -> Self {
        Self::of(&matches(definition(), arguments)).unwrap_or_else(|error| end(&error))
    }

    fn of(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let of = |path: &[&str]| path.iter().try_fold(matches, |matches, name| matches.subcommand_matches(name));
        let action = if let Some(command) = ClientCommand::of(matches) {
            Action::Clients(command)
        } else if matches.subcommand_name().is_some_and(UsageCommand::has_subcommand) {
            Action::Usage(UsageCommand::from_arg_matches(matches)?)
        } else if matches.subcommand_name().is_some_and(MonitorCommand::has_subcommand) {
            Action::Monitor(MonitorCommand::from_arg_matches(matches)?)
        } else if matches.subcommand_name().is_some_and(TunnelCommand::has_subcommand) {
            Action::Tunnel(TunnelCommand::from_arg_matches(matches)?)
        } else if let Some(matches) = of(&["container"]) {
            Action::Container(ContainerArgs::from_arg_matches(matches)?)
        } else if let Some(matches) = of(&["doctor"]) {
            Action::Doctor(DoctorArgs::from_arg_matches(matches)?)
        } else if let Some(matches) = of(&["derpmap", "sync"]) {
            Action::DerpmapSync(SyncArgs::from_arg_matches(matches)?)
        } else if let Some(socket) = of(&["machine", "here", "forward"]).and_then(|forward| forward.get_one::<PathBuf>("path")) {
            Action::ForwardOperator(socket.clone())
        } else {
            let additions = Additions {
                feature_level: of(&["cluster", "init"]).and_then(|init| init.get_one(FEATURE_LEVEL).copied()),
                replace: of(&["tx3", "expose"]).is_some_and(|expose| expose.get_flag(REPLACE)),
                more_files: of(&["send"]).and_then(|send| send.get_many(MORE_FILES)).into_iter().flatten().cloned().collect(),
            };
            Action::Public(Box::new(Command::from_arg_matches(matches)?), additions)
        };
        Ok(Self { global: Global::from_arg_matches(matches)?, action })
    }
}

fn matches(definition: clap::Command, arguments: impl Iterator<Item = OsString>) -> ArgMatches {
    let matches = definition.try_get_matches_from(separated::separate(arguments.collect()));
    let matches = matches.unwrap_or_else(|error| end(&error));
    if let Some(matches) = matches.subcommand_matches(man::COMMAND) {
        man::run(&documentation(), matches)
    }
    matches
}

/// The complete command line, with the layout of its help.
fn definition() -> clap::Command {
    help::lay_out(all_commands())
}

/// [`commands`], with names in place of keys. [`Cli`] cannot be built from its matches.
pub(crate) fn all_commands() -> clap::Command {
    clients::accept_names(commands())
}

/// [`Cli`], and the commands and options that are not in its public types.
fn commands() -> clap::Command {
    let feature_level = Arg::new(FEATURE_LEVEL).long(FEATURE_LEVEL).value_name("N").value_parser(number::<u32>(1..=1000)).help(
        "Start at this feature level, so that nodes of older releases can join [default: the highest that all nodes support]",
    );
    let replace = Arg::new(REPLACE).long(REPLACE).action(ArgAction::SetTrue).help(tunnel::REPLACE_HELP);
    let more_files = Arg::new(MORE_FILES)
        .value_name("MORE")
        .num_args(1..)
        .action(ArgAction::Append)
        .value_parser(clap::value_parser!(PathBuf));
    let forward = clap::Command::new("forward")
        .about("Give the user of sudo access to the operator socket, until standard input closes")
        .arg(Arg::new("path").required(true).help("Socket to create").value_parser(clap::value_parser!(PathBuf)));
    let add = |command: clap::Command, name: &str, arg: &Arg| {
        command.mut_subcommands(|command| if command.get_name() == name { command.arg(arg) } else { command })
    };
    let root = add(Cli::command(), "send", &more_files.help("Further files and directories"));
    let root = root.mut_subcommands(|command| match command.get_name() {
        "cluster" => add(command, "init", &feature_level),
        "tx3" => add(command, "expose", &replace),
        "derpmap" => command.subcommand(SyncArgs::augment_args(clap::Command::new("sync"))),
        "machine" => command.mut_subcommand("here", |here| here.subcommand(&forward)),
        _ => command,
    });
    let root = root.subcommand(ContainerArgs::augment_args(clap::Command::new("container")));
    let root = root.subcommand(DoctorArgs::augment_args(clap::Command::new("doctor")));
    // Not `augment_subcommands` on the root, which would replace its description.
    let added = UsageCommand::augment_subcommands(TunnelCommand::augment_subcommands(clap::Command::new("causeway")));
    let added = MonitorCommand::augment_subcommands(added);
    root.subcommands(added.get_subcommands().cloned()).subcommand(man::command())
}

/// [`definition`] as the man pages and the reference describe it.
fn documentation() -> clap::Command {
    let mut root = definition().disable_help_subcommand(true);
    root.build();
    root
}

/// Prints the requested help, or a usage error with its control characters escaped, and exits.
fn end(error: &clap::Error) -> ! {
    // Without colours: what was typed may hold some as well.
    let said = error.render().to_string();
    if let Cow::Owned(escaped) = printable(&said) {
        drop(std::io::stderr().write_all(escaped.as_bytes()));
        std::process::exit(error.exit_code())
    }
    error.exit()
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
    ///
    /// The fleet runs in the foreground until Ctrl-C, with all protocols enabled. The subcommands act on one node of a running
    /// fleet. Linux only.
    Dev(DevArgs),
    /// Run a guided demo of relaying and failover on this machine.
    ///
    /// Starts a fleet, sends packets between all its regions, kills a node and shows the result. Then serves the
    /// web console, with some traffic, until Ctrl-C. Linux only.
    Demo(DemoArgs),
    /// Manage background nodes on this machine (used by Terraform).
    ///
    /// Each node runs under a supervisor that restarts it after a crash. All subcommands are idempotent: they are safe
    /// to interrupt and rerun. Linux only.
    ///
    /// If the fleet requires signed changes, set CAUSEWAY_CERT and CAUSEWAY_KEY.
    #[command(subcommand)]
    Local(LocalCommand),
    /// Manage nodes on remote machines over SSH (used by Terraform).
    ///
    /// All subcommands are idempotent: they are safe to interrupt and rerun. Needs Linux or macOS.
    ///
    /// If the fleet requires signed changes, set CAUSEWAY_CERT and CAUSEWAY_KEY.
    #[command(subcommand)]
    Machine(MachineCommand),
    /// Form a fleet, check its health and change its settings.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, drain, remove and enrol nodes.
    #[command(subcommand)]
    Node(AnyNodeCommand),
    /// Upgrade the nodes one at a time.
    ///
    /// For each node: drains it, runs COMMAND, and waits until the fleet is healthy. Stops at the first node that does
    /// not recover. Safe to interrupt and rerun; nodes that already run the release are skipped. Only one
    /// rollout runs at a time.
    Rollout(RolloutArgs),
    /// List the regions of the fleet.
    #[command(subcommand)]
    Region(RegionCommand),
    /// Find the node that a client is connected to.
    ///
    /// Presence is the fleet's table of client keys. Each node holds a claim on the key of every client that is
    /// connected to it.
    #[command(subcommand)]
    Presence(PresenceCommand),
    /// Print, configure and check the DERP map.
    ///
    /// The DERP map lists the fleet's regions and nodes for Tailscale and Headscale clients. Without a subcommand,
    /// prints the map.
    Derpmap {
        /// The action [default: show].
        #[command(subcommand)]
        command: Option<DerpmapCommand>,
    },
    /// Inspect Raft consensus and recover from lost quorum.
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Show the route of a packet between two clients.
    ///
    /// Queries each node that a packet from SRC to DST would pass, and prints its routing decision.
    Trace {
        /// The sender: a machine name, NETWORK/NAME, or a public key (`nodekey:HEX` or 64 hex digits).
        src: KeyArg,
        /// The receiver.
        dst: KeyArg,
    },
    /// Measure the round-trip time (RTT) between two nodes.
    ///
    /// Measures over the mesh, from the connected node to NODE.
    Ping {
        /// Name or ID of the destination node.
        node: String,
        /// Number of round trips.
        #[arg(short, long, value_name = "N", default_value_t = 1, value_parser = number::<u32>(1..=1000))]
        count: u32,
    },
    /// Use or inspect the tx3 relay.
    ///
    /// Its streams are encrypted end to end and work with upstream tx3 programs, but end with their connection. A peer that registers at a relay to accept
    /// connections is called a target.
    #[command(subcommand)]
    Tx3(Tx3Command),
    /// Tunnel TCP through networks that drop connections.
    ///
    /// A Turbo Tunnel session survives the loss of its TCP connection: the client reconnects and its streams continue.
    #[command(subcommand)]
    Turbo(TurboCommand),
    /// Inspect the QUIC relay and issue its access tokens.
    ///
    /// quicpipe relays QUIC between peers that cannot reach each other directly. The relay cannot read the traffic.
    #[command(subcommand)]
    Quicpipe(QuicpipeCommand),
    /// Send files, directories or standard input.
    ///
    /// Prints a single-use code for `causeway receive`, and exits when everything has been received. Anyone who has the
    /// code can receive it. The transfer is encrypted end to end, and keeps modes and modification times. It fails if a
    /// file changes meanwhile.
    Send(SendArgs),
    /// Receive files from `causeway send`.
    ///
    /// Files appear only when the transfer is complete. To resume an interrupted transfer, run the command again, with
    /// the new code if the sender was restarted.
    Receive(ReceiveArgs),
    /// Create the operator CA and issue operator certificates.
    ///
    /// Operator certificates authenticate remote access (--endpoint) and sign changes to the fleet. The operator CA is
    /// independent of the mesh key.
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

/// Shells with a completion script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// GNU Bash.
    Bash,
    /// Z shell.
    Zsh,
    /// fish.
    Fish,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
        definition().debug_assert();
    }

    /// The help of a command and of all below it.
    fn help_of(command: &mut clap::Command) -> String {
        let own = command.render_long_help().to_string();
        command.get_subcommands_mut().fold(own, |help, command| help + &help_of(command))
    }

    #[test]
    fn help_and_pages_name_only_settings_that_exist() {
        const EXAMPLE: &str = include_str!("../../node/config.example.toml");
        let mut section = String::new();
        let mut fields = std::collections::BTreeSet::new();
        for line in EXAMPLE.lines().map(|line| line.trim_start_matches("# ")) {
            if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
                name.trim_matches(['[', ']']).clone_into(&mut section);
            } else if let Some((field, _)) = line.split_once(" = ") {
                fields.insert(format!("{section}.{field}"));
            }
        }
        // Headscale's.
        fields.extend(["derp.paths", "derp.urls"].map(str::to_owned));
        let sections: Vec<&str> = fields.iter().filter_map(|field| Some(field.rsplit_once('.')?.0)).collect();
        let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations");
        let pages = std::fs::read_dir(docs).expect("pages").map(|page| page.expect("a page").path());
        let mut texts = vec![("help".to_owned(), help_of(&mut definition())), ("example".to_owned(), EXAMPLE.to_owned())];
        texts.extend(pages.map(|page| (page.display().to_string(), std::fs::read_to_string(&page).expect("text"))));
        let (mut seen, mut unknown) = (0, Vec::new());
        for (place, text) in texts {
            let part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == '.';
            for word in text.split(|c| !part(c)).map(|word| word.trim_matches('.')) {
                if !word.rsplit_once('.').is_some_and(|(section, _)| sections.contains(&section)) {
                    continue;
                }
                let is_file = [".toml", ".md", ".cfg", ".yaml", ".conf", ".service", ".sock", ".crt", ".key", ".pem"]
                    .iter()
                    .any(|end| word.ends_with(end));
                let is_section = sections.contains(&word);
                if !(is_file || is_section || fields.contains(word)) {
                    unknown.push(format!("{place}: {word}"));
                }
                seen += 1;
            }
        }
        assert!(unknown.is_empty() && seen > 100, "{seen}: {unknown:#?}");
    }

    #[test]
    fn dev_takes_flags_or_one_action() {
        let cli =
            Cli::try_parse_from(["causeway", "dev", "--regions", "2", "--bind", "127.0.0.1,::1", "--set", "log.format=json"])
                .expect("valid");
        let Command::Dev(DevArgs { action: None, run }) = cli.command else { panic!("dev") };
        assert_eq!((run.regions, run.nodes_per_region, run.bind.len()), (2, 2, 2));
        assert_eq!(run.set, ["log.format=json"]);

        let cli = Cli::try_parse_from(["causeway", "dev", "kill", "b-1", "--dir", "/x"]).expect("valid");
        let Command::Dev(DevArgs { action: Some(DevAction::Kill(node)), .. }) = cli.command else { panic!("kill") };
        assert_eq!(node.node, "b-1");
    }

    #[test]
    fn wrong_usage_is_refused() {
        for wrong in [
            &["causeway", "dev", "--regions", "0"][..],
            &["causeway", "dev", "--regions", "27"],
            &["causeway", "dev", "--set", "novalue"],
            &["causeway", "dev", "kill", "b-1"],
            &["causeway", "presence", "get", "abc"],
            &["causeway", "--socket", "/x", "--endpoint", "h:1", "node", "ls"],
            &["causeway", "local", "status", "--state-dir", "/x", "--wait", "120s"],
            &["causeway", "--timeout", "10", "node", "ls"],
            &["causeway", "-o", "xml", "node", "ls"],
        ] {
            assert_eq!(Cli::try_parse_from(wrong).expect_err("refused").exit_code(), 2, "{wrong:?}");
        }
    }
}
