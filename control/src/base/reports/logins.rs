//! Compares the logins of real clients at this node with the probes that fail to log in here.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_rpc::v1::Proof;
use causeway_rpc::wire::peer::{Condition, FailedCheck};

/// How long a client's login counts as evidence against a failing probe. Without a limit, one old login would keep
/// contradicting the probe after a firewall has closed the port to clients too.
const LOGIN_AGE_MAX: Duration = Duration::from_secs(120);

/// The probers that cannot log in at this node.
#[derive(Debug, Default)]
pub(crate) struct FailingProbers(BTreeMap<NodeId, Failure>);

#[derive(Debug)]
struct Failure {
    code: String,
    /// Whether the prober could log in before this failure.
    is_new: bool,
    /// A client's latest login since the prober first reported this code.
    login_at: Option<Instant>,
}

impl FailingProbers {
    /// Processes the latest report of `prober`.
    pub(crate) fn update(&mut self, own: NodeId, prober: NodeId, report: &Condition) {
        let mut probes = report.probes.iter().chain(&report.own_probe);
        // A prober that has just restarted has no result yet.
        let Some(probe) = probes.find(|probe| probe.node_id == own.0 && probe.epoch != 0) else { return };
        let prevents_login = |check: &&FailedCheck| matches!(check.proof(), Proof::Dns | Proof::Port | Proof::Tls | Proof::Login);
        let Some(check) = probe.failed.iter().find(prevents_login) else {
            self.0.remove(&prober);
            return;
        };
        if self.0.get(&prober).is_none_or(|known| known.code != check.code) {
            self.0.insert(prober, Failure { code: check.code.clone(), is_new: check.passed_before, login_at: None });
        }
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|prober, _| is_member(*prober));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_new_failure(&self) -> bool {
        self.0.values().any(|failure| failure.is_new)
    }

    pub(crate) fn record_login(&mut self, now: Instant) {
        for failure in self.0.values_mut() {
            failure.login_at = Some(now);
        }
    }

    /// The IDs of the probers whose failure a recent login contradicts.
    pub(crate) fn contradicted(&self, now: Instant) -> Vec<u64> {
        let is_recent = |at| now.saturating_duration_since(at) < LOGIN_AGE_MAX;
        self.0.iter().filter(|(_, failure)| failure.login_at.is_some_and(is_recent)).map(|(prober, _)| prober.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::peer::Probe;

    use super::*;

    fn report(probers: &mut FailingProbers, epoch: u64, failed: &[Proof]) {
        let check = |proof: &Proof| FailedCheck { proof: (*proof).into(), code: proof.word(), ..FailedCheck::default() };
        let probe = Probe { node_id: 1, epoch, failed: failed.iter().map(check).collect(), ..Probe::default() };
        probers.update(NodeId(1), NodeId(2), &Condition { probes: vec![probe], ..Condition::default() });
    }

    #[test]
    fn only_a_recent_login_during_the_same_failure_contradicts_it() {
        let now = Instant::now();
        let mut probers = FailingProbers::default();
        probers.record_login(now);
        report(&mut probers, 1, &[Proof::Port]);
        assert!(probers.contradicted(now).is_empty());

        probers.record_login(now);
        report(&mut probers, 0, &[]);
        report(&mut probers, 1, &[Proof::Port]);
        assert_eq!(probers.contradicted(now), [2], "also after the prober's restart");
        assert!(probers.contradicted(now + LOGIN_AGE_MAX).is_empty());

        report(&mut probers, 1, &[Proof::Tls]);
        assert!(probers.contradicted(now).is_empty());
        report(&mut probers, 1, &[Proof::Relay]);
        assert!(probers.is_empty(), "a login does not show that packets pass");
    }
}
