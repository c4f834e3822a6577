//! Opens and closes the client listeners, and reports the reason to the other nodes. A node that clients cannot use must
//! refuse their connections and ignore STUN, or they would not try another node.

use std::sync::Arc;

use causeway_control::{Handles, Published, Status, UsabilityBoard};
use causeway_proto::checks::{Code, Finding};
use tokio::sync::watch;

use crate::base::lifecycle::health::{Cause, Health, Stance};
use crate::server::listener::gate::Gate;
use crate::server::protocol::context::NodeContext;

pub(in crate::app) struct Listeners {
    health: Health,
    board: Arc<UsabilityBoard>,
    status: Status,
    /// The gate of all protocols. Only a drain closes it.
    accepting: Arc<Gate>,
    /// The gate of DERP over TLS, and of STUN.
    derp: Arc<Gate>,
    published: watch::Receiver<Published>,
    /// The findings as last reported.
    faults: Vec<Finding>,
    warnings: Vec<Finding>,
}

impl Listeners {
    /// Call this before any listener is served: a node that starts with a fault must accept no client.
    pub(in crate::app) fn new(control: &Handles, node: &NodeContext) -> Self {
        let derp = Arc::clone(&node.gate);
        node.health.add(Cause::Door, move || {
            let is_open = derp.is_for_clients() && derp.is_listening();
            if is_open { Vec::new() } else { vec!["the DERP listener is not open yet".to_owned()] }
        });
        let mut listeners = Self {
            health: node.health.clone(),
            board: Arc::clone(&control.usability),
            status: control.status.clone(),
            accepting: Arc::clone(&node.accepting),
            derp: Arc::clone(&node.gate),
            published: node.published.subscribe(),
            faults: Vec::new(),
            warnings: Vec::new(),
        };
        listeners.operate(false, Stance::Normal);
        listeners.report();
        listeners
    }

    pub(super) fn operate(&self, is_drained: bool, stance: Stance) {
        self.health.set_stance(stance);
        self.accepting.set_for_clients(!is_drained);
        self.derp.set_for_clients(self.health.lets_clients_in());
    }

    /// Logs what has changed, and publishes the node's findings.
    pub(super) fn report(&mut self) {
        let (faults, warnings) = (self.health.fault_findings(), self.health.warning_findings());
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
        // Faults that a proxy may hide are logged where they are detected.
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            tracing::warn!("{}", text(warning));
        }
        (self.faults, self.warnings) = (faults, [warnings, self.health.doubt_findings()].concat());
        self.board.report(self.faults.clone(), self.warnings.clone(), self.published.borrow().clone());
        let is_shared = !self.faults.is_empty() && self.status.is_shared_refusal(Code::CertificateUnusable);
        self.health.set_certificate_fault_shared(is_shared);
    }
}
