//! The implementation of each command in [`super::args`].

#[cfg(target_os = "linux")]
mod change;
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
mod events;
mod fleet_status;
pub(crate) mod import;
#[cfg(target_os = "linux")]
mod init;
#[cfg(target_os = "linux")]
mod join;
pub(crate) mod keys;
#[cfg(target_os = "linux")]
pub(crate) mod local;
pub(crate) mod machine;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod presence;
mod provisioning;
pub(crate) mod quicpipe;
pub(crate) mod raft;
mod refusals;
mod registered;
mod rejoin;
#[cfg(target_os = "linux")]
mod restore;
pub(crate) mod routing;
#[cfg(target_os = "linux")]
mod setup;
mod status;
pub(crate) mod terraform;
mod token;
mod tunnel;
pub(crate) mod turbo;
pub(crate) mod tx3;
mod ui;
mod usage;
mod webhook;

use std::io::Write;

use super::args::{self, AnyNodeCommand, Cli, Command, DerpmapCommand, InspectCommand, Invocation};
use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::client::connection::Settings;
use crate::install::machine::ssh::{Ssh, sharing_logins};
use crate::install::upgrade;
use crate::observe::top;
use crate::operate::{enrol, rollout};
use crate::tunnels::{self, transfer};

/// Runs a command line. Results go to `out`.
///
/// # Errors
/// See [`Failure`].
pub async fn invoke(Invocation(Cli { global, command }): Invocation, out: &mut dyn Write) -> Result<(), Failure> {
    #[cfg(target_os = "linux")]
    let Cli { global, command } = container::unwrap(Cli { global, command });
    causeway_dial::shortcut::check().map_err(Failure::Usage)?;
    let settings = Settings::resolve(&global, &|name| std::env::var_os(name))?;
    let format = match command {
        // `cluster ca > FILE` must write PEM, whatever format the configuration file prefers.
        Command::Cluster(args::ClusterCommand::Ca) => global.output.unwrap_or_default(),
        _ => settings.format,
    };
    let output = &mut Output::new(format, out);
    match (command, &global.ssh) {
        (Command::Upgrade(args), Some(destination)) => {
            sharing_logins(Box::pin(upgrade::run(args, destination, &settings, output))).await
        }
        (command, Some(destination)) => {
            let run = async |settings| Box::pin(run(command, settings, output)).await;
            sharing_logins(async { Ssh::as_user(destination)?.connected(global.socket.as_deref(), &settings, run).await }).await
        }
        (command, None) => run(command, settings, output).await,
    }
}

async fn run(command: Command, settings: Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        #[cfg(target_os = "linux")]
        Command::Init(args) => match &args.restore {
            Some(file) => Box::pin(restore::run(file, &args, &settings, output)).await,
            None => Box::pin(init::run(&args, output)).await,
        },
        #[cfg(target_os = "linux")]
        Command::Join(args) => Box::pin(join::run(&args, &settings, output)).await,
        #[cfg(target_os = "linux")]
        Command::Link(args) => crate::install::link::service::run(&args, output).await,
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
            Some(file) => {
                let readmit = crate::operate::policy::readmission::Readmit::Nothing;
                crate::install::policy::follow(file, &settings, async || policy::submit(file, &readmit, &settings, output).await)
                    .await
            }
            None => container::run(&args.arguments),
        },
        #[cfg(not(target_os = "linux"))]
        Command::Dev(_) | Command::Demo(_) | Command::Local(_) | Command::Container(_) => Err(needs_linux()),
        Command::Machine(command) => machine::run(command, &settings, output).await,
        Command::Cluster(command) => cluster::run(command, &settings, output).await,
        Command::Node(AnyNodeCommand::Enrol(args)) => enrol::run(&args, output).await,
        Command::Node(AnyNodeCommand::Leave { node, how, machine }) => node::leave(node, how, &machine, &settings, output).await,
        Command::Node(AnyNodeCommand::Rejoin { accept_loss, token }) => {
            rejoin::run(accept_loss, token.as_deref(), &settings, output).await
        }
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
        Command::Terraform(command) => terraform::run(command, settings, output).await,
        Command::Import(command) => import::run(command, output),
        Command::Version => completion::version(output),
        Command::Completion { shell } => completion::print(shell, output),
        Command::Doctor(args) => doctor::run(&args, &settings, output).await,
        Command::Tunnel(command) => tunnel::run(command, &settings, output).await,
        Command::Login { invitation, relay, list: false, default: None, forget: None } => {
            tunnels::login::login(invitation, relay, &settings, output).await
        }
        Command::Login { default, forget, .. } => {
            tunnels::login::manage(default.as_deref(), forget.as_deref(), &settings, output)
        }
        Command::Expose(args) => tunnels::expose::run(args, &settings, output).await,
        Command::Connect { address, listen, relay } => tunnels::connect::run(&address, listen, relay, &settings).await,
        Command::Usage(args) => usage::run(&args, &settings, output).await,
        Command::Policy(command) => policy::run(command, &settings, output).await,
        Command::Budget => usage::run_budget(&settings, output).await,
        Command::Ui { port, bind } => ui::run((bind, port.unwrap_or(0)).into(), &settings, output).await,
        Command::Top { once, limit } => top::run(once, limit, &settings, output).await,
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
