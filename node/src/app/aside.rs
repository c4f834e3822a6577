//! A node that clients cannot use steps aside: its DERP door refuses them and STUN is silent, so that they go on to another node, and its
//! peers hear why. What clients could have better is told as well.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Published, Usability, UsabilityBoard};
use causeway_proto::checks::{Code, Finding};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::{Cause, Health};
use crate::server::certificates::{CertificateStatus, ServerCertificate};
use crate::server::listener::gate::Gate;

/// How often conditions are looked at: dates pass without anybody telling.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

/// Acts on what is amiss with the node.
pub(super) struct StepAside {
    health: Health,
    board: Arc<UsabilityBoard>,
    gate: Arc<Gate>,
    published: watch::Receiver<Published>,
    said: Usability,
}

impl StepAside {
    /// Looks for the first time: before anybody is served.
    pub(super) fn new(
        health: Health,
        board: Arc<UsabilityBoard>,
        gate: Arc<Gate>,
        published: watch::Receiver<Published>,
    ) -> Self {
        let door = Arc::clone(&gate);
        health.add(Cause::Door, move || {
            let is_open = door.is_for_clients() && door.is_listening();
            if is_open { Vec::new() } else { vec!["the DERP listener is not open yet".to_owned()] }
        });
        let mut this = Self { health, board, gate, published, said: Usability::default() };
        this.look();
        this
    }

    /// Looks until cancelled, and at once when the certificate stands otherwise with clients.
    pub(super) async fn keep_looking(mut self, mut standing: watch::Receiver<CertificateStatus>, cancel: CancellationToken) {
        loop {
            let news = tokio::time::timeout(LOOK_PERIOD, standing.changed());
            if cancel.run_until_cancelled(news).await.is_none() {
                return;
            }
            self.look();
        }
    }

    fn look(&mut self) {
        let (warnings, doubts) = (tagged(&self.health.warning_findings()), tagged(&self.health.doubt_findings()));
        let now = Usability {
            aside_because: tagged(&self.health.fault_findings()),
            warnings: [warnings.clone(), doubts].concat(),
            doors: self.published.borrow().clone(),
        };
        self.gate.set_for_clients(self.health.lets_clients_in());
        if now == self.said {
            return;
        }
        let before = std::mem::replace(&mut self.said, now.clone());
        if before.aside_because != now.aside_because {
            if now.aside_because.is_empty() {
                tracing::info!("clients can use this node again");
            } else {
                let why = now.aside_because.join("; ");
                tracing::info!(
                    why,
                    "clients cannot use this node; it refuses new connections and ignores STUN requests until the cause is \
                     fixed"
                );
            }
        }
        // Doubts are logged where they arise.
        for warning in warnings.iter().filter(|warning| !before.warnings.contains(warning)) {
            tracing::warn!("{warning}");
        }
        self.board.say(now);
    }
}

/// Findings as the sentences that heartbeats carry.
fn tagged(findings: &[Finding]) -> Vec<String> {
    findings.iter().map(|finding| finding.code.tag(&finding.message)).collect()
}

/// Makes what is wrong with the certificate count by what it means for clients.
pub(super) fn add_certificate(health: &Health, certificate: &Arc<ServerCertificate>) {
    let told_by_clients = Arc::clone(certificate);
    health.add_check(Code::CertificateDoubtful, move || told_by_clients.warnings());
    for cause in [Cause::Certificate, Cause::UnseenCertificate] {
        let (certificate, standing) = (Arc::clone(certificate), certificate.standing());
        health.add(cause, move || {
            let why = certificate.not_ready_because(wall_clock());
            let is_cause = standing.borrow().must_step_aside() == cause.keeps_clients_out();
            if is_cause { why } else { Vec::new() }
        });
    }
}
