//! `causeway tunnel status`.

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
    active: Vec<Active>,
    /// Nodes whose tunnels are missing from `active`.
    unanswered: Vec<String>,
}

pub(crate) fn credentials(title: &'static str, credentials: &[Credential]) -> Table {
    let mut table = Table::new([title, "EXPIRES (UTC)"]);
    for Credential { name, expires_at_us, expired } in credentials {
        let expiry = expires_at_us.map_or_else(|| "never".to_owned(), timestamp);
        table.row([name.clone(), expiry + if *expired { " (expired)" } else { "" }]);
    }
    table
}

pub(crate) fn print(status: TunnelStatus, output: &mut Output<'_>) -> Result<(), Failure> {
    let TunnelStatus { enabled, invitations, terms, now_us, active, .. } = status;
    if active.is_none() {
        note("this node runs an older release, which does not list active tunnels");
    }
    let ActiveTunnels { tunnels, unanswered } = active.unwrap_or_default();
    if !unanswered.is_empty() {
        note(&format!("these nodes have not listed their tunnels: {}", unanswered.join(", ")));
    }
    let terms_of = |name: &String| {
        let expires_at_us = terms.get(name).and_then(|terms| terms.expires_at_us);
        Credential { name: name.clone(), expires_at_us, expired: expires_at_us.is_some_and(|at| at <= now_us) }
    };
    let active = |ActiveTunnel { invitation, node, digest, registered_us }| Active { invitation, node, digest, registered_us };
    let (terms, active) = (invitations.iter().map(terms_of).collect(), tunnels.into_iter().map(active).collect());
    let view = View { enabled, invitations, terms, active, unanswered };
    Ok(output.one(&view, || {
        let header = ["ACTIVE TUNNEL", "NODE", "SINCE (UTC)", "DIGEST"];
        let active = Table::of(header, &view.active, |Active { invitation, node, digest, registered_us }| {
            [invitation.clone(), node.clone(), timestamp(*registered_us), digest.clone()]
        });
        format!("enabled  {}\n\n{}\n{active}", yes_no(enabled), credentials("INVITATION", &view.terms))
    })?)
}
