//! The part of a change that is in the fleet's policy: Headscale's URL, and the limits of a region whose code changes.

use anyhow::anyhow;
use causeway_rpc::invitations::name_some;
use causeway_rpc::wire::policy::{Draft, Revision};

use super::Request;
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::client::api::Operator;
use crate::install::config::{Config, key};
use crate::install::setup::init::{Admission, verify_url};
use crate::install::setup::installation::Installation;
use crate::install::setup::verify::await_fleet;
use crate::operate::policy::Document;
use crate::operate::policy::edit::without_query;
use crate::operate::policy::plan::plan;

const BY_HAND: &str =
    "on a voter, run `causeway policy get >policy.toml`, edit that file, and run `causeway policy apply policy.toml`";

#[derive(Default)]
pub(super) struct PolicyChange {
    /// The preview of the change. Empty if the policy does not change.
    pub(super) text: String,
    /// The old and the new `verify_url`.
    pub(super) moved_url: Option<(String, String)>,
    draft: Option<Draft>,
    /// The revision number that the draft got when it was applied.
    applied: Option<u64>,
}

impl PolicyChange {
    /// Plans the policy change, and fails if it could lock clients out. `--yes` does not override that, because a script must
    /// pass `--yes` for every change.
    pub(super) async fn plan(
        operator: &mut Operator,
        request: &Request<'_>,
        old: &Config,
        new: &Config,
    ) -> Result<Self, Failure> {
        let mut change = Self::default();
        let old_code = old.get(key::REGION_CODE).unwrap_or_default();
        let code = new.get(key::REGION_CODE).unwrap_or_default();
        if code != old_code {
            check_code_is_free(operator, new, &code).await?;
        } else if request.admission.is_none() {
            return Ok(change);
        }
        let current = operator.policy(false).await?;
        let mut document = Document::of_revision(&current)?;
        let unedited = document.bundle();
        match request.admission {
            // The first `init` was killed before it applied a policy.
            Some(admission) if current.number == 0 && old.get(key::ADMISSION_REQUIRE_POLICY) == Some(true) => {
                document = admission.policy()?;
            }
            Some(admission) => change.edit_admission(&mut document, admission, request.repeats_admission)?,
            None => {}
        }
        if code != old_code && document.has_region(&code) {
            note(&format!("the policy has [regions.{code}] already, and this node gets those limits"));
        } else if code != old_code {
            // Copy the limits rather than move them: the old code needs its limits for as long as a node uses it.
            document.copy_region(&old_code, &code);
        }
        if document.bundle() == unedited {
            return Ok(change);
        }
        let is_first = current.number == 0;
        let (draft, mut preview) = plan(operator, current, Some(document)).await?;
        let mut risks = if is_first { preview.faults.clone() } else { preview.risks() };
        risks.extend((!preview.readmitted.is_empty()).then(|| format!("it would readmit {}", name_some(&preview.readmitted))));
        if !risks.is_empty() {
            let risks = one_line(&risks.join("; "));
            return Err(anyhow!("the policy was not changed: {risks}. Check --headscale. To change it anyway, {BY_HAND}").into());
        }
        if code != old_code {
            // The warnings would say that no region has the new code.
            preview.warnings.clear();
        }
        if preview.changed {
            change.text = format!("The fleet's policy:\n{}", preview.text());
            change.draft = Some(draft);
        }
        Ok(change)
    }

    fn edit_admission(&mut self, document: &mut Document, admission: &Admission, is_repeated: bool) -> Result<(), Failure> {
        let (flag, agrees) = match admission {
            Admission::Everybody => ("--open", document.is_open()),
            Admission::Tailscale => ("--tailscale", document.has_source("tailscale_api")),
            Admission::Headscale { url, allows_http } => {
                let url = verify_url(url, *allows_http || document.allows_plain_http())?;
                let is_known = document.asks(url.as_str());
                let is_wanted = if is_known { url.query().is_some() } else { !is_repeated };
                if is_wanted && let Some(old) = document.set_verify_url(url.as_str(), *allows_http) {
                    if !is_known && !old.is_empty() {
                        self.moved_url = Some((old, without_query(url.as_str()).to_owned()));
                    }
                    return Ok(());
                }
                ("--headscale", is_known)
            }
        };
        if !agrees && !is_repeated {
            return Err(Failure::Usage(format!(
                "{flag}: the fleet's policy admits clients in another way. Omit the option, or change the policy: {BY_HAND}"
            )));
        }
        if !agrees {
            note(&format!(
                "the policy has been edited since {flag} was first given, and stays as `causeway policy get` shows it"
            ));
        }
        Ok(())
    }

    pub(super) async fn apply(&mut self, operator: &mut Operator) -> Result<(), Failure> {
        let Some(draft) = self.draft.take() else { return Ok(()) };
        let applied = operator.apply_policy(draft).await.map_err(|status| {
            anyhow!("the policy was not changed: {}. Make the edit above first: {BY_HAND}", Failure::from(status))
        })?;
        for missing in &applied.missing {
            note(&one_line(&format!("warning: {} keeps its rules until it catches up ({})", missing.node, missing.why)));
        }
        self.applied = Some(applied.revision);
        Ok(())
    }

    pub(super) async fn undo(&self, installation: &mut Installation) -> Result<(), Failure> {
        // The first revision has no predecessor.
        let Some(base @ 2..) = self.applied else { return Ok(()) };
        let undo = async {
            let mut operator = installation.start().await?;
            await_fleet(&mut operator, |_| true).await?;
            // This undoes only what the change itself has restricted.
            let draft = Draft { base, ..Draft::default() };
            let readmission = operator.policy_client()?.plan_policy(draft.clone()).await?.into_inner().readmission;
            Ok::<_, Failure>(operator.apply_policy(Draft { readmission, ..draft }).await?)
        };
        undo.await.map_err(|failure| anyhow!("{failure}; `causeway policy undo` reverts revision {base} of the policy"))?;
        Ok(())
    }
}

/// Updates a restored policy with Headscale's current URL. Fails if the policy admits clients in another way.
pub(crate) async fn update_admission(operator: &mut Operator, current: Revision, admission: &Admission) -> Result<(), Failure> {
    let mut document = Document::of_revision(&current)?;
    if PolicyChange::default().edit_admission(&mut document, admission, false).is_err() {
        return Err(Failure::Usage(
            "the backup's policy admits clients in another way: omit --headscale, --tailscale and --open".to_owned(),
        ));
    }
    let (draft, preview) = plan(operator, current, Some(document)).await?;
    if preview.changed {
        operator.apply_policy(draft).await?;
    }
    Ok(())
}

/// Removes the limits of a code that no node has any more, so that a later region does not inherit them.
pub(super) async fn forget_region(operator: &mut Operator, code: &str) -> Result<(), Failure> {
    let current = operator.policy(false).await?;
    let mut document = Document::of_revision(&current)?;
    if document.has_region(code) {
        document.remove_region(code);
        let (draft, _) = plan(operator, current, Some(document)).await?;
        operator.apply_policy(draft).await?;
    }
    Ok(())
}

async fn check_code_is_free(operator: &mut Operator, config: &Config, code: &str) -> Result<(), Failure> {
    let mut regions = operator.cluster_status().await?.nodes.into_iter().filter_map(|summary| summary.node?.region);
    match regions.find(|region| region.code.eq_ignore_ascii_case(code) && Some(region.id) != config.get(key::REGION_ID)) {
        Some(other) => Err(Failure::Usage(format!(
            "--region {code}: region {} has that code: choose another. To move this server there, remove it with `causeway node \
             leave`, and join again",
            other.id
        ))),
        None => Ok(()),
    }
}
