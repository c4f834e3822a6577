//! Compares and applies the declared policy. The fleet itself says which removals a change would undo.

use anyhow::anyhow;
use causeway_rpc::invitations::name_some;
use causeway_rpc::wire::policy::Draft;
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::desired::{Desired, Headscale};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::client::api::Operator;
use crate::client::connection::{Asked, Settings};
use crate::install::policy as installed;
use crate::operate::members;
use crate::operate::policy::edit::{verify_url, without_query};
use crate::operate::policy::plan::plan;
use crate::operate::policy::preview::Preview;
use crate::operate::policy::{self, Document};

/// The end of an error message, which says how to override the check.
pub(super) const OVERRIDE: &str = "set the variable `overwrite_revocations` to true for one apply";

/// What the declared policy would change.
pub(super) struct Change {
    draft: Draft,
    preview: Preview,
}

impl Change {
    pub(super) const fn replaces_policy(&self) -> bool {
        self.draft.base > 0
    }

    /// The removals that it would undo, in a few words. `None` if there are none.
    pub(super) fn readmitted(&self) -> Option<String> {
        (!self.preview.readmitted.is_empty()).then(|| name_some(&self.preview.readmitted))
    }

    /// Why an apply must not make it.
    pub(super) fn refusal(&self, desired: &Desired) -> Option<String> {
        if let Some(names) = self.readmitted().filter(|_| !desired.overwrite_revocations) {
            return Some(format!("the declared policy would readmit {names}. Keep the removal in it, or {OVERRIDE}"));
        }
        let headscale = desired.headscale.as_ref().filter(|_| desired.policy.is_none() && !self.preview.faults.is_empty())?;
        let (faults, url) = (one_line(&self.preview.faults.join("; ")), without_query(&headscale.url));
        Some(format!("the policy cannot work: {faults}. The relays must reach {url}: check `headscale.url`"))
    }

    /// What its reviewer should know, such as the connected clients that it refuses.
    pub(super) fn risks(&self) -> impl Iterator<Item = String> {
        self.preview.risks().into_iter().chain(self.preview.warnings.clone()).map(|risk| format!("policy: {}", one_line(&risk)))
    }
}

/// Checks the declared policy as far as that is possible without the fleet, and returns the line of the step that applies it.
pub(super) fn line(desired: &Desired) -> Result<Option<String>, Failure> {
    let url = desired.headscale.as_ref().map(url_of).transpose()?;
    let Some(file) = &desired.policy else { return Ok(url.map(|url| format!("admit only the clients of {url}"))) };
    Ok(Some(format!("apply the policy with the digest {:.8}", HEXLOWER.encode(&Sha256::digest(installed::read(file)?)))))
}

fn url_of(headscale: &Headscale) -> Result<String, Failure> {
    match verify_url(&headscale.url, headscale.allow_http, "`allow_http = true`") {
        Ok(url) => Ok(url.into()),
        Err(problem) => Err(Failure::Usage(format!("headscale.url: {problem}"))),
    }
}

pub(super) async fn voter(nodes: &[Asked], settings: &Settings) -> Result<Operator, Failure> {
    members::through_voter(nodes, settings).await?.open_for_replication().await
}

/// Has the fleet check the declared policy. `None` if it has that policy. With only `headscale`, the rest of its policy stays.
pub(super) async fn compare(desired: &Desired, voter: &Operator) -> Result<Option<Change>, Failure> {
    if !desired.has_policy() {
        return Ok(None);
    }
    let current = voter.policy(false).await?;
    let mut document = match &desired.policy {
        Some(file) => policy::read(file)?,
        None => Document::of_revision(&current)?,
    };
    if let Some(headscale) = desired.headscale.as_ref().filter(|_| desired.policy.is_none()) {
        let unedited = document.bundle();
        document.ensure_admission();
        if document.set_verify_url(&url_of(headscale)?, headscale.allow_http).is_none() {
            let why = "the fleet's policy admits clients in another way: declare the whole policy in the variable `policy`";
            return Err(Failure::Usage(format!("headscale.url: {why}")));
        }
        if document.bundle() == unedited {
            return Ok(None);
        }
    }
    let (draft, preview) = plan(voter, current, Some(document)).await?;
    Ok(preview.changed.then_some(Change { draft, preview }))
}

/// Applies the declared policy through a voter among `nodes`, and retries while the fleet has no leader.
pub(super) async fn apply(desired: &Desired, nodes: &[Asked], settings: &Settings) -> Result<(), Failure> {
    installed::retry(desired.wait, async || {
        let mut voter = voter(nodes, settings).await?;
        let Some(change) = compare(desired, &voter).await? else { return Ok(()) };
        if let Some(text) = change.refusal(desired) {
            return Err(Failure::Other { code: 1, text });
        }
        let applied = voter.apply_policy(Draft { readmission: change.preview.readmission, ..change.draft }).await?;
        for missing in &applied.missing {
            note(&format!("warning: {} keeps its rules until it catches up: {}", missing.node, missing.why));
        }
        if applied.in_force.is_empty() {
            return Err(anyhow!("revision {} is committed, but no node has confirmed it", applied.revision).into());
        }
        Ok(())
    })
    .await
}
