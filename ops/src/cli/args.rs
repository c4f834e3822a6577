//! The command line of `causeway`: its commands, flags and help. [`super::commands`] runs the commands.

mod container;
mod doctor;
mod enrol;
mod examples;
mod files;
mod fleet;
mod help;
mod lengths;
mod machine;
mod man;
mod monitor;
mod policy;
mod quicpipe;
#[cfg(test)]
mod reference;
mod remote;
mod separated;
mod setup;
mod terraform;
mod tunnel;
mod turbo;
mod tx3;
mod usage;

use std::borrow::Cow;
use std::ffi::OsString;
use std::io::{self, Write};
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use causeway_proto::text::printable;
use causeway_proto::tx3::Place;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};

use crate::base::values::{ClientArg, number, parse_socket_address};
use crate::client::connection::Global;
use crate::install::link::LinkArgs;
use crate::install::upgrade::UpgradeArgs;
use crate::operate::rollout::RolloutArgs;
use crate::sandbox::options::DemoArgs;
use crate::tunnels::expose::ExposeServiceArgs;
use crate::tunnels::transfer::options::{ReceiveArgs, SendArgs};

pub(crate) use container::ContainerArgs;
pub(crate) use doctor::DoctorArgs;
pub(crate) use enrol::AnyNodeCommand;
pub(crate) use files::{DerperArgs, ImportCommand, MeshKeyCommand, OperatorCaCommand};
pub(crate) use fleet::Changes;
pub(crate) use fleet::{
    ClientFilter, ClusterCommand, DerpmapCommand, NodeCommand, PresenceCommand, RaftCommand, RegionCommand, SpaceArg,
};
pub(crate) use machine::{DevAction, DevArgs, DevNode, LocalCommand, StatusArgs};
pub(crate) use monitor::{EventsArgs, InspectCommand};
pub(crate) use policy::{Consent, PolicyCommand};
pub(crate) use quicpipe::{QuicpipeCommand, TokenArgs, XdpCommand};
pub(crate) use remote::{HereCommand, MachineCommand};
pub(crate) use setup::{InitArgs, JoinArgs, TokenCommand};
#[cfg(target_os = "linux")]
pub(crate) use setup::{NodeArgs, Proxy};
pub(crate) use terraform::TerraformCommand;
pub(crate) use tunnel::FleetTunnelCommand;
pub(crate) use turbo::TurboCommand;
pub(crate) use tx3::Tx3Command;
pub(crate) use usage::{By, UsageArgs};

/// Operate a Causeway relay fleet, and use its tunnels and file transfer.
#[derive(Debug, Parser)]
#[command(name = "causeway", version = crate::VERSION, propagate_version = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// A parsed command line.
#[derive(Debug)]
pub struct Invocation(pub(crate) Cli);

impl Invocation {
    /// Parses a command line. Exits the process after printing help, the version or a usage error.
    #[must_use]
    pub fn parse(arguments: impl Iterator<Item = OsString>) -> Self {
        Self(parse(arguments))
    }

    /// All commands and options, for tests that must cover each.
    #[must_use]
    pub fn definition() -> clap::Command {
        Cli::command()
    }
}

/// Parses a command line, or exits the process after printing help, the version or a usage error.
pub(crate) fn parse(arguments: impl Iterator<Item = OsString>) -> Cli {
    let mut command = help::lay_out(Cli::command());
    let matches = command.try_get_matches_from_mut(separated::separate(arguments.collect()));
    matches
        .and_then(|matches| {
            help::check_ssh(&matches).and(lengths::check(&command, &matches)).and_then(|()| Cli::from_arg_matches(&matches))
        })
        .unwrap_or_else(|error| end(&help::suggest_nested(&mut command, error)))
}

/// Parses the listen address of the web console, which answers only requests for a loopback host.
fn parse_console_address(text: &str) -> Result<IpAddr, &'static str> {
    match text.parse::<IpAddr>() {
        Ok(address) if address.is_loopback() || address.is_unspecified() => Ok(address),
        _ => Err("expected 0.0.0.0 or a loopback address; to see another server's console, use --ssh"),
    }
}

/// Writes a man page for each command.
pub(crate) fn write_man_pages(dir: &Path) -> io::Result<()> {
    man::write_pages(&documentation(), dir)
}

/// The command line with the layout of its help.
fn definition() -> clap::Command {
    help::lay_out(Cli::command())
}

/// [`definition`] as the man pages and the reference describe it.
fn documentation() -> clap::Command {
    let mut root = definition().disable_help_subcommand(true);
    root.build();
    root
}

/// Prints the requested help, or a usage error with its control characters escaped, and exits.
fn end(error: &clap::Error) -> ! {
    // Render without colours, because the user's input may contain escape sequences too.
    let said = error.render().to_string();
    if let Cow::Owned(escaped) = printable(&said) {
        drop(io::stderr().write_all(escaped.as_bytes()));
        std::process::exit(error.exit_code())
    }
    error.exit()
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Init(InitArgs),
    Link(LinkArgs),
    Join(JoinArgs),
    /// Show whether and where clients can connect.
    ///
    /// Prints what to do about each finding. `causeway cluster status` has the details.
    Status,
    Upgrade(UpgradeArgs),
    /// Create, list and revoke tokens for `join` and `link`.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Run a fleet on this machine for development and tests.
    ///
    /// The fleet runs in the foreground until Ctrl-C, with all protocols enabled. The subcommands act on one node of a running
    /// fleet. Linux only.
    Dev(DevArgs),
    /// Run a guided demo of relaying and failover on this machine.
    ///
    /// Starts a fleet, sends packets between all its regions, cuts a mesh link, kills a node and shows the results. Then serves
    /// the web console, with some traffic, until Ctrl-C. Linux only.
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
    /// For each node: drains it if its clients can move to another at once, runs COMMAND, and waits until the fleet is healthy.
    /// Stops at the first node that does not recover.
    /// Safe to interrupt and rerun; nodes that already run the release are skipped. Only one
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
        /// The sender: a machine name or tailnet address, NETWORK/NAME, or a public key (`nodekey:HEX` or 64 hex digits).
        src: ClientArg,
        /// The receiver.
        dst: ClientArg,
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
    /// Work with programs built on the tx3 crate.
    ///
    /// Otherwise use `expose` and `connect`: tx3 streams are encrypted end to end too, but end with their connection.
    /// A peer that registers at a relay to accept
    /// connections is called a target.
    #[command(subcommand)]
    Tx3(Tx3Command),
    /// Reach a node's services as a Turbo Tunnel client.
    ///
    /// A Turbo Tunnel session survives the loss of its TCP connection: the client reconnects and its streams continue.
    /// To reach a machine behind NAT, use `expose` and `connect`.
    #[command(subcommand)]
    Turbo(TurboCommand),
    /// List quicpipe clients and issue their tokens.
    ///
    /// quicpipe relays QUIC between peers that cannot reach each other directly. The relay cannot read the traffic.
    /// `send` needs it only for direct paths.
    #[command(subcommand)]
    Quicpipe(QuicpipeCommand),
    /// Send files, directories or standard input.
    ///
    /// Prints a single-use code for `causeway receive`, and exits when everything has been received. Anyone who has the
    /// code can receive it. The transfer is encrypted end to end, and keeps modes and modification times. An entry that
    /// cannot be read, or that changes meanwhile, is reported and makes both commands exit with 1; the others arrive.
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
    Container(ContainerArgs),
    Doctor(DoctorArgs),
    /// Enable tunnels, and invite their users.
    ///
    /// Invited users can run `causeway expose` and `causeway send` through the DERP port of any node. Changes apply to the
    /// whole fleet at once, without a restart.
    #[command(subcommand)]
    Tunnel(FleetTunnelCommand),
    /// Save an invitation, for `expose` and `send`.
    ///
    /// Checks the invitation with its fleet, and stores it in ~/.config/causeway. That fleet becomes the default. Invitations
    /// to other fleets are kept, and exposed services stay with their fleet. A running `expose` follows a new login to its own.
    Login {
        /// Invitation from `causeway tunnel invite`, or @FILE [default: read from standard input, which hides it from other users of
        /// this machine].
        #[arg(group = "action")]
        invitation: Option<String>,
        /// Relays to try instead of those in the invitation, if the fleet's nodes were replaced. They are remembered.
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = tunnel::parse_derp_port)]
        relay: Vec<Place>,
        /// List the fleets that you have logged in to.
        #[arg(long, group = "action", conflicts_with = "relay")]
        list: bool,
        /// Make one of them the default, for `send` and for new services.
        #[arg(long = "use", value_name = "FLEET", group = "action", conflicts_with = "relay")]
        default: Option<String>,
        /// Delete your invitation to one of them.
        #[arg(long, value_name = "FLEET", group = "action", conflicts_with = "relay")]
        forget: Option<String>,
    },
    /// Make a local TCP service reachable from anywhere.
    ///
    /// Prints an address for `causeway connect`, and runs until interrupted. Anyone who has the address can connect. It stays
    /// valid across restarts. Connections are encrypted end to end, and survive network changes and the loss of a relay.
    Expose(ExposeServiceArgs),
    /// Connect to a service from `causeway expose`.
    ///
    /// Uses standard input and output, or a local port with --listen. Exits with 0 only if all data has arrived in both
    /// directions.
    Connect {
        /// Address printed by `causeway expose`, or @FILE to read it from a file, which hides it from other users of this
        /// machine.
        address: String,
        /// Accept and forward local TCP connections instead of using standard input and output.
        #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_socket_address)]
        listen: Option<SocketAddr>,
        /// Relays to try instead of those in the address, if the fleet's nodes were replaced. They are remembered.
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = tunnel::parse_derp_port)]
        relay: Vec<Place>,
    },
    /// Show who has used the fleet's traffic.
    ///
    /// Adds up the payload bytes that clients sent and received on all nodes, in whole UTC days. If a node does not answer, the
    /// report names it and lacks its share.
    Usage(UsageArgs),
    /// Show each node's monthly egress budget and forecast.
    ///
    /// A node warns when 80 % of limits.egress_bytes_per_month is used, and moves or throttles its clients when it is spent.
    Budget,
    /// Set admission, networks and limits for the whole fleet.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Serve the read-only web console on this machine.
    ///
    /// Prints the console's URL and serves it on loopback until Ctrl-C. The URL contains a token that is valid for this run.
    Ui {
        /// Port to listen on [default: any free port].
        #[arg(long, value_name = "N", value_parser = number::<u16>(0..=u16::MAX))]
        port: Option<u16>,
        /// Address to listen on. In a container, pass 0.0.0.0, and publish the port only on the host's loopback: there is no TLS.
        #[arg(long, value_name = "IP", default_value = "127.0.0.1", value_parser = parse_console_address)]
        bind: IpAddr,
    },
    /// Show live health, traffic, nodes and the busiest clients.
    ///
    /// Updates every two seconds until you press q or Ctrl-C. Prints one snapshot instead if the output is JSON or there is no
    /// terminal.
    Top {
        /// Print one snapshot and exit.
        #[arg(long)]
        once: bool,
        /// List only the N busiest clients in a snapshot; 0 lists all [default: 10 in a table, else 0].
        #[arg(long, value_name = "N", value_parser = crate::base::values::any_number::<u32>)]
        limit: Option<u32>,
    },
    /// Show the fleet's events and operator actions.
    ///
    /// Prints the oldest first. Every node keeps a bounded copy of the log, also across restarts.
    Events(EventsArgs),
    /// Inspect DERP clients and refused logins.
    #[command(subcommand)]
    Client(InspectCommand),
    /// Write a man page for each command.
    #[command(hide = true)]
    Man {
        /// Output directory.
        dir: PathBuf,
    },
}

/// Shells with a completion script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    /// GNU Bash.
    Bash,
    /// Z shell.
    Zsh,
    /// fish.
    Fish,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use super::*;
    use crate::base::values::KeyArg;

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
        help::lay_out(Cli::command()).debug_assert();
        definition().debug_assert();
    }

    /// The help of a command and of all its subcommands.
    fn help_of(command: &mut clap::Command) -> String {
        let own = command.render_long_help().to_string();
        command.get_subcommands_mut().fold(own, |help, command| help + &help_of(command))
    }

    #[test]
    fn help_and_pages_name_only_settings_that_exist() {
        const EXAMPLE: &str = include_str!("../../../node/config.example.toml");
        let mut section = String::new();
        let mut fields = std::collections::BTreeSet::new();
        for line in EXAMPLE.lines().map(|line| line.trim_start_matches("# ")) {
            if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
                name.trim_matches(['[', ']']).clone_into(&mut section);
            } else if let Some((field, _)) = line.split_once(" = ") {
                fields.insert(format!("{section}.{field}"));
            }
        }
        // These fields belong to Headscale's configuration.
        fields.extend(["derp.auto_update_enabled", "derp.paths", "derp.urls"].map(str::to_owned));
        let sections: Vec<&str> = fields.iter().filter_map(|field| Some(field.rsplit_once('.')?.0)).collect();
        let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");
        let folders = ["guide", "operations"].map(|folder| std::fs::read_dir(format!("{docs}/{folder}")).expect("pages"));
        let pages = folders.into_iter().flatten().map(|page| page.expect("a page").path());
        let pages = pages.chain([Path::new(docs).join("reference/cheat-sheet.md")]);
        let mut texts = vec![("help".to_owned(), help_of(&mut definition())), ("example".to_owned(), EXAMPLE.to_owned())];
        texts.extend(pages.map(|page| (page.display().to_string(), std::fs::read_to_string(&page).expect("text"))));
        let (mut seen, mut unknown) = (0, Vec::new());
        for (place, text) in texts {
            let part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == '.';
            for word in text.split(|c| !part(c)).map(|word| word.trim_matches('.')) {
                if !word.rsplit_once('.').is_some_and(|(section, _)| sections.contains(&section)) {
                    continue;
                }
                let is_file = [".toml", ".md", ".cfg", ".yaml", ".conf", ".service", ".sock", ".crt", ".key", ".pem", ".proto"]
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
            &["causeway", "presence", "get", "nodekey:abc"],
            &["causeway", "--socket", "/x", "--endpoint", "h:1", "node", "ls"],
            &["causeway", "local", "status", "--state-dir", "/x", "--wait", "120s"],
            &["causeway", "--timeout", "10", "node", "ls"],
            &["causeway", "-o", "xml", "node", "ls"],
        ] {
            assert_eq!(Cli::try_parse_from(wrong).expect_err("refused").exit_code(), 2, "{wrong:?}");
        }
    }

    #[test]
    fn keys_are_taken_in_both_forms_and_private_keys_are_not_echoed() {
        let private = causeway_proto::key::NodePrivate::generate();
        let public = private.public();
        assert_eq!(public.to_text().parse(), Ok(KeyArg(public)));
        assert_eq!(public.to_untyped_hex().parse(), Ok(KeyArg(public)));
        let refused = private.expose_text().parse::<KeyArg>().expect_err("private");
        assert_eq!(refused, causeway_proto::key::TypedKeyError::Private);
        for typed in [private.expose_text(), format!("nodekey:{}", &private.expose_text()[9..])] {
            let refused = Cli::try_parse_from(["causeway", "presence", "get", &typed]).expect_err("refused").to_string();
            assert!(refused.contains("public") && !refused.contains(&typed[10..70]), "{refused}");
        }
    }

    #[test]
    fn value_errors_say_what_was_expected() {
        for (line, expected) in [
            ("--timeout 10 node ls", "a duration with units"),
            ("cluster status --wait 2m", "healthy=TIME"),
            ("cluster init --expect three", "a whole number"),
            ("presence ls --limit 99999999999", "a number with fewer digits"),
            ("dev --regions 27", "a whole number from 1 to 26"),
            ("dev --bind localhost", "an IP address"),
            ("dev --set novalue", "KEY=VALUE"),
            ("tx3 expose 22", "HOST:PORT"),
            ("turbo connect relay:8443 ssh --listen 2222", "an IP address and a port"),
            ("turbo connect relay:8443 --stock 3", "smux version 1 or 2"),
        ] {
            let error = Cli::try_parse_from(["causeway"].into_iter().chain(line.split(' '))).expect_err(line).to_string();
            assert!(error.contains(&format!("expected {expected}")), "{error}");
        }
    }
}
