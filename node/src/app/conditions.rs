//! The conditions under which a node withdraws from service, or warns.

use std::sync::Arc;

use causeway_control::Status;
use causeway_proto::checks::Code;

use crate::admin::links::Links;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::{Cause, Health, Stance};
use crate::server::certificates::ServerCertificate;
use crate::server::listener::gate::Gate;
use crate::server::protocol::context::NodeContext;

/// The gate that a drain closes. The node is not ready while it is closed.
pub(super) fn drain_gate(health: &Health) -> Arc<Gate> {
    let gate = Arc::<Gate>::default();
    let accepting = Arc::clone(&gate);
    health.add(Cause::Drained, move || {
        if accepting.is_for_clients() {
            Vec::new()
        } else {
            vec!["the node is drained (run `causeway node undrain` to accept clients again)".to_owned()]
        }
    });
    gate
}

/// Withdraws a node from service if it missed a rotation of the mesh key. If its clients have no other node, it only reports the
/// fault, and keeps relaying between them.
pub(super) fn add_mesh_key(health: &Health, status: &Status) {
    let condition = |as_last_resort: bool| {
        let status = status.clone();
        let stance = health.stance();
        move || {
            let is_last_resort = stance.get() == Stance::LastResort;
            if is_last_resort == as_last_resort { Vec::from_iter(status.wrong_mesh_key()) } else { Vec::new() }
        }
    };
    health.add(Cause::MeshKey, condition(false));
    health.add_check(Code::MeshKeyWrong, condition(true));
}

/// Adds the certificate's faults to the node's health. The cause depends on whether clients are shown this certificate.
pub(super) fn add_certificate(health: &Health, certificate: &Arc<ServerCertificate>) {
    health.add_job(&certificate.update);
    for cause in [Cause::Certificate, Cause::UnseenCertificate] {
        let (certificate, standing) = (Arc::clone(certificate), certificate.standing());
        health.add(cause, move || {
            let why = certificate.not_ready_because(wall_clock());
            let is_cause = standing.borrow().must_step_aside() == cause.keeps_clients_out();
            if is_cause && !certificate.is_change_postponed() { why } else { Vec::new() }
        });
    }
}

/// Warns if clients reject the certificate, unless their DERP map is known to have its pin.
///
/// Clients with the pin still reject it in requests for bootstrap DNS, which ignore pins and are sent whenever Headscale
/// restarts.
pub(super) fn add_rejections(node: &NodeContext, links: Links) {
    let certificate = Arc::clone(&node.certificate);
    let name = node.site.node_name.clone();
    node.health.add_check(Code::CertificateDoubtful, move || {
        if let Some(source) = certificate.rejecting_client().filter(|_| links.all_serve_pin_of(&name) == Some(true)) {
            return vec![format!(
                "a client at {source} keeps rejecting the pinned DERP certificate, and tries no other relay of this region. Tailscale \
                 supports pins from 1.84 on: upgrade that client, or give this node a certificate from a CA (`--acme`, `--cert-file`)"
            )];
        }
        let warnings = certificate.warnings();
        if warnings.is_empty() {
            return warnings;
        }
        match links.all_serve_pin_of(&name) {
            None => warnings,
            Some(true) => Vec::new(),
            Some(false) => vec![
                "clients reject the DERP certificate, most likely because their map has an earlier pin. `causeway link` publishes the \
                 new one; without --manage, restart Headscale afterwards".to_owned()
            ],
        }
    });
}
