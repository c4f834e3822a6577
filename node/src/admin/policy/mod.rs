//! Enforces the fleet's policy on this node or, without one, the node's own rules (`policy.md`).
//!
//! [`document`] interprets a revision. `peers` exchanges approvals with other nodes and compares their rules, and `approval_file`
//! keeps the approvals across a restart.

mod approval_file;
pub(crate) mod document;
mod peers;
mod sections;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use causeway_control::{Handles, PolicyStore, Status};
use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::text::one_line;
use causeway_rpc::wire::peer;
use causeway_rpc::wire::policy::{Content, Effect, Revision};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::fanout::OtherNodes;
use super::usage::Usage;
use crate::base::config::{Check, Files};
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::file_stamp::FileStamp;
use crate::base::lifecycle::job::Job;
use crate::base::lifecycle::tasks::{Tasks, spawn_blocking};
use crate::dataplane::clients::Registry;
use crate::dataplane::limits::config::Limits;
use crate::server::admission::Policy;
use document::Document;
pub(crate) use document::{Local, Rules};
pub(crate) use peers::{PolicySyncService, sync_client};
use sections::Sections;

const TICK: Duration = Duration::from_secs(1);
/// Failed steps are retried after this many ticks.
const RETRY_TICKS: u32 = 5;
/// How long a previewed draft is kept for its commit.
const DRAFT_LIFETIME: Duration = Duration::from_secs(120);

/// What a node enforces, and why.
#[derive(Clone, Debug)]
pub(crate) struct Enforced {
    pub(crate) rules: Rules,
    /// The policy's revision. Its number is 0 if there is no policy.
    pub(crate) revision: Revision,
    local: Local,
    /// Whether the admission rules come from the policy rather than from the node's configuration file.
    pub(crate) sets_admission: bool,
    /// The keys of `[limits]` that the policy sets.
    set_limits: Vec<String>,
    pub(crate) sections: Sections,
    /// Why the node has lost its policy. It then admits no client, because its own rules may be open.
    lost: Option<String>,
    /// The stamps of the node's own key lists at the time when the revision was applied.
    list_stamps: Vec<FileStamp>,
    /// Whether the admission sources in the node's configuration file have changed since the revision was applied.
    is_edited: bool,
}

impl Enforced {
    /// Combines a revision with the node's own settings. Blocks.
    fn new(revision: Revision, local: Local) -> Result<Self, String> {
        let content = revision.content.clone().unwrap_or_default();
        let document = Document::parse(&content).map_err(|error| error.to_string())?;
        let sets_admission = document.sets_admission();
        let set_limits = document.limits_set_for(&local);
        let sections = document.sections();
        let rules = document.rules(&content, &local, Files::Here).map_err(|error| error.to_string())?;
        let list_stamps = local.section.overridable_lists().map(|list| FileStamp::of(Path::new(list))).collect();
        Ok(Self { rules, revision, local, sets_admission, set_limits, sections, lost: None, list_stamps, is_edited: false })
    }

    fn lost(why: String, local: Local) -> Self {
        let rules = Rules { admission: local.rules.admission.closed(), ..local.rules.clone() };
        let (revision, sets_admission, list_stamps, is_edited) = Default::default();
        Self {
            rules,
            revision,
            local,
            sets_admission,
            set_limits: Vec::new(),
            sections: Sections::default(),
            lost: Some(why),
            list_stamps,
            is_edited,
        }
    }

    /// Whether the policy overrides this field of the node's file, such as `limits.connections`.
    pub(crate) fn overrides(&self, field: &str) -> bool {
        // A node keeps its own deny list and the paths of its sockets. `admission_differs` reports other edits of these fields.
        const PARTLY_LOCAL: [&str; 5] = ["sources", "deny_file", "networks", "tailscaled_socket", "require_policy"];
        match field.split_once('.') {
            Some(("limits", key)) => self.set_limits.iter().any(|set| set == key),
            Some(("admission", key)) => self.sets_admission && !PARTLY_LOCAL.iter().any(|local| key.starts_with(local)),
            _ => false,
        }
    }

    /// The name and the ID of each network. Empty while the node lacks its policy.
    pub(crate) fn network_ids(&self) -> Vec<(String, String)> {
        if self.closed_because().is_some() {
            return Vec::new();
        }
        let list = &self.rules.admission.networks;
        let all = list.named.iter().map(|named| &named.settings).chain([&list.default]);
        all.map(|settings| (settings.name.clone(), settings.key.clone())).collect()
    }

    /// If the node admits no client because it lacks its policy, returns the reason.
    fn closed_because(&self) -> Option<&str> {
        let own = &self.local.section;
        let waiting = if own.require_policy {
            Some("`admission.require_policy` is set, and it has no policy with [admission]")
        } else {
            (own.is_undecided() && own.networks.is_empty())
                .then_some("its configuration has no admission source; to admit everybody instead, set `admission.open = true`")
        };
        self.lost.as_deref().or(waiting.filter(|_| !self.sets_admission))
    }

    /// Whether an operator has edited rules that the policy overrides, and may believe that the edit applies.
    fn has_ignored_edit(&self) -> bool {
        let mut lists = self.local.section.overridable_lists().map(Path::new).zip(&self.list_stamps);
        self.sets_admission && (self.is_edited || lists.any(|(list, stamp)| list.exists() && FileStamp::of(list) != *stamp))
    }
}

#[derive(Debug, Default)]
struct Faults {
    /// The ID of a committed revision that this node cannot use, and why.
    rejected: Option<(u64, String)>,
    unstored: Option<String>,
    /// How this node's rules differ from those of the others.
    difference: Option<String>,
}

pub(crate) struct Enforcer {
    pub(crate) admission: Arc<Policy>,
    pub(crate) store: PolicyStore,
    pub(crate) others: OtherNodes,
    /// Set later, because usage recording needs the enforced limits to start.
    pub(crate) usage: OnceLock<Arc<Usage>>,
    status: Status,
    data_dir: PathBuf,
    clients: Arc<Registry>,
    enforced: watch::Sender<Arc<Enforced>>,
    /// Held from reading `enforced` until it is replaced.
    changing: Mutex<()>,
    /// The last draft that was interpreted under `enforced`, and when. It saves parsing the key lists again.
    draft: Mutex<Option<(Instant, Enforced)>>,
    faults: Mutex<Faults>,
    saving_approvals: OnceLock<Job>,
}

impl Enforcer {
    /// Enforces the stored policy from the start, and follows the fleet's.
    pub(crate) fn start(
        local: Local,
        data_dir: &Path,
        control: &Handles,
        clients: &Arc<Registry>,
        runtime: &Handle,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let store = control.admin.policy_store();
        let stored = store.load().and_then(|revision| Enforced::new(revision, local.clone()));
        let enforced = stored.unwrap_or_else(|why| Enforced::lost(why, local));
        enforced.rules.admission.keep_deny_lists(data_dir);
        let enforcer = Arc::new(Self {
            admission: Policy::new(&enforced.rules.admission, Arc::clone(clients.networks()), runtime.clone(), tasks.clone()),
            store,
            others: OtherNodes::new(control),
            usage: OnceLock::new(),
            status: control.status.clone(),
            data_dir: data_dir.to_owned(),
            clients: Arc::clone(clients),
            enforced: watch::Sender::new(Arc::new(enforced)),
            changing: Mutex::default(),
            draft: Mutex::default(),
            faults: Mutex::default(),
            saving_approvals: OnceLock::new(),
        });
        enforcer.take_successor();
        let approvals = approval_file::ApprovalFile::load(data_dir, Arc::clone(&enforcer.admission.approvals));
        enforcer.saving_approvals.get_or_init(|| approvals.saving.clone());
        tasks.spawn_on(runtime, approvals.keep_current(control.status.clone(), tasks.cancel.clone()));
        let (this, cancel) = (Arc::clone(&enforcer), tasks.cancel.clone());
        tasks.spawn_on(runtime, async move {
            cancel.run_until_cancelled(futures::future::join3(this.follow_log(), this.keep_copy(), peers::follow(&this))).await;
        });
        enforcer
    }

    pub(crate) fn enforced(&self) -> Arc<Enforced> {
        Arc::clone(&self.enforced.borrow())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Enforced>> {
        self.enforced.subscribe()
    }

    fn enforce(&self, new: Enforced) {
        new.rules.admission.keep_deny_lists(&self.data_dir);
        self.admission.set(&new.rules.admission);
        self.publish(new);
        self.admission.approvals.announce();
    }

    fn publish(&self, new: Enforced) {
        *self.draft.lock() = None;
        self.enforced.send_replace(Arc::new(new));
    }

    /// What this node would enforce under `revision`. Blocks. The caller holds `changing`.
    fn prepare(&self, revision: Revision) -> Result<Enforced, String> {
        let draft = self.draft.lock().take_if(|(_, draft)| draft.revision.content == revision.content);
        match draft {
            Some((_, draft)) => Ok(Enforced { revision, ..draft }),
            None => Enforced::new(revision, self.enforced().local.clone()),
        }
    }

    /// Applies a change of the node's own file. Blocks.
    pub(crate) fn set_local(&self, local: Local) {
        let _changing = self.changing.lock();
        let old = self.enforced();
        let is_edited =
            local.section.identifies_clients() && (old.is_edited || !local.section.has_sources_of(&old.local.section));
        let new = old.lost.clone().map_or_else(|| Enforced::new(old.revision.clone(), local.clone()), Err);
        let mut new = Enforced { is_edited, ..new.unwrap_or_else(|why| Enforced::lost(why, local)) };
        if new.local.section.overridable_lists().eq(old.local.section.overridable_lists()) {
            new.list_stamps.clone_from(&old.list_stamps);
        }
        if (&new.local.section, &new.lost) == (&old.local.section, &old.lost) {
            // Only limits have changed, so no client needs a recheck.
            (new.local.rules.admission, new.rules.admission) = (old.local.rules.admission.clone(), old.rules.admission.clone());
            self.publish(new);
        } else {
            self.enforce(new);
        }
    }

    /// Enforces the committed revision, if it is due. Blocks.
    fn take_successor(&self) {
        let _changing = self.changing.lock();
        let old = self.enforced();
        let Some(id) = self.store.successor(&old.revision) else { return };
        let new = self.store.committed(0).and_then(|revision| self.prepare(revision));
        self.faults.lock().rejected = new.as_ref().err().map(|why| (id, why.clone()));
        match new {
            Ok(new) => {
                tracing::info!(revision = new.revision.number, "applied the fleet's policy");
                self.enforce(new);
            }
            Err(why) if !old.sets_admission && old.lost.is_none() => self.enforce(Enforced::lost(why, old.local.clone())),
            Err(_) => {}
        }
    }

    /// Reads the node's own admission files again if some were unusable, and applies them if any has been repaired. Blocks.
    fn retry_files(&self) {
        let _changing = self.changing.lock();
        let old = self.enforced();
        let (mut check, mut new) = (Check { tolerated: Some(Vec::new()), ..Check::new(Files::Here) }, Enforced::clone(&old));
        let admission = check.section("admission", &old.local.section);
        let is_repaired = |problem| admission.unusable_files().all(|left| left != problem);
        if check.problems.is_empty() && old.rules.admission.unusable_files().any(is_repaired) {
            (new.local.rules.admission, new.rules.admission) = (admission.clone(), admission);
            self.enforce(new);
        }
    }

    async fn blocking(self: &Arc<Self>, work: fn(&Self)) {
        let this = Arc::clone(self);
        // This fails only when the runtime shuts down.
        drop(spawn_blocking(move || work(&this)).await);
    }

    async fn follow_log(self: &Arc<Self>) {
        for is_retry in (1..=RETRY_TICKS).map(|tick| tick == RETRY_TICKS).cycle() {
            let (number, rejected) = (self.store.number(), self.faults.lock().rejected.as_ref().map(|(id, _)| *id));
            if self.store.successor(&self.enforced().revision).is_some_and(|id| is_retry || rejected != Some(id)) {
                self.blocking(Self::take_successor).await;
            }
            if is_retry && self.enforced().rules.admission.unusable_files().count() > 0 {
                self.blocking(Self::retry_files).await;
            }
            self.draft.lock().take_if(|(at, _)| at.elapsed() > DRAFT_LIFETIME);
            tokio::select! {
                () = self.store.changed_from(number) => {}
                () = self.status.tick(TICK) => {}
            }
        }
    }

    /// Keeps the copy of the policy that is stored outside the Raft log current. This runs separately from enforcement, so that a
    /// stalled disk delays no revision.
    async fn keep_copy(self: &Arc<Self>) {
        let mut changes = self.subscribe();
        loop {
            if !self.store.is_stored(&self.enforced().revision) {
                self.blocking(|this| {
                    let stored = this.store.store(&this.enforced().revision);
                    this.faults.lock().unstored = stored.err().map(|error| error.to_string());
                })
                .await;
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = self.status.tick(TICK * RETRY_TICKS) => {}
            }
        }
    }

    /// What this node would enforce under `content`, or why that is invalid.
    pub(crate) async fn interpret(self: &Arc<Self>, content: Content) -> Result<Enforced, String> {
        let this = Arc::clone(self);
        let interpret = move || {
            let _changing = this.changing.lock();
            let draft = this.prepare(Revision { content: Some(content), ..Revision::default() })?;
            *this.draft.lock() = Some((Instant::now(), draft.clone()));
            Ok(draft)
        };
        spawn_blocking(interpret).await.map_err(|error| error.to_string())?
    }

    /// What `content` would do to this node and its clients.
    pub(crate) async fn preview(self: &Arc<Self>, content: Content) -> Effect {
        let node = self.enforced().local.name.clone();
        match self.interpret(content).await {
            Ok(new) => {
                let mut effect = self.admission.preview(&new.rules.admission, &self.clients.connections()).await;
                effect.faults.extend(new.closed_because().map(|why| format!("it would admit no client: {why}")));
                effect.faults.extend(self.exceeded_limits(&new.rules.limits));
                Effect { node, ..effect }
            }
            Err(invalid) => Effect { node, invalid, ..Effect::default() },
        }
    }

    /// The limits that this node is within now, and would exceed at once.
    fn exceeded_limits(&self, new: &Limits) -> Vec<String> {
        let (old, clients) = (&self.enforced().rules.limits, self.clients.key_count() as u64);
        let sent = self.usage.get().map_or(0, |usage| usage.budget.status(wall_clock()).used_bytes);
        let limits = [
            ("egress_bytes_per_month", sent, old.egress_bytes_per_month, new.egress_bytes_per_month),
            ("connections", clients, old.connections as u64, new.connections as u64),
        ];
        let exceeded = limits.into_iter().filter(|(_, used, old, new)| (1..=*used).contains(new) && !(1..=*used).contains(old));
        exceeded.map(|(name, .., new)| format!("limits.{name} = {new} is used up already")).collect()
    }

    /// Waits until this revision or a later one is enforced.
    pub(crate) async fn reach(&self, number: u64) {
        let fleet_id = self.status.fleet_id();
        drop(self.subscribe().wait_for(|now| now.revision.number >= number && now.revision.fleet_id == fleet_id).await);
    }

    /// The rules that this node has, as a policy. Blocks.
    pub(crate) fn export(&self) -> anyhow::Result<Content> {
        let enforced = self.enforced();
        match &enforced.revision.content {
            Some(content) if !content.toml.is_empty() => Ok(content.clone()),
            _ => match self.admission.faulty_deny_list() {
                Some(fault) => anyhow::bail!("correct the deny list first: {fault}"),
                None => enforced.local.section.to_policy(),
            },
        }
    }

    /// Whether a new node gets its admission rules from the fleet's policy. `Ok(false)` means that it needs none, because the
    /// fleet admits every client.
    ///
    /// # Errors
    /// The rules are in this node's file, so the new node would admit every client.
    pub(crate) fn supplies_new_nodes(&self) -> Result<bool, &'static str> {
        let enforced = self.enforced();
        if enforced.sets_admission || enforced.rules.admission.is_open() {
            return Ok(enforced.sets_admission);
        }
        Err(
            "the fleet's admission rules are not in a policy, so a new node would lack them: run `causeway policy adopt` on the fleet first",
        )
    }

    /// The worst state of any admission source.
    pub(crate) fn state(&self) -> peer::Admission {
        if self.enforced().closed_because().is_some() { peer::Admission::Unverified } else { self.admission.state() }
    }

    /// One finding for all sections of the policy that match no node.
    fn unmatched_sections(&self) -> Option<Finding> {
        let nodes = self.others.all();
        // A node that is not admitted yet may not know all others.
        if !nodes.get(nodes.own())?.admitted {
            return None;
        }
        let unused = self.enforced().sections.unused(&nodes.iter().map(|node| &node.record).collect::<Vec<_>>());
        let (first, others) = unused.split_first()?;
        let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
        Some(Code::PolicyUnmatched.of_fleet(format!("the policy has a section that matches nothing ({}){more}", one_line(first))))
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let enforced = self.enforced();
        let (number, is_edited) = (enforced.revision.number, enforced.has_ignored_edit());
        let (is_orphaned, faults) = (enforced.sets_admission && self.store.is_empty(), self.faults.lock());
        let failure = enforced
            .closed_because()
            .map(|why| format!("it admits no client until it has the fleet's policy: {why}"))
            .or_else(|| {
                Some(format!(
                    "it keeps revision {number} of the policy, because it cannot use the latest: {}",
                    faults.rejected.as_ref()?.1
                ))
            });
        let warnings = [
            faults.unstored.as_ref().map(|error| format!("it cannot store the policy, so a restart may revert it: {error}")),
            is_orphaned.then(|| "it keeps a policy that the fleet has lost: run `causeway policy adopt` on it".to_owned()),
        ];
        let ignored =
            "its own [admission] or key list was edited, but the fleet's policy overrides them: use `causeway policy apply`";
        let differences = faults.difference.clone().into_iter().chain(is_edited.then(|| ignored.to_owned()));

        let mut findings = self.admission.findings();
        findings.extend(self.saving_approvals.get().and_then(Job::finding));
        findings.extend(failure.map(|why| Code::PolicyMissing.of_fleet(why)));
        findings.extend(
            warnings
                .into_iter()
                .flatten()
                .map(|why| Finding { severity: Severity::Warning, ..Code::PolicyMissing.of_fleet(why) }),
        );
        findings.extend(differences.map(|why| Code::AdmissionDiffers.of_fleet(why)));
        findings.extend(self.unmatched_sections());
        findings
    }
}
