//! Tunnels by invitation (`tunnels.md`): `causeway tunnel`, `login`, `expose` and `connect`.

mod connect;
mod expose;
mod fleet;
pub(super) mod invitation;

use crate::cli::TunnelCommand;
use crate::connect::Settings;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(command: TunnelCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        TunnelCommand::Tunnel(command) => fleet::run(command, settings, output).await,
        TunnelCommand::Login { invitation } => invitation::login(invitation, settings, output).await,
        TunnelCommand::Expose(args) => expose::run(args, settings, output).await,
        TunnelCommand::Connect { address, listen } => connect::run(&address, listen, settings).await,
    }
}
