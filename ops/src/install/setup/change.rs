//! Changes the installed node when `init` or `join` is run with other arguments (`addresses.md`).
//!
//! The arguments are compared with the configuration and the policy, so a rerun completes an interrupted change. Undoing one never
//! touches the data directory: a member must not forget its votes or its log.

mod address;
pub(crate) mod comments;
pub(crate) mod listener;
mod maintenance;
mod next_steps;
pub(super) mod policy;
mod proxy_trial;
pub(super) mod reach;
mod region;
mod signal;

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_client::probe::{PORT_CHANGE_LOCK_FILE, reverse_proxy};
use causeway_proto::checks::Code;
use causeway_rpc::v1::NodeStatus;
use serde::Serialize;
use similar::TextDiff;
use tokio_util::sync::CancellationToken;

use self::policy::PolicyChange;
use self::proxy_trial::await_proxy;
use self::reach::Reach;
use self::signal::Signal;
use super::check::{apply_overrides, check};
use super::init::Admission;
use super::installation::{Installation, with_origin};
use super::options::Options;
use super::progress::Step;
use super::proxy::is_proxied;
use super::verify::{Relay, Run, await_fleet, verify_with};
use super::{advice, embedded_relay};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::api::Operator;
use crate::install::config::{Config, key};
use crate::install::host;
use crate::install::link::repair::LocalLinks;
use crate::install::plan::{Plan, Writing};

/// The keys that cannot change, because another value would make this a different node.
const FIXED_KEYS: [&str; 6] = [
    key::NAME.name,
    key::REGION_ID.name,
    key::STANDALONE.name,
    key::DATA_DIR.name,
    key::MESH_KEY_FILE.name,
    key::OPERATOR_SOCKET.name,
];

pub(crate) struct Request<'a> {
    pub(crate) node: &'a Options,
    /// `None` leaves admission as it is.
    pub(crate) admission: Option<&'a Admission>,
    /// Whether the previous command had the same `admission`. If so, a policy that differs was edited by the operator.
    pub(crate) repeats_admission: bool,
    /// The command line to record in the configuration file after the change.
    pub(crate) origin: String,
    pub(crate) links: LocalLinks,
    pub(crate) wait: Duration,
}

pub(crate) struct Change<'a> {
    request: &'a Request<'a>,
    old: Config,
    pub(crate) new: Config,
    /// The diff of the configuration and the policy. Empty if nothing is known to change.
    pub(crate) diff: String,
    /// The node's status before the change. `None` if it was down.
    before: Option<NodeStatus>,
    /// `None` until the node has a quorum.
    policy: Option<PolicyChange>,
    /// Whether this machine could reach itself at an address of the old configuration.
    was_reachable: bool,
    /// Whether only a new address reaches this machine, which makes the old configuration useless.
    has_moved: bool,
    stage: Stage,
    /// A lock that makes the node keep publishing its old DERP map entry while a new reverse proxy is tested. After a failure, it
    /// is held until the change is undone.
    proxy_trial: Option<Signal>,
    /// A lock that makes the node keep its old DERP and STUN ports open, including when the change is undone.
    port_change: Option<Signal>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Untouched,
    Written,
    Restarting,
    Restarted,
}

#[derive(Serialize)]
pub(crate) struct Changed {
    #[serde(flatten)]
    pub(crate) relay: Relay,
    diff: String,
    pub(crate) next_steps: Vec<String>,
}

impl<'a> Change<'a> {
    /// Runs every check that needs no restart, and changes nothing.
    pub(crate) async fn plan(request: &'a Request<'a>, installation: &Installation) -> Result<Self, Failure> {
        let old = installation.existing.clone().unwrap_or_default();
        let mut operator = installation.host.operator().await;
        let before = match &mut operator {
            Some(operator) => Some(operator.node_status().await?),
            None => None,
        };
        let reach = Reach::new(&old, before.as_ref());
        let new = edit(request.node, installation, &old, &reach).await?;
        let mut diff = String::new();
        let mut was_reachable = false;
        let mut has_moved = false;
        if !new.has_same_values(&old) {
            check(&new.to_string(), false)?;
            listener::check_files(&old, &new, installation)?;
            embedded_relay::check_site(Some(&old), &new, &new.get(key::ADVERTISE_HOST_NAME).unwrap_or_default()).await?;
            embedded_relay::note_stun_port(Some(&old), &new);
            was_reachable = reach.finds(&old).await;
            let is_reachable = reach.finds(&new).await;
            if was_reachable && !is_reachable && !address::is_vouched_for(request.node) {
                return Err(address::unreachable(&new));
            }
            has_moved = is_reachable && !was_reachable;
            let file = installation.file.display().to_string();
            diff = TextDiff::from_lines(old.to_string(), new.to_string()).unified_diff().header(&file, &file).to_string();
        }
        let mut policy = None;
        if let Some(operator) = &mut operator
            && operator.cluster_status().await?.quorum
        {
            diff += &policy.insert(PolicyChange::plan(operator, request, &old, &new).await?).text;
        } else if request.admission.is_some() && !request.repeats_admission {
            diff += "The policy is compared with the arguments once the node runs and has a quorum.\n";
        }
        Ok(Self {
            request,
            old,
            new,
            diff,
            before,
            policy,
            was_reachable,
            has_moved,
            stage: Stage::Untouched,
            proxy_trial: None,
            port_change: None,
        })
    }

    /// Whether more than the region's display name changes in the configuration.
    pub(crate) fn may_restart(&self) -> bool {
        let mut renamed = self.old.clone();
        renamed.copy_from(&self.new, key::REGION_NAME.name);
        !renamed.has_same_values(&self.new)
    }

    /// Applies the change, and undoes it if the relay does not pass its checks.
    pub(crate) async fn apply(mut self, installation: &mut Installation, stop: &CancellationToken) -> Result<Changed, Failure> {
        let failure = match self.attempt(installation, stop).await {
            Ok(relay) => {
                write(installation, &with_origin(&self.new, &self.request.origin))?;
                let next_steps = self.follow_up(installation).await;
                return Ok(Changed { relay, diff: self.diff, next_steps });
            }
            Err(failure) => failure,
        };
        let may_have_ordered = self.stage == Stage::Restarted
            && [key::ADVERTISE_HOST_NAME.name, key::TLS_ACME.name].iter().any(|name| !self.new.has_same_value(&self.old, name));
        let retries = if may_have_ordered { advice::on_acme_retries(&installation.file) } else { String::new() };
        let outcome = if self.has_moved && self.stage == Stage::Restarted && !stop.is_cancelled() {
            "The new configuration stays, because the old address no longer leads here. Fix this, and run the command again with \
             --yes."
                .to_owned()
        } else {
            match self.undo(installation).await {
                Ok(()) => "The configuration and the policy are as they were.".to_owned(),
                Err(error) => format!("Undoing the change failed too: {error}"),
            }
        };
        Err(Failure::Other { code: failure.code(), text: format!("{failure}\n{outcome}{retries}") })
    }

    /// Attempts the change. Only its waits can be interrupted, so that [`Self::undo`] knows what has been done.
    async fn attempt(&mut self, installation: &mut Installation, stop: &CancellationToken) -> Result<Relay, Failure> {
        if self.may_restart() {
            unless_stopped(stop, self.await_turn(installation)).await?;
        }
        if let Some(policy) = &mut self.policy {
            policy.apply(&mut installation.start().await?).await?;
        }
        write(installation, &self.new.to_string())?;
        self.stage = Stage::Written;
        let is_reloaded = host::reload(&installation.host.socket).await.is_ok_and(|outcome| outcome.problems.is_empty());
        if !is_reloaded {
            // Check the configuration even if this command changes nothing in it: the file may have a manual edit that the
            // running node has not applied.
            check(&self.new.to_string(), false)?;
            unless_stopped(stop, self.await_turn(installation)).await?;
            if is_proxied(&self.new) && !is_proxied(&self.old) {
                self.proxy_trial = Some(Signal::raise(installation, reverse_proxy::LOCK_FILE)?);
            }
            let moves = |name: &&str| !self.new.has_same_value(&self.old, name);
            if [key::DERP_LISTEN.name, key::STUN_LISTEN.name].iter().any(moves) && installation.data_dir.exists() {
                self.port_change = Some(Signal::raise(installation, PORT_CHANGE_LOCK_FILE)?);
            }
            installation.take_over().await?;
            self.stage = Stage::Restarting;
            note(if self.before.is_some() { "restarting the node" } else { "starting the node" });
            installation.restart().await?;
            self.stage = Stage::Restarted;
        }
        if self.proxy_trial.is_some() {
            unless_stopped(stop, await_proxy(&self.new, self.request.wait)).await?;
            self.proxy_trial = None;
        }
        let mut operator = installation.start().await?;
        unless_stopped(stop, await_fleet(&mut operator, |_| true)).await?;
        if self.policy.is_none() {
            let policy = self.policy.insert(PolicyChange::plan(&mut operator, self.request, &self.old, &self.new).await?);
            if !policy.text.is_empty() {
                note(policy.text.trim_end());
            }
            policy.apply(&mut operator).await?;
        }
        // Start with an empty step, so that `causeway status` does not report an unfinished setup if the checks pass at once.
        let step = Step::begin(&installation.host.socket, "");
        unless_stopped(stop, self.verify(&mut operator, &step)).await
    }

    async fn await_turn(&self, installation: &Installation) -> Result<(), Failure> {
        match installation.host.operator().await {
            // Skip the maintenance lease if the address has moved: a node that clients cannot reach is out of service anyway.
            Some(mut operator) if !self.has_moved => maintenance::await_turn(&mut operator, self.request.wait).await,
            _ => Ok(()),
        }
    }

    async fn verify(&self, operator: &mut Operator, step: &Step) -> Result<Relay, Failure> {
        // Do not print these warnings, because the next steps that the command prints cover them.
        let expected = [Code::PolicyUnmatched, Code::PreviousEntryLost, Code::PreviousEntryServed];
        let run = if self.new.has_same_values(&self.old) { Run::Unchanged } else { Run::NewOrChanged };
        let relay = verify_with(operator, run, self.request.wait, &expected, Some(step)).await?;
        if self.was_reachable && !relay.verified && !address::is_vouched_for(self.request.node) {
            return Err(address::unreachable(&self.new));
        }
        Ok(relay)
    }

    async fn undo(&self, installation: &mut Installation) -> Result<(), Failure> {
        // The policy comes last, because the new configuration may have cost the node its quorum.
        let is_edited = self.stage != Stage::Untouched && !self.new.has_same_values(&self.old);
        if is_edited {
            write(installation, &self.old.to_string())?;
            if self.before.is_none() {
                installation.stop().await?;
            } else if self.stage == Stage::Written {
                host::reload(&installation.host.socket).await?;
            } else {
                note("restarting the node with its previous configuration");
                installation.restart().await?;
            }
        }
        if let Some(policy) = &self.policy {
            policy.undo(installation).await?;
        }
        // Stop the node again, because undoing the policy starts it.
        if is_edited && self.before.is_none() {
            installation.stop().await?;
        }
        Ok(())
    }
}

/// As [`with_arguments`], but fails if the arguments would change one of the installed node's `FIXED_KEYS`.
async fn edit(node: &Options, installation: &Installation, old: &Config, reach: &Reach<'_>) -> Result<Config, Failure> {
    let new = with_arguments(old, node, &installation.origin().unwrap_or_default(), reach).await?;
    if let Some(fixed) = FIXED_KEYS.into_iter().find(|name| !new.has_same_value(old, name)) {
        return Err(Failure::Usage(format!(
            "`{fixed}` of an installed node cannot change: omit the option that sets it, or add a new node with `causeway join` and \
             remove this one with `causeway node leave`"
        )));
    }
    Ok(new)
}

/// Applies the command's arguments to `old`, and keeps the settings that they do not mention. `origin` is the command line that
/// was recorded in the configuration file.
pub(super) async fn with_arguments(old: &Config, node: &Options, origin: &str, reach: &Reach<'_>) -> Result<Config, Failure> {
    let mut new = old.clone();
    if let Some(name) = &node.name {
        new.set(key::NAME, name);
    }
    region::edit(&mut new, node);
    address::edit(&mut new, node, reach).await?;
    listener::edit(&mut new, old, node, origin, reach.ports())?;
    apply_overrides(&mut new, &node.set)?;
    if new.has_same_values(old) {
        return Ok(old.clone());
    }
    Ok(comments::keep(old, new))
}

/// Replaces the configuration file. It keeps its mode, and stays readable for the running node.
fn write(installation: &Installation, text: &str) -> anyhow::Result<()> {
    let file = &installation.file;
    let mode = file.metadata().with_context(|| file.display().to_string())?.permissions().mode();
    let mut plan = Plan::new(Writing::UpdateAsOwner);
    plan.write(file, text, mode & 0o777);
    plan.apply()
}

async fn unless_stopped<T>(stop: &CancellationToken, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    stop.run_until_cancelled(work).await.ok_or_else(|| anyhow!("interrupted"))?
}
