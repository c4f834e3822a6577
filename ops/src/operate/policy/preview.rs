//! Describes what a draft of the policy changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key_list::Purpose;
use causeway_rpc::invitations::{ENDED_WITH_NETWORK, invitation_holder, name_some};
use causeway_rpc::wire::policy::{Content, Effect, Missing, Plan};
use causeway_rpc::wire::tunnels::TunnelStatus;
use serde::Serialize;
use similar::TextDiff;

use crate::base::output::one_line;
use crate::operate::policy::keys_in;

const EXAMPLES_MAX: usize = 5;
/// Time limit for computing the diff. A longer search would only make the diff shorter.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize)]
pub(crate) struct Preview {
    pub(crate) changed: bool,
    /// The diff of the policy's text, in the unified format.
    diff: String,
    /// Changed files and renamed networks.
    changes: Vec<String>,
    /// Connected DERP clients, each counted once, and what would become of them.
    clients: u64,
    refused: u64,
    moved: u64,
    undecided: u64,
    refused_examples: Vec<String>,
    /// The invitations that would end because their networks would be removed.
    pub(crate) ended_invitations: Vec<String>,
    /// A node would begin to admit any key.
    opens: bool,
    /// New sources that do not work, and limits that are used up.
    pub(crate) faults: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The removals that the change would undo, as `--readmit` names them.
    pub(crate) readmitted: Vec<String>,
    /// The fleet's token for exactly those removals.
    #[serde(skip)]
    pub(crate) readmission: Bytes,
    /// The removed keys and apps that the fleet adds to the deny lists.
    #[serde(skip)]
    pub(crate) kept_out: Vec<String>,
    /// The nodes that did not answer or, if nothing changes, have not confirmed the current revision.
    #[serde(skip)]
    pub(crate) missing: Vec<Missing>,
}

impl Preview {
    pub(crate) fn new(plan: Plan, (old, new): (&Content, &Content), tunnels: &TunnelStatus, remarks: Vec<String>) -> Self {
        let Plan {
            unchanged,
            changed_files,
            mut effects,
            missing,
            mut warnings,
            raises_level,
            total,
            network_ids,
            readmitted,
            readmission,
            kept_out,
        } = plan;
        effects.sort_by(|a, b| a.node.cmp(&b.node));
        let sum = |count: fn(&Effect) -> u64| total.as_ref().map_or_else(|| effects.iter().map(count).sum(), count);
        let examples: BTreeSet<&String> = effects.iter().flat_map(|effect| &effect.examples).collect();
        let mut faults: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for effect in &effects {
            effect.faults.iter().for_each(|fault| faults.entry(fault).or_default().push(&effect.node));
        }
        warnings.extend(
            missing
                .iter()
                .filter(|_| !unchanged)
                .map(|missing| format!("the clients of {} are not counted: {}", missing.node, missing.why)),
        );
        warnings.extend(
            raises_level
                .then(|| "a policy raises the feature level to 7: releases before 0.3.0 can then no longer run".to_owned()),
        );
        warnings.extend(earlier_invitations(tunnels, &network_ids));
        Self {
            changed: !unchanged,
            diff: TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&old.toml, &new.toml).unified_diff().to_string(),
            changes: changed_files.iter().map(|name| describe_file(name, old, new)).chain(remarks).collect(),
            clients: sum(|effect| effect.clients),
            refused: sum(|effect| effect.refused),
            moved: sum(|effect| effect.moved),
            undecided: sum(|effect| effect.undecided),
            refused_examples: examples.into_iter().take(EXAMPLES_MAX).cloned().collect(),
            ended_invitations: tunnels.ending(&network_ids),
            opens: effects.iter().any(|effect| effect.opens),
            faults: faults.into_iter().map(|(fault, nodes)| format!("on {}: {fault}", nodes.join(", "))).collect(),
            warnings,
            readmitted,
            readmission,
            kept_out,
            missing,
        }
    }

    /// What the operator must agree to, besides any readmission.
    pub(crate) fn risks(&self) -> Vec<String> {
        let Self { clients, refused, moved, undecided, .. } = *self;
        let risks = [
            (
                refused > 0,
                format!(
                    "{refused} of {clients} connected clients would be refused, such as {}",
                    self.refused_examples.join(", ")
                ),
            ),
            (moved > 0, format!("{moved} of {clients} connected clients would move to another network")),
            (undecided > 0, format!("no source answered for {undecided} of {clients} connected clients")),
            (
                !self.ended_invitations.is_empty(),
                format!("these invitations would end, with their tunnels and transfers: {}", self.ended_invitations.join(", ")),
            ),
            (self.opens, "the relay would be open to everybody (with named networks, set `default_network = false`)".to_owned()),
        ];
        risks.into_iter().filter_map(|(applies, risk)| applies.then_some(risk)).chain(self.faults.iter().cloned()).collect()
    }

    pub(crate) fn text(&self) -> String {
        let is_harmless = self.refused + self.moved + self.undecided == 0;
        let harmless = is_harmless.then(|| format!("0 of {} connected clients would be refused or moved", self.clients));
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        let lines: Vec<String> = self
            .changes
            .iter()
            .cloned()
            .chain(harmless)
            .chain(self.risks())
            .chain((!self.readmitted.is_empty()).then(|| format!("it would readmit {}", name_some(&self.readmitted))))
            .chain(warnings)
            .map(|line| one_line(&line))
            .collect();
        format!("{}{}\n", self.diff, lines.join("\n"))
    }
}

/// Warns of the invitations whose network was removed earlier. One of `network_ids` may restore it, or only reuse its name.
fn earlier_invitations(tunnels: &TunnelStatus, network_ids: &[String]) -> Vec<String> {
    let returns =
        |name: &String| tunnels.network_of(name).is_none() && network_ids.iter().any(|id| id == invitation_holder(name).0);
    let mut ended = tunnels.invitations.clone();
    ended.retain(|name| returns(name) && tunnels.expiry_of(name) == Some(ENDED_WITH_NETWORK));
    let (adopted, orphaned): (Vec<_>, Vec<_>) = tunnels.orphaned().into_iter().partition(returns);
    let mut warnings = Vec::new();
    if !ended.is_empty() {
        warnings.push(format!(
            "these invitations ended with their network, and stay ended: {}. To restore one, run `causeway tunnel extend NAME \
             --expires never`",
            name_some(&ended)
        ));
    }
    if !adopted.is_empty() {
        warnings.push(format!(
            "these invitations of a removed network would count for the new one: {}. To end one, run `causeway tunnel revoke NAME`",
            name_some(&adopted)
        ));
    }
    if !orphaned.is_empty() {
        warnings.extend(tunnels.orphan_warning());
    }
    warnings
}

fn describe_file(name: &str, old: &Content, new: &Content) -> String {
    let file = new.file(name).map(|file| old.file(&file.copy_of).unwrap_or(file));
    let [before, after] = [old.file(name), file].map(|file| {
        let list = file.zip(Purpose::of_embedded(name));
        list.map(|(file, purpose)| keys_in(&String::from_utf8_lossy(&file.data), purpose)).unwrap_or_default()
    });
    if before.is_empty() && after.is_empty() {
        return format!("{name}: {}", if old.file(name).is_some() { "changed" } else { "new" });
    }
    let kept = after.intersection(&before).count();
    format!("{name}: {} added and {} removed, keys in all: {}", after.len() - kept, before.len() - kept, after.len())
}
