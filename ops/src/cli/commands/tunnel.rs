//! `causeway tunnel`: the operator's side.

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::wire::tunnels::TunnelStatus;
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::cli::args::FleetTunnelCommand;
use crate::client::connection::Settings;
use crate::operate::invitations::{in_network, invite, relay_digest};
use crate::operate::relay_key;
use crate::tunnels::status;

#[derive(Serialize)]
struct StatusView {
    enabled: bool,
    invitations: Vec<String>,
}

#[derive(Serialize)]
struct Invited {
    name: String,
    invitation: String,
}

pub(crate) async fn run(command: FleetTunnelCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let operator = &mut settings.open().await?;
    let (status, done) = match command {
        FleetTunnelCommand::Invite { name, network, relay, expires } => {
            let name =
                if network == DEFAULT_NETWORK { name } else { in_network(&operator.tunnels(false).await?, &network, &name) };
            let ticket = invite(operator, &name, relay, expires, settings.timeout).await?;
            note(&format!("give this invitation to {name}, for `causeway login`; it cannot be shown again"));
            let invited = Invited { name, invitation: ticket.expose_text() };
            return Ok(output.one(&invited, || invited.invitation.clone())?);
        }
        FleetTunnelCommand::Status => return status::print(operator.tunnels(true).await?, output),
        FleetTunnelCommand::RotateKey { yes } => {
            relay_key::rotate(operator, yes).await?;
            (operator.tunnels(false).await?, "the relay key is replaced: invite the users again".to_owned())
        }
        FleetTunnelCommand::Enable => {
            let status = operator.change_tunnels(Action::Enabled(true)).await?;
            relay_digest(operator, settings.timeout).await?;
            (status, "tunnels are enabled: invite a user with `causeway tunnel invite NAME`".to_owned())
        }
        FleetTunnelCommand::Disable => {
            (operator.change_tunnels(Action::Enabled(false)).await?, "tunnels are disabled".to_owned())
        }
        FleetTunnelCommand::Revoke { name } => {
            let status = operator.tunnels(false).await?;
            let name = match name.split_once('/') {
                Some((network, user)) if !status.invitations.contains(&name) => in_network(&status, network, user),
                _ => name,
            };
            let done = format!("the invitation {name} is revoked");
            (operator.change_tunnels(Action::Revoke(name)).await?, done)
        }
    };
    let TunnelStatus { enabled, invitations, .. } = status;
    Ok(output.one(&StatusView { enabled, invitations }, || done)?)
}
