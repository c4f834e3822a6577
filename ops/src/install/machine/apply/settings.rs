//! Compares and applies the declared fleet-wide settings: the policy and the DERP map settings.

use anyhow::anyhow;
use causeway_rpc::v1;
use causeway_rpc::wire::policy::{Draft, Revision};

use super::desired::{Desired, Headscale};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::client::api::Operator;
use crate::install::policy as installed;
use crate::operate::policy::access::Access;
use crate::operate::policy::edit::{verify_url, without_query};
use crate::operate::policy::plan::{plan, plan_with};
use crate::operate::policy::preview::Preview;
use crate::operate::policy::readmission::Readmit;
use crate::operate::policy::{self, Document};
use crate::publish::settings::MapSettings;

/// Checks what can be checked without the fleet.
pub(super) fn check(desired: &Desired) -> Result<(), Failure> {
    if let Some(file) = &desired.policy {
        installed::read(file)?;
    }
    desired.headscale.iter().try_for_each(|headscale| url_of(headscale).map(drop))
}

fn url_of(headscale: &Headscale) -> Result<String, Failure> {
    match verify_url(&headscale.url, headscale.allow_http, "`allow_http = true`") {
        Ok(url) => Ok(url.into()),
        Err(problem) => Err(Failure::Usage(format!("headscale.url: {problem}"))),
    }
}

/// Makes the fleet ask Headscale about its clients, as `init --headscale` does. The rest of the policy stays.
pub(super) async fn admit_only(operator: &mut Operator, headscale: &Headscale) -> Result<(), Failure> {
    let Some((draft, preview)) = plan_admission(operator, headscale).await? else { return Ok(()) };
    let url = without_query(&headscale.url);
    if !preview.faults.is_empty() {
        let faults = one_line(&preview.faults.join("; "));
        return Err(anyhow!("the policy was not changed: {faults}. The relays must reach {url}: check `headscale.url`").into());
    }
    operator.apply_policy(draft).await?;
    note(&format!("the fleet now admits only the clients of {url}"));
    Ok(())
}

/// Adds an admission source to `document` that verifies clients with `headscale`.
fn asking(mut document: Document, headscale: &Headscale) -> Result<Document, Failure> {
    document.ensure_admission();
    match document.set_verify_url(&url_of(headscale)?, headscale.allow_http) {
        Some(_) => Ok(document),
        None => Err(Failure::Usage(
            "headscale.url: the fleet's policy admits clients in another way: declare the whole policy in the variable `policy`"
                .to_owned(),
        )),
    }
}

/// Plans the policy change that makes the fleet verify clients with `headscale`. Returns `None` if it already does.
async fn plan_admission(operator: &Operator, headscale: &Headscale) -> Result<Option<(Draft, Preview)>, Failure> {
    let current = operator.policy(false).await?;
    let unedited = Document::of_revision(&current)?;
    let document = asking(unedited.clone(), headscale)?;
    if document.bundle() == unedited.bundle() {
        return Ok(None);
    }
    let (draft, preview) = plan_with(operator, current, Some(document), &Readmit::Declared).await?;
    Ok(preview.changed.then_some((draft, preview)))
}

/// The clients that the fleet admits once an apply has replaced the policy `current`. `None` if the Terraform variables set
/// neither `policy` nor `headscale`.
pub(super) fn access_after(desired: &Desired, current: &Revision) -> Result<Option<Access>, Failure> {
    let old = current.content.clone().unwrap_or_default();
    let document = match (&desired.policy, &desired.headscale) {
        (Some(file), _) => policy::read(file)?,
        (None, Some(headscale)) => asking(Document::of_revision(current)?, headscale)?,
        (None, None) => return Ok(None),
    };
    let (mut content, _) = document.into_draft(&old);
    for file in &mut content.files {
        if let Some(original) = old.file(&file.copy_of) {
            file.data.clone_from(&original.data);
        }
    }
    Ok(Access::of(&content))
}

/// As [`access_after`], but ignores manual edits to the policy, which an apply keeps if only `headscale` is declared.
pub(super) fn declared_access(desired: &Desired, current: &Revision) -> Result<Option<Access>, Failure> {
    if desired.policy.is_some() { access_after(desired, current) } else { access_after(desired, &Revision::default()) }
}

pub(super) async fn policy_differs(operator: &Operator, desired: &Desired) -> Result<bool, Failure> {
    if let Some(file) = &desired.policy {
        let (_, preview) = plan(operator, operator.policy(false).await?, Some(policy::read(file)?)).await?;
        return Ok(preview.changed);
    }
    match &desired.headscale {
        Some(headscale) => Ok(plan_admission(operator, headscale).await?.is_some()),
        None => Ok(false),
    }
}

pub(super) async fn map_differs(operator: &mut Operator, wanted: &MapSettings) -> Result<bool, Failure> {
    let current = operator.get_derp_map_settings(v1::GetDerpMapSettingsRequest {}).await?.into_inner();
    Ok(MapSettings::from_message(current) != MapSettings::from_message(wanted.to_message()))
}
