//! Acts on the list of machines that a network's link reports, without waiting for the periodic recheck.
//!
//! An expired login denies the key. A key that the list lacks is only rechecked, because the network's sources decide.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::key::NodePublic;
use futures::{StreamExt, stream};
use tokio::time::sleep;

use super::super::rules::NetworkRules;
use super::super::{Applicant, Decision, Denial};
use super::{RECHECKS_MAX, Recheck, applicant};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::clients::ClientConnection;

/// How often to look for a new report.
const TICK: Duration = Duration::from_secs(1);

/// The pause before a source that failed to decide is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(4);

impl Recheck<'_> {
    /// Disconnects the clients whose login has expired. When an expiry ends, a client that has meanwhile logged in to a later
    /// network is rechecked. Never returns.
    pub(super) async fn follow_expiries(&self, network: &NetworkRules) {
        let (mut seen, mut next_expiry_us, mut expired) = (None, u64::MAX, HashSet::new());
        loop {
            let (report, now_us) = (network.link_report(), wall_clock_us());
            let latest = report.as_ref().map(|report| report.valid_until);
            if std::mem::replace(&mut seen, latest) != latest || next_expiry_us <= now_us {
                let expiries = || report.iter().flat_map(|report| report.expiries());
                next_expiry_us = expiries().map(|(_, at_us)| at_us).filter(|at_us| *at_us > now_us).min().unwrap_or(u64::MAX);
                let passed = expiries().filter(|(_, at_us)| *at_us <= now_us).map(|(key, _)| key).collect();
                let before = std::mem::replace(&mut expired, passed);
                for member in expired.iter().flat_map(|key| self.connections_in(network, key)) {
                    self.disconnect(&member, Denial::Expired.label());
                }
                let is_elsewhere = |connection: &Arc<ClientConnection>| connection.network != network.id;
                let renewed =
                    before.difference(&expired).filter(|key| self.registry.with_active(key, is_elsewhere) == Some(true));
                renewed.for_each(|key| network.note_undecided(*key));
            }
            sleep(TICK).await;
        }
    }

    /// Asks the sources once about each admitted key that the list lacks, bypassing their caches. That includes clients that are
    /// not connected, so that an outage cannot revive their approvals. Never returns.
    ///
    /// Comparing two lists instead would miss a machine that was added and deleted between them.
    pub(super) async fn follow_deletions(&self, network: &NetworkRules) {
        // `still_allowed` has the unlisted keys that the sources have approved again.
        let (mut seen, mut still_allowed) = (None, HashSet::new());
        loop {
            if let Some(report) = network.link_report().filter(|report| seen != Some(report.valid_until)) {
                let unlisted = self.admitted(network, |key| !report.machines.contains_key(key));
                let (allowed, due): (Vec<_>, Vec<_>) =
                    unlisted.into_iter().partition(|client| still_allowed.contains(&client.key));
                still_allowed = allowed.into_iter().map(|client| client.key).collect();
                let answers = stream::iter(due).map(|client| self.reconsider(network, client));
                let answers: Vec<_> = answers.buffer_unordered(RECHECKS_MAX).collect().await;
                still_allowed.extend(answers.iter().filter(|(_, answer)| *answer == Some(Decision::Allow)).map(|(key, _)| *key));
                if answers.iter().all(|(_, answer)| answer.is_some()) {
                    seen = Some(report.valid_until);
                } else {
                    sleep(RETRY_PAUSE).await;
                }
            }
            sleep(TICK).await;
        }
    }

    /// The keys of `network` that `is_wanted` selects, once each: first the connected ones, and then those with an approval.
    fn admitted(&self, network: &NetworkRules, is_wanted: impl Fn(&NodePublic) -> bool) -> Vec<Applicant> {
        let connections = self.registry.connections().into_iter().filter(|connection| connection.network == network.id);
        let connected = connections.map(|connection| applicant(&connection)).filter(|client| is_wanted(&client.key));
        let private = self.rules.private().filter(|default| default.id != network.id);
        let mut keys = HashSet::new();
        let clients = connected.chain(network.approved(&is_wanted)).filter(|client| keys.insert(client.key));
        clients.filter(|client| private.is_none_or(|default| !default.has_member(*client))).collect()
    }

    /// Disconnects the client if a source now denies it. Returns its key, and the decision unless there is an outage.
    async fn reconsider(&self, network: &NetworkRules, client: Applicant) -> (NodePublic, Option<Decision>) {
        self.policy.metrics().rechecked.inc();
        let decision = network.reconsider(client).await;
        if let Some(Decision::Deny(denial)) = decision {
            self.connections_in(network, &client.key).iter().for_each(|member| self.disconnect(member, denial.label()));
        }
        (client.key, decision)
    }

    fn connections_in(&self, network: &NetworkRules, key: &NodePublic) -> Vec<Arc<ClientConnection>> {
        let mut connections = self.registry.connections_of(key);
        connections.retain(|connection| connection.network == network.id && !connection.facts().is_derper);
        connections
    }
}
