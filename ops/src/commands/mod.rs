//! The implementation of each command in [`crate::args`].

mod byte_stream;
mod client;
pub(crate) mod cluster;
pub(crate) mod completion;
#[cfg(target_os = "linux")]
mod container;
#[cfg(target_os = "linux")]
pub(crate) mod demo;
pub(crate) mod derpmap;
#[cfg(target_os = "linux")]
pub(crate) mod dev;
mod doctor;
mod drain;
pub(crate) mod enrol;
mod events;
mod fleet_status;
pub(crate) mod import;
#[cfg(target_os = "linux")]
mod init;
mod install_policy;
#[cfg(target_os = "linux")]
mod join;
pub(crate) mod keys;
#[cfg(target_os = "linux")]
mod link;
#[cfg(target_os = "linux")]
pub(crate) mod local;
pub(crate) mod machine;
pub(crate) mod machines;
pub(crate) mod node;
mod pasted;
pub(crate) mod policy;
pub(crate) mod presence;
mod prompt;
mod provisioning;
pub(crate) mod quicpipe;
pub(crate) mod raft;
mod refusals;
mod registered;
mod rejoin;
mod relays;
pub(crate) mod rollout;
pub(crate) mod routing;
mod signals;
mod status;
mod stdio;
mod target;
pub(crate) mod terraform;
mod token;
mod top;
pub(crate) mod transfer;
mod tunnel;
pub(crate) mod turbo;
pub(crate) mod tx3;
mod ui;
mod upgrade;
mod usage;

use std::io::Write;

use causeway_rpc::naming::{self, Named, NotOneNode};

use self::signals::interrupted;
use crate::args::{self, AnyNodeCommand, Cli, Command, DerpmapCommand, InspectCommand, Invocation};
use crate::connection::Settings;
use crate::failure::Failure;
use crate::machine::ssh::Ssh;
use crate::output::{Output, note};

/// Runs a command line. Results go to `out`.
///
/// # Errors
/// See [`Failure`].
pub async fn invoke(Invocation(Cli { global, command }): Invocation, out: &mut dyn Write) -> Result<(), Failure> {
    let settings = Settings::resolve(&global, &|name| std::env::var_os(name))?;
    let output = &mut Output::new(settings.format, out);
    match (command, &global.ssh) {
        (Command::Upgrade(args), Some(destination)) => upgrade::run(args, destination, &settings, output).await,
        (command, Some(destination)) => {
            let run = async |settings| Box::pin(run(command, settings, output)).await;
            Ssh::as_user(destination)?.connected(global.socket.as_deref(), &settings, run).await
        }
        (command, None) => run(command, settings, output).await,
    }
}

async fn run(command: Command, settings: Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        #[cfg(target_os = "linux")]
        Command::Init(args) => init::run(&args, output).await,
        #[cfg(target_os = "linux")]
        Command::Join(args) => join::run(&args, output).await,
        #[cfg(target_os = "linux")]
        Command::Link(args) => link::run(&args, output).await,
        #[cfg(not(target_os = "linux"))]
        Command::Init(_) | Command::Join(_) | Command::Link(_) => Err(needs_linux()),
        Command::Status => status::run(&settings, output).await,
        Command::Token(command) => token::run(command, &settings, output).await,
        Command::Upgrade(_) => Err(Failure::Usage("--ssh is missing: name any node's server, as in --ssh root@fra".to_owned())),
        #[cfg(target_os = "linux")]
        Command::Dev(args) => dev::run(args, output).await,
        #[cfg(target_os = "linux")]
        Command::Demo(args) => demo::run(&args, output).await,
        #[cfg(target_os = "linux")]
        Command::Local(command) => local::run(command, &settings, output).await,
        #[cfg(target_os = "linux")]
        Command::Container(args) => match &args.follow_policy {
            Some(file) => install_policy::follow(file, &settings, output).await,
            None => container::run(&args.arguments),
        },
        #[cfg(not(target_os = "linux"))]
        Command::Dev(_) | Command::Demo(_) | Command::Local(_) | Command::Container(_) => Err(needs_linux()),
        Command::Machine(command) => machine::run(command, &settings, output).await,
        Command::Cluster(command) => cluster::run(command, &settings, output).await,
        Command::Node(AnyNodeCommand::Enrol(args)) => enrol::run(&args, output).await,
        Command::Node(AnyNodeCommand::Leave { node, how, machine }) => node::leave(node, how, &machine, &settings, output).await,
        Command::Node(AnyNodeCommand::Rejoin { accept_loss }) => rejoin::run(accept_loss, &settings, output).await,
        Command::Node(AnyNodeCommand::OfFleet(command)) => node::run(command, &settings, output).await,
        Command::Rollout(args) => rollout::run(args, &settings, output).await,
        Command::Region(command) => node::run_region(command, &settings, output).await,
        Command::Presence(command) => presence::run(command, &settings, output).await,
        Command::Derpmap { command } => {
            derpmap::run(command.unwrap_or(DerpmapCommand::Show { yaml: false }), &settings, output).await
        }
        Command::Raft(command) => raft::run(command, &settings, output).await,
        Command::Trace { src, dst } => routing::trace(src, dst, &settings, output).await,
        Command::Ping { node, count } => routing::ping(&node, count, &settings, output).await,
        Command::Tx3(command) => tx3::run(command, &settings, output).await,
        Command::Turbo(command) => turbo::run(command, &settings, output).await,
        Command::Quicpipe(command) => quicpipe::run(command, &settings, output).await,
        Command::Send(args) => transfer::send(args, &settings, output).await,
        Command::Receive(args) => transfer::receive(args, &settings, output).await,
        Command::OperatorCa(command) => keys::operator_ca(command, output),
        Command::MeshKey(command) => keys::mesh_key(command, output),
        Command::Terraform(command) => terraform::run(command, output),
        Command::Import(command) => import::run(command, output),
        Command::Version => completion::version(output),
        Command::Completion { shell } => completion::print(shell, output),
        Command::Doctor(args) => doctor::run(&args, &settings, output).await,
        Command::Tunnel(command) => tunnel::fleet::run(command, &settings, output).await,
        Command::Login { invitation, relay } => tunnel::invitation::login(invitation, relay, &settings, output).await,
        Command::Expose(args) => tunnel::expose::run(args, &settings, output).await,
        Command::Connect { address, listen, relay } => tunnel::connect::run(&address, listen, relay, &settings).await,
        Command::Usage(args) => usage::run(&args, &settings, output).await,
        Command::Policy(command) => policy::run(command, &settings, output).await,
        Command::Budget => usage::run_budget(&settings, output).await,
        Command::Ui { port } => ui::run(port, &settings, output).await,
        Command::Top { once } => top::run(once, &settings, output).await,
        Command::Events(args) => events::run(&args, &settings, output).await,
        Command::Client(InspectCommand::Refusals { limit }) => refusals::list(limit, &settings, output).await,
        Command::Client(InspectCommand::Get { client }) => client::get(&client, &settings, output).await,
        Command::Man { dir } => args::write_man_pages(&dir)
            .map_err(|error| Failure::Failed(anyhow::anyhow!("failed to write the man pages to {}: {error}", dir.display()))),
    }
}

#[cfg(not(target_os = "linux"))]
fn needs_linux() -> Failure {
    Failure::Usage("this command runs causewayd on this machine, which needs Linux".to_owned())
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(anyhow::Error::new(error).context("failed to write the output"))
    }
}

/// 16 hex digits; empty for "none".
fn node_id_text(id: u64) -> String {
    if id == 0 { String::new() } else { causeway_proto::id::NodeId(id).to_string() }
}

/// `nodekey:` and 64 hex digits, or plain hex for what is no key.
fn key_text(key: &[u8]) -> String {
    <[u8; 32]>::try_from(key).map_or_else(
        |_| data_encoding::HEXLOWER.encode(key),
        |bytes| causeway_proto::key::NodePublic::from_bytes(bytes).to_text(),
    )
}

/// The name of a kind of claim.
fn kind_text(kind: i32) -> &'static str {
    use causeway_rpc::wire::v1::ClaimKind;
    match ClaimKind::try_from(kind) {
        Ok(ClaimKind::Derp) => "derp",
        Ok(ClaimKind::Tx3) => "tx3",
        Ok(ClaimKind::Turbo) => "turbo",
        Ok(ClaimKind::Quicpipe) => "quicpipe",
        Ok(ClaimKind::Derper) => "derper",
        Err(_) => "unknown",
    }
}

/// Names of the fleet's nodes, for answers that hold ids only.
#[derive(Debug)]
struct Names(Vec<causeway_rpc::wire::v1::NodeSummary>);

impl Names {
    async fn fetch(operator: &mut crate::api::Operator) -> Result<Self, Failure> {
        let nodes = operator.list_nodes(causeway_rpc::wire::v1::ListNodesRequest {}).await?.into_inner().nodes;
        Ok(Self(nodes))
    }

    /// The name, or the id of a node that is not known; empty for "none".
    fn of(&self, id: u64) -> String {
        let records = self.0.iter().filter_map(|summary| summary.node.as_ref());
        records.clone().find(|record| record.node_id == id).map_or_else(|| node_id_text(id), |record| record.name.clone())
    }

    /// The one node with this name or id.
    fn find(&self, name_or_id: &str) -> Result<&causeway_rpc::wire::v1::NodeSummary, Failure> {
        let id = naming::find(self.0.iter().filter_map(Named::of_summary), name_or_id).map_err(|error| match error {
            NotOneNode::None(why) => Failure::NotFound(why),
            NotOneNode::Several(why) => Failure::Usage(why),
        })?;
        let is_it =
            |summary: &&causeway_rpc::wire::v1::NodeSummary| summary.node.as_ref().is_some_and(|record| record.node_id == id.0);
        self.0.iter().find(is_it).ok_or_else(|| Failure::NotFound(format!("there is no node {name_or_id:?}")))
    }
}
