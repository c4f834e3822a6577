//! A node that clients cannot use steps aside: its DERP door refuses them and STUN is silent, so that they go on to another node, and its
//! peers hear why. What clients could have better is told as well.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Handles, Published, Status, UsabilityBoard};
use causeway_proto::checks::{Code, Finding};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admin::links::Links;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::{Cause, Health};
use crate::server::certificates::{CertificateStatus, ServerCertificate};
use crate::server::listener::gate::Gate;
use crate::server::protocol::context::NodeContext;

/// How often conditions are looked at: dates pass without anybody telling.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

/// Acts on what is amiss with the node.
pub(super) struct StepAside {
    health: Health,
    board: Arc<UsabilityBoard>,
    status: Status,
    gate: Arc<Gate>,
    published: watch::Receiver<Published>,
    /// As last reported.
    faults: Vec<Finding>,
    warnings: Vec<Finding>,
}

impl StepAside {
    /// Looks for the first time: before anybody is served.
    pub(super) fn new(health: Health, control: &Handles, gate: Arc<Gate>, published: watch::Receiver<Published>) -> Self {
        let door = Arc::clone(&gate);
        health.add(Cause::Door, move || {
            let is_open = door.is_for_clients() && door.is_listening();
            if is_open { Vec::new() } else { vec!["the DERP listener is not open yet".to_owned()] }
        });
        let (board, status) = (Arc::clone(&control.usability), control.status.clone());
        let mut this = Self { health, board, status, gate, published, faults: Vec::new(), warnings: Vec::new() };
        this.look();
        this
    }

    /// Looks until cancelled, and at once when the certificate stands otherwise with clients.
    pub(super) async fn keep_looking(mut self, mut standing: watch::Receiver<CertificateStatus>, cancel: CancellationToken) {
        loop {
            let news = async {
                tokio::select! {
                    () = self.status.tick(LOOK_PERIOD) => {}
                    Ok(()) = standing.changed() => {}
                }
            };
            if cancel.run_until_cancelled(news).await.is_none() {
                return;
            }
            self.look();
        }
    }

    fn look(&mut self) {
        let (faults, warnings) = (self.health.fault_findings(), self.health.warning_findings());
        self.gate.set_for_clients(self.health.lets_clients_in());
        let text = |finding: &Finding| finding.code.tag(&finding.message);
        if faults != self.faults {
            if faults.is_empty() {
                tracing::info!("clients can use this node again");
            } else {
                let why = faults.iter().map(text).collect::<Vec<_>>().join("; ");
                tracing::info!(
                    why,
                    "clients cannot use this node; it refuses new connections and ignores STUN requests until the cause is \
                     fixed"
                );
            }
        }
        // Doubts are logged where they arise.
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            tracing::warn!("{}", text(warning));
        }
        (self.faults, self.warnings) = (faults, [warnings, self.health.doubt_findings()].concat());
        self.board.report(self.faults.clone(), self.warnings.clone(), self.published.borrow().clone());
        let is_shared = !self.faults.is_empty() && self.status.is_shared_refusal(Code::CertificateUnusable);
        self.health.set_certificate_fault_shared(is_shared);
    }
}

/// Makes a node that missed a key rotation withdraw. As its clients' last resort it only reports that, and relays between them.
pub(super) fn add_mesh_key(health: &Health, status: &Status) {
    let condition = |as_last_resort: bool| {
        let status = status.clone();
        let last_resort = health.last_resort();
        move || if last_resort.is_set() == as_last_resort { Vec::from_iter(status.wrong_mesh_key()) } else { Vec::new() }
    };
    health.add(Cause::MeshKey, condition(false));
    health.add_check(Code::MeshKeyWrong, condition(true));
}

/// Makes what is wrong with the certificate count by what it means for clients.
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

/// Warns if clients reject the certificate, unless they are known to have its pin. Their requests for bootstrap DNS ignore
/// pins, and they make some whenever Headscale restarts.
pub(super) fn add_rejections(node: &NodeContext, links: Links) {
    let certificate = Arc::clone(&node.certificate);
    let name = node.site.node_name.clone();
    node.health.add_check(Code::CertificateDoubtful, move || {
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
