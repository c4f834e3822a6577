//! Has the fleet check a draft of the policy before it is applied.

use std::collections::HashSet;

use anyhow::anyhow;
use causeway_proto::key_list::is_vacant;
use causeway_rpc::policy::EMBEDDED;
use causeway_rpc::wire::policy::{Content, Draft, File, Revision};
use causeway_rpc::wire::tunnels::TunnelStatus;

use super::Document;
use super::preview::Preview;
use super::readmission::Readmit;
use crate::base::failure::Failure;
use crate::client::api::Operator;

/// Has every node check `document`, or else the previous revision.
pub(crate) async fn plan(
    operator: &Operator,
    current: Revision,
    document: Option<Document>,
) -> Result<(Draft, Preview), Failure> {
    plan_with(operator, current, document, &Readmit::Named(HashSet::new())).await
}

/// As [`plan`]. The draft undoes no removal until it gets the preview's `readmission`.
pub(crate) async fn plan_with(
    operator: &Operator,
    current: Revision,
    document: Option<Document>,
    readmit: &Readmit,
) -> Result<(Draft, Preview), Failure> {
    let (base, old) = (current.number, current.content.unwrap_or_default());
    let outdated = document.as_ref().and_then(|document| document.revision).filter(|revision| *revision != base);
    let (content, remarks) = document.clone().map(|document| document.into_draft(&old)).unzip();
    let mut draft = Draft { base, content, keep_removals: matches!(readmit, Readmit::Nothing), ..Draft::default() };
    let explain = |failure| match (failure, &document, &draft.content) {
        (Failure::Usage(why), Some(document), Some(content)) => Failure::Usage(document.with_own_names(content, why)),
        (failure, ..) => failure,
    };
    draft.content.iter().try_for_each(|new| check_not_emptied(&old, new)).map_err(explain)?;
    let mut plan =
        operator.policy_client()?.plan_policy(draft.clone()).await.map_err(|status| explain(status.into()))?.into_inner();
    if let Some(revision) = outdated.filter(|_| !plan.unchanged) {
        let remedy = "make your change to a new `causeway policy get`, or delete the line `revision` to overwrite the policy";
        return Err(anyhow!("the policy is at revision {base}, but this file is based on revision {revision}: {remedy}").into());
    }
    if let Some(effect) = plan.effects.iter().find(|effect| !effect.invalid.is_empty()) {
        return Err(Failure::Usage(format!("node `{}` cannot use it: {}", effect.node, effect.invalid)));
    }
    let new: Content = match &draft.content {
        Some(content) => content.clone(),
        None => operator.policy(true).await?.content.unwrap_or_default(),
    };
    plan.warnings.extend(document.iter().flat_map(|document| document.remarks_on_lists(&new)));
    let tunnels = operator.tunnels(false).await.unwrap_or_else(|status| {
        plan.warnings.push(format!("the invitations that would end are not listed: {}", status.message()));
        TunnelStatus::default()
    });
    // A node of release 0.6.0 drops these fields, and then finds the signature wrong. So set them only where they have an effect.
    draft.keep_removals &= !plan.kept_out.is_empty();
    Ok((draft, Preview::new(plan, (&old, &new), &tunnels, remarks.unwrap_or_default())))
}

/// Gives a new fleet its first policy, provided that its sources answer.
pub(crate) async fn apply_first(operator: &mut Operator, document: Document) -> Result<(), Failure> {
    let (draft, preview) = plan(operator, Revision::default(), Some(document)).await?;
    if !preview.faults.is_empty() {
        return Err(anyhow!("no client could be admitted: {}", preview.faults.join("; ")).into());
    }
    Ok(operator.apply_policy(draft).await.map(drop)?)
}

/// Fails if a file has become empty, which is probably the result of a failed script.
fn check_not_emptied(old: &Content, new: &Content) -> Result<(), Failure> {
    let is_blank = |file: &File| file.copy_of.is_empty() && is_vacant(&String::from_utf8_lossy(&file.data));
    match new.files.iter().find(|file| is_blank(file) && old.file(&file.name).is_some_and(|old| !is_blank(old))) {
        Some(File { name, .. }) => Err(Failure::Usage(format!(
            "{EMBEDDED}{name} has become empty: restore it, or write a comment such as `# nobody` to confirm an empty list"
        ))),
        None => Ok(()),
    }
}
