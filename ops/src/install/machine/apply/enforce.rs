//! Applies the declared fleet policy. This also runs when the apply's other checks fail, because nothing may delay a revocation
//! of access.

use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use super::desired::Desired;
use super::server::Server;
use super::{revocations, settings};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT, Settings, Target};
use crate::install::machine::spec::Machine;
use crate::install::policy::{self, InstallPolicyArgs};
use crate::operate::members;

/// How long a fleet may take to regain its quorum after a server has died.
const ELECTION_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The final message of an apply that stops because the policy could not be applied.
pub(super) fn not_applied(failure: &Failure) -> String {
    format!("The policy was NOT applied: {failure}\nNo node was changed.")
}

pub(super) struct Enforcer<'a, F> {
    pub(super) desired: &'a Desired,
    pub(super) settings: &'a Settings,
    /// Applies a policy file through the given node.
    pub(super) submit: F,
}

impl<F: AsyncFn(&Path, &Settings) -> Result<(), Failure>> Enforcer<'_, F> {
    /// Applies the policy if one of these servers is a voter with a quorum. Returns whether it was applied.
    pub(super) async fn try_apply(&self, servers: &[&Server]) -> Result<bool, Failure> {
        if !self.desired.has_policy() {
            return Ok(false);
        }
        let mut nodes = Vec::new();
        for node in servers.iter().filter_map(|server| server.asked()) {
            if node.open(DEFAULT_TIMEOUT).await?.cluster_status().await?.quorum {
                nodes.push(node);
            }
        }
        if members::voter(&nodes).await.is_err() {
            return Ok(false);
        }
        self.apply(&nodes, &servers.iter().map(|server| server.route()).collect::<Vec<_>>()).await.map(|()| true)
    }

    /// Applies the policy although the apply has problems, and describes the outcome. It waits out an election that a
    /// dead server has caused.
    pub(super) async fn despite_problems(&self, servers: &[&Server]) -> String {
        if !self.desired.has_policy() {
            return "Nothing was changed.".to_owned();
        }
        if servers.iter().all(|server| server.fleet().is_none()) {
            return "Nothing was changed, and no policy was applied.".to_owned();
        }
        let deadline = Instant::now() + ELECTION_WAIT;
        let applied = poll(POLL_INTERVAL, async || {
            Ok(if self.try_apply(servers).await? { Polled::Done(true) } else { Polled::pending_until(deadline, Ok(false)) })
        });
        match applied.await {
            Ok(true) => "The policy is in force, but no node was changed.".to_owned(),
            Ok(false) => {
                "The policy was NOT applied, because no voter with a quorum was reached. No node was changed.".to_owned()
            }
            Err(failure) => not_applied(&failure),
        }
    }

    /// Applies the policy through a voter among `nodes`, unless that would undo a revocation. The `servers` keep the record of it.
    pub(super) async fn apply(&self, nodes: &[Asked], servers: &[Machine]) -> Result<(), Failure> {
        let Desired { policy, headscale, wait, overwrite_revocations, .. } = self.desired;
        if self.desired.has_policy() && !overwrite_revocations {
            let current = policy::retry(*wait, async || Ok(self.voter(nodes).await?.policy(false).await?)).await?;
            if let Some(access) = settings::access_after(self.desired, &current)?
                && let Some(undone) = revocations::undone(&current, &access, servers).await
            {
                return Err(anyhow::anyhow!(undone).into());
            }
        }
        if let Some(file) = policy {
            let args =
                InstallPolicyArgs { file: file.clone(), if_supported: false, wait: *wait, readmit: Vec::new(), declared: true };
            policy::apply(nodes, &args, self.settings, async |voter| (self.submit)(file, voter).await).await?;
        } else if let Some(headscale) = headscale {
            settings::admit_only(&mut self.voter(nodes).await?, headscale).await?;
        }
        // A failure is only a warning. A missing record just makes a later apply stricter, and a successful apply writes the
        // record again at its end.
        if let Err(failure) = self.record(nodes, servers).await {
            note(&format!("warning: the policy is in force, but was not recorded: {failure}"));
        }
        Ok(())
    }

    /// Records on `servers` that the fleet has the declared policy.
    pub(super) async fn record(&self, nodes: &[Asked], servers: &[Machine]) -> Result<(), Failure> {
        if !self.desired.has_policy() {
            return Ok(());
        }
        let current = self.voter(nodes).await?.policy(false).await?;
        match settings::declared_access(self.desired, &current)? {
            Some(access) => revocations::record(access, current.number, servers).await,
            None => Ok(()),
        }
    }

    pub(super) async fn through_voter(&self, nodes: &[Asked]) -> Result<Settings, Failure> {
        Ok(Settings { target: Ok(Target::Socket(members::voter(nodes).await?.socket.clone())), ..self.settings.clone() })
    }

    pub(super) async fn voter(&self, nodes: &[Asked]) -> Result<Operator, Failure> {
        self.through_voter(nodes).await?.open_for_replication().await
    }
}
