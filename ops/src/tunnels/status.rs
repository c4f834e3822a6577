//! Prints the output of `causeway tunnel status`: the fleet's invitations and active tunnels.

use causeway_rpc::invitations::ENDED_WITH_NETWORK;
use causeway_rpc::wire::tunnels::{ActiveTunnel, ActiveTunnels, TunnelStatus};
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, note, timestamp, yes_no};

/// An invitation or a guest.
#[derive(Serialize)]
pub(crate) struct Credential {
    pub(crate) name: String,
    pub(crate) expires_at_us: Option<u64>,
    pub(crate) expired: bool,
}

#[derive(Serialize)]
struct Active {
    invitation: String,
    node: String,
    digest: String,
    registered_us: u64,
}

#[derive(Serialize)]
struct View {
    enabled: bool,
    invitations: Vec<String>,
    terms: Vec<Credential>,
    /// Invitations that expire soon.
    expiring: Vec<String>,
    /// Valid invitations whose network is missing.
    orphaned: Vec<String>,
    active: Vec<Active>,
    /// Nodes whose tunnels are missing from `active`.
    unanswered: Vec<String>,
}

impl View {
    fn invitation_table(&self) -> Table {
        Table::of(["INVITATION", "EXPIRES (UTC)"], &self.terms, |invitation| {
            let mut expiry = invitation.expiry();
            if invitation.expires_at_us == Some(ENDED_WITH_NETWORK) {
                expiry = "ended with its network".to_owned();
            }
            if self.expiring.contains(&invitation.name) {
                expiry += " (soon)";
            }
            if self.orphaned.contains(&invitation.name) {
                expiry += " (its network is missing)";
            }
            [invitation.name.clone(), expiry]
        })
    }
}

impl Credential {
    fn expiry(&self) -> String {
        self.expires_at_us.map_or_else(|| "never".to_owned(), timestamp) + if self.expired { " (expired)" } else { "" }
    }
}

pub(crate) fn guest_table(guests: &[Credential]) -> Table {
    Table::of(["GUEST", "EXPIRES (UTC)"], guests, |guest| [guest.name.clone(), guest.expiry()])
}

pub(crate) fn print(status: TunnelStatus, output: &mut Output<'_>) -> Result<(), Failure> {
    for warning in status.expiry_warning().into_iter().chain(status.orphan_warning()) {
        note(&format!("warning: {warning}"));
    }
    let expiring = status.expiring();
    let orphaned = status.orphaned();
    let TunnelStatus { enabled, invitations, terms, now_us, active, .. } = status;
    let ActiveTunnels { tunnels, unanswered } = active.unwrap_or_default();
    let terms_of = |name: &String| {
        let expires_at_us = terms.get(name).and_then(|terms| terms.expires_at_us);
        Credential { name: name.clone(), expires_at_us, expired: expires_at_us.is_some_and(|at| at <= now_us) }
    };
    let active = |ActiveTunnel { invitation, node, digest, registered_us }| Active { invitation, node, digest, registered_us };
    let (terms, active) = (invitations.iter().map(terms_of).collect(), tunnels.into_iter().map(active).collect());
    let view = View { enabled, invitations, terms, expiring, orphaned, active, unanswered };
    output.one(&view, || {
        let header = ["ACTIVE TUNNEL", "NODE", "SINCE (UTC)", "DIGEST"];
        let active = Table::of(header, &view.active, |Active { invitation, node, digest, registered_us }| {
            [invitation.clone(), node.clone(), timestamp(*registered_us), digest.clone()]
        });
        format!("enabled  {}\n\n{}\n{active}", yes_no(enabled), view.invitation_table())
    })?;
    if view.unanswered.is_empty() {
        return Ok(());
    }
    let nodes = view.unanswered.join(", ");
    Err(Failure::Unreachable(format!("the list of active tunnels is incomplete, because these nodes did not answer: {nodes}")))
}
