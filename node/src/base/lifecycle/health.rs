//! The node's health: whether it is ready for traffic, the reasons if it is not, and their effect on clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use causeway_proto::checks::{Code, Finding};
use parking_lot::RwLock;

use super::job::Job;

/// The kinds of problem that a node can have. The list is fixed, because each kind determines whether the node keeps accepting
/// clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A problem with Raft or the fleet's membership. The node still serves clients and forwards packets.
    Fleet,
    /// The node missed a key rotation, so its clients could not reach peers on other nodes.
    MeshKey,
    /// Clients cannot verify this node's certificate.
    Certificate,
    /// The certificate has a fault, but clients may not see it, because a proxy in front of the node may present its own.
    UnseenCertificate,
    /// The node has reached its connection limit, or leaves clients to other nodes because its egress budget is spent.
    Full,
    /// An operator has drained the node, or it is shutting down.
    Drained,
    /// The DERP listener has not reopened yet after a problem was fixed.
    Door,
}

impl Cause {
    /// Whether new clients cannot use the node. It then refuses them, so that they try the next node.
    #[must_use]
    pub(crate) const fn keeps_clients_out(self) -> bool {
        match self {
            Self::MeshKey | Self::Certificate | Self::Full | Self::Drained => true,
            Self::Fleet | Self::UnseenCertificate | Self::Door => false,
        }
    }

    /// Whether the problem needs a repair, and the node should leave the DERP map until then. A full node stays in the map,
    /// because removing it would drive its clients away.
    #[must_use]
    pub(crate) const fn is_fault(self) -> bool {
        !matches!(self, Self::Full)
    }

    const fn code(self) -> Code {
        match self {
            Self::Fleet | Self::Door => Code::NodeNotSynced,
            Self::MeshKey => Code::MeshKeyWrong,
            Self::Certificate => Code::CertificateUnusable,
            Self::UnseenCertificate => Code::CertificateDoubtful,
            Self::Full => Code::NodeFull,
            Self::Drained => Code::NodeMaintenance,
        }
    }
}

/// Describes the current problems. Returns nothing if there are none.
pub(crate) type Condition = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// Returns the findings of one health check; none if it passes.
type Check = Box<dyn Fn() -> Vec<Finding> + Send + Sync>;

/// Whether the node withdraws or keeps serving in a situation that allows either, such as a spent budget or a connection limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stance {
    #[default]
    Normal,
    /// The node refuses clients as a full node does, for the given reason, but would serve them if no other node could.
    Standby(&'static str),
    /// Clients may reach no other node, so this one withdraws only if it cannot serve them at all.
    LastResort,
}

/// Lets a condition read the [`Stance`] without holding the [`Health`] that holds the condition.
#[derive(Clone, Default)]
pub(crate) struct SharedStance(Arc<RwLock<Stance>>);

impl SharedStance {
    pub(crate) fn get(&self) -> Stance {
        *self.0.read()
    }
}

/// The node's conditions. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Health {
    conditions: Arc<RwLock<Vec<(Cause, Condition)>>>,
    warnings: Arc<RwLock<Vec<Check>>>,
    stance: SharedStance,
    is_certificate_fault_shared: Arc<AtomicBool>,
    quorum: Arc<OnceLock<Box<dyn Fn() -> bool + Send + Sync>>>,
}

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health").field("not_ready_because", &self.not_ready_because()).finish()
    }
}

impl Health {
    /// Adds a condition.
    pub(crate) fn add(&self, cause: Cause, condition: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        self.conditions.write().push((cause, Box::new(condition)));
    }

    pub(crate) fn set_stance(&self, stance: Stance) {
        *self.stance.0.write() = stance;
    }

    pub(crate) fn stance(&self) -> SharedStance {
        self.stance.clone()
    }

    /// Whether the node refuses clients because of a connection limit.
    pub(crate) fn is_full(&self) -> bool {
        self.conditions.read().iter().any(|(cause, condition)| *cause == Cause::Full && !condition().is_empty())
    }

    /// Whether the node is on standby, and has no other problem.
    pub(crate) fn is_only_on_standby(&self) -> bool {
        matches!(self.stance.get(), Stance::Standby(reason) if self.not_ready_because() == [reason])
    }

    /// Adds a condition that degrades the service but leaves the node ready. Its messages all have this code.
    pub(crate) fn add_check(&self, code: Code, condition: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        self.add_findings(move || condition().into_iter().map(|warning| code.of_fleet(warning)).collect());
    }

    /// As [`Self::add_check`], for a check that chooses the codes and severities itself. A failure makes the fleet
    /// unhealthy, but the node keeps serving.
    pub(crate) fn add_findings(&self, check: impl Fn() -> Vec<Finding> + Send + Sync + 'static) {
        self.warnings.write().push(Box::new(check));
    }

    /// Warns while `job` keeps failing.
    pub(crate) fn add_job(&self, job: &Job) {
        let job = job.clone();
        self.add_findings(move || Vec::from_iter(job.finding()));
    }

    /// Problems that degrade the service, and reasons other than faults for which new clients are refused.
    pub(crate) fn warning_findings(&self) -> Vec<Finding> {
        let transient = self.findings(|cause| cause.keeps_clients_out() && !cause.is_fault());
        self.warnings.read().iter().flat_map(|check| check()).chain(transient).collect()
    }

    /// Faults that clients see if they connect directly, and that a proxy in front may hide.
    pub(crate) fn doubt_findings(&self) -> Vec<Finding> {
        self.findings(|cause| cause == Cause::UnseenCertificate)
    }

    /// All current problems. Empty if the node is ready.
    #[must_use]
    pub(crate) fn not_ready_because(&self) -> Vec<String> {
        self.reasons_or_closed_listener(|cause| cause != Cause::Door)
    }

    pub(crate) fn set_quorum_check(&self, check: impl Fn() -> bool + Send + Sync + 'static) {
        self.quorum.get_or_init(|| Box::new(check));
    }

    /// Whether the node follows a leader that has a quorum, so that its DERP map is current.
    pub(crate) fn has_quorum(&self) -> bool {
        self.quorum.get().is_some_and(|check| check())
    }

    /// Records whether this node has peers, and neither it nor any of them has a usable certificate.
    pub(crate) fn set_certificate_fault_shared(&self, is_shared: bool) {
        self.is_certificate_fault_shared.store(is_shared, Ordering::Relaxed);
    }

    /// Why a load balancer should prefer other nodes. A certificate fault that all nodes share does not count.
    pub(crate) fn not_serving_because(&self) -> Vec<String> {
        if self.is_certificate_fault_shared.load(Ordering::Relaxed) {
            return self.reasons(|cause| cause.keeps_clients_out() && cause != Cause::Certificate);
        }
        self.reasons_or_closed_listener(Cause::keeps_clients_out)
    }

    fn reasons_or_closed_listener(&self, of: impl Fn(Cause) -> bool) -> Vec<String> {
        let causes = self.reasons(of);
        // A closed listener is reported only if no other cause explains it.
        if causes.is_empty() { self.reasons(|cause| cause == Cause::Door) } else { causes }
    }

    /// The faults that must be fixed before clients can use the node.
    pub(crate) fn fault_findings(&self) -> Vec<Finding> {
        self.findings(|cause| cause.keeps_clients_out() && cause.is_fault())
    }

    /// Whether new clients can use the node.
    #[must_use]
    pub(crate) fn lets_clients_in(&self) -> bool {
        self.reasons(Cause::keeps_clients_out).is_empty()
    }

    fn findings(&self, of: impl Fn(Cause) -> bool) -> Vec<Finding> {
        let findings = |(cause, condition): &(Cause, Condition)| {
            let code = cause.code();
            condition().into_iter().map(move |reason| code.of_fleet(reason))
        };
        let standby = match self.stance.get() {
            Stance::Standby(reason) if of(Cause::Full) => Some(Cause::Full.code().of_fleet(reason.to_owned())),
            _ => None,
        };
        self.conditions.read().iter().filter(|(cause, _)| of(*cause)).flat_map(findings).chain(standby).collect()
    }

    fn reasons(&self, of: impl Fn(Cause) -> bool) -> Vec<String> {
        self.findings(of).into_iter().map(|finding| finding.message).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_node_is_ready_when_no_condition_complains() {
        let health = Health::default();
        let lost = Arc::new(AtomicBool::new(true));
        let flag = Arc::clone(&lost);
        health.add(Cause::Fleet, move || if flag.load(Ordering::Relaxed) { vec!["no quorum".into()] } else { Vec::new() });
        assert_eq!(health.not_ready_because(), ["no quorum"]);
        lost.store(false, Ordering::Relaxed);
        assert!(health.not_ready_because().is_empty());
    }

    #[test]
    fn only_what_concerns_clients_keeps_them_out() {
        let health = Health::default();
        health.add(Cause::Fleet, || vec!["no quorum".into()]);
        health.add(Cause::UnseenCertificate, || vec!["expired behind a proxy".into()]);
        assert!(health.lets_clients_in());
        assert_eq!(health.doubt_findings(), [Code::CertificateDoubtful.of_fleet("expired behind a proxy".into())]);
        health.add(Cause::Full, || vec!["full".into()]);
        assert!(!health.lets_clients_in() && health.fault_findings().is_empty());
        assert_eq!(health.warning_findings(), [Code::NodeFull.of_fleet("full".into())]);
        health.add(Cause::Certificate, || vec!["expired".into()]);
        assert_eq!(health.fault_findings(), [Code::CertificateUnusable.of_fleet("expired".into())]);
        assert_eq!(health.not_ready_because().len(), 4);
    }
}
