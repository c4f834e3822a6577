//! `causeway tunnel`: lets an operator enable tunnels and manage the invitations of their users.

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::wire::tunnels::TunnelStatus;
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, note, timestamp};
use crate::cli::args::FleetTunnelCommand;
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::operate::invitations::{extend, in_network, invite, relay_digest, stored_name};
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

#[derive(Serialize)]
struct Extended {
    name: String,
    expires_at_us: Option<u64>,
}

pub(crate) async fn run(command: FleetTunnelCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let operator = &mut settings.open().await?;
    let withdraws = !matches!(command, FleetTunnelCommand::Enable);
    let (status, done) = match command {
        FleetTunnelCommand::Invite { name, network, relay, expires } => {
            let status = operator.tunnels(false).await?;
            let name = if network == DEFAULT_NETWORK { stored_name(&status, name) } else { in_network(&status, &network, &name) };
            let ticket = invite(operator, &name, relay, expires, settings.timeout).await?;
            note(&format!("give this invitation to {name}, for `causeway login`; it cannot be shown again"));
            let invited = Invited { name, invitation: ticket.expose_text() };
            return Ok(output.one(&invited, || invited.invitation.clone())?);
        }
        FleetTunnelCommand::Extend { name, expires } => {
            let status = operator.tunnels(false).await?;
            let name = stored_name(&status, name);
            let expires_at_us = extend(operator, &status, &name, expires.0).await?;
            let is_sooner = expires_at_us.is_some_and(|new| status.expiry_of(&name).is_none_or(|old| new < old));
            if is_sooner {
                note("warning: the invitation expires sooner than before, because --expires counts from now");
            }
            let done = match expires_at_us {
                Some(at) => format!("the invitation {name} expires at {} UTC", timestamp(at)),
                None => format!("the invitation {name} never expires"),
            };
            output.one(&Extended { name, expires_at_us }, || done)?;
            return check_applied(operator, is_sooner).await;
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
            let name = stored_name(&operator.tunnels(false).await?, name);
            let done = format!("the invitation {name} is revoked");
            (operator.change_tunnels(Action::Revoke(name)).await?, done)
        }
    };
    let TunnelStatus { enabled, invitations, .. } = status;
    output.one(&StatusView { enabled, invitations }, || done)?;
    check_applied(operator, withdraws).await
}

/// Reports the nodes that do not answer, and fails if the change `withdraws` access. A node that is cut off from the fleet keeps
/// using its old invitations and tokens.
pub(super) async fn check_applied(operator: &Operator, withdraws: bool) -> Result<(), Failure> {
    let unanswered = match operator.tunnels(true).await {
        Ok(status) => status.active.unwrap_or_default().unanswered,
        Err(_) => vec!["the connected node".to_owned()],
    };
    if unanswered.is_empty() {
        return Ok(());
    }
    let pending = format!(
        "the change is stored, but these nodes do not answer, and may not apply it until they reconnect to the fleet: {}",
        unanswered.join(", ")
    );
    if withdraws {
        return Err(Failure::Unreachable(pending));
    }
    note(&format!("warning: {pending}"));
    Ok(())
}
