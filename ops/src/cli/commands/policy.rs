//! `causeway policy`.

mod preview;

use std::path::Path;

use anyhow::{Context, anyhow};
use causeway_proto::key_list::is_vacant;
use causeway_rpc::policy::EMBEDDED;
use causeway_rpc::wire::policy::{Applied, Content, Draft, ExportRulesRequest, File, Missing, Revision};
use preview::Preview;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{Format, Output, note, one_line};
use crate::base::{prompt, quote};
use crate::cli::args::{Consent, PolicyCommand};
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::operate::policy::{self, Document};

#[derive(Serialize)]
struct Shown {
    revision: u64,
    policy: String,
}

#[derive(Serialize)]
struct Outcome {
    /// The revision that the fleet has now.
    revision: u64,
    #[serde(flatten)]
    preview: Preview,
    /// The nodes that have confirmed a new revision, and those that have not.
    in_force: Vec<String>,
    pending: Vec<String>,
}

pub(crate) async fn run(command: PolicyCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let (origin, document) = match &command {
        PolicyCommand::Diff { file } | PolicyCommand::Apply { file, .. } => {
            (file.display().to_string(), Some(policy::read(file)?))
        }
        _ => ("the policy".to_owned(), None),
    };
    let mut operator = settings.open_for_replication().await?;
    let current = operator.policy(false).await?;
    let (document, consent) = match command {
        PolicyCommand::Get { dir } => return get(current, dir.as_deref(), output),
        PolicyCommand::Diff { .. } => (document, None),
        PolicyCommand::Apply { consent, .. } => (document, Some(consent)),
        PolicyCommand::Undo(_) if current.number == 0 => return Err(no_policy()),
        PolicyCommand::Undo(consent) => (None, Some(consent)),
        PolicyCommand::Adopt(consent) => {
            let rules = operator.policy_client()?.export_rules(ExportRulesRequest {}).await?;
            (Some(Document::of_content(rules.get_ref()).map_err(Failure::Usage)?), Some(consent))
        }
    };
    let (draft, preview) = plan(&operator, current, document).await.map_err(|failure| match failure {
        Failure::Usage(why) => Failure::Usage(format!("{origin}: {why}")),
        other => other,
    })?;
    let Some(consent) = consent.filter(|_| preview.changed) else {
        let text = if preview.changed { preview.text() } else { format!("revision {} is unchanged", draft.base) };
        return Ok(output.one(&Outcome { revision: draft.base, preview, in_force: Vec::new(), pending: Vec::new() }, || text)?);
    };
    if output.format() == Format::Table {
        output.one(&(), || preview.text())?;
    }
    confirm(&preview, &consent).await?;
    let Applied { revision, mut in_force, missing } = operator.apply_policy(draft).await?;
    in_force.sort();
    for Missing { node, why } in &missing {
        note(&format!("warning: {node} has not confirmed revision {revision} ({why}), and keeps its rules until it catches up"));
    }
    if in_force.is_empty() {
        return Err(
            anyhow!("revision {revision} is committed, but no node has confirmed it: see `causeway cluster status`").into()
        );
    }
    let text = format!(
        "revision {revision} is in force on {} of {} nodes: {}",
        in_force.len(),
        in_force.len() + missing.len(),
        in_force.join(", ")
    );
    Ok(output.one(
        &Outcome { revision, preview, in_force, pending: missing.into_iter().map(|missing| missing.node).collect() },
        || text,
    )?)
}

/// Gives a new fleet its first policy, provided that its sources answer.
pub(super) async fn apply_first(operator: &mut Operator, document: Document) -> Result<(), Failure> {
    let (draft, preview) = plan(operator, Revision::default(), Some(document)).await?;
    if !preview.faults.is_empty() {
        return Err(anyhow!("no client could be admitted: {}", preview.faults.join("; ")).into());
    }
    Ok(operator.apply_policy(draft).await.map(drop)?)
}

fn no_policy() -> Failure {
    Failure::NotFound("the fleet has no policy: `causeway policy adopt` or `causeway policy apply FILE` creates one".to_owned())
}

fn get(Revision { number, content, .. }: Revision, dir: Option<&Path>, output: &mut Output<'_>) -> Result<(), Failure> {
    if number > 0 && content.is_none() {
        return Err(anyhow!(
            "revision {number} was sealed with another mesh key: apply the policy again, or run `causeway policy adopt`"
        )
        .into());
    }
    let content = content.filter(|content| !content.toml.is_empty()).ok_or_else(no_policy)?;
    let show = |toml: &str| Shown { revision: number, policy: format!("revision = {number}\n{toml}") };
    let Some(dir) = dir else {
        let shown = show(&content.toml);
        return Ok(output.one(&shown, || quote::toml(&shown.policy))?);
    };
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    for file in content.files.iter().filter(|file| !file.secret) {
        let name = Path::new(&file.name).file_name().context("the policy has a file without a name")?;
        write_atomically(&dir.join(name), &String::from_utf8_lossy(&file.data), 0o644)?;
    }
    let (file, shown) =
        (dir.join("policy.toml"), show(&Document::of_content(&content).map_err(Failure::Usage)?.with_local_files()));
    write_atomically(&file, &shown.policy, 0o644)?;
    Ok(output.one(&shown, || file.display().to_string())?)
}

/// Has every node check `document`, or else the previous revision.
async fn plan(operator: &Operator, current: Revision, document: Option<Document>) -> Result<(Draft, Preview), Failure> {
    let (base, old) = (current.number, current.content.unwrap_or_default());
    let outdated = document.as_ref().and_then(|document| document.revision).filter(|revision| *revision != base);
    let (content, remarks) = document.clone().map(|document| document.into_draft(&old)).unzip();
    let draft = Draft { base, content };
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
    Ok((draft, Preview::new(plan, (&old, &new), remarks.unwrap_or_default())))
}

/// A file that has become empty is probably the work of a failed script. As a deny list, it would readmit every revoked key.
fn check_not_emptied(old: &Content, new: &Content) -> Result<(), Failure> {
    let is_blank = |file: &File| file.copy_of.is_empty() && is_vacant(&String::from_utf8_lossy(&file.data));
    match new.files.iter().find(|file| is_blank(file) && old.file(&file.name).is_some_and(|old| !is_blank(old))) {
        Some(File { name, .. }) => Err(Failure::Usage(format!(
            "{EMBEDDED}{name} has become empty: restore it, or write a comment such as `# nobody` to confirm an empty list"
        ))),
        None => Ok(()),
    }
}

async fn confirm(preview: &Preview, consent: &Consent) -> anyhow::Result<()> {
    let risks = one_line(&preview.risks().join("; "));
    if risks.is_empty() || consent.yes || (prompt::is_interactive() && prompt::confirm(&format!("{risks}. Apply it?")).await?) {
        return Ok(());
    }
    Err(anyhow!("the policy was not changed: {risks}. To proceed, add --yes"))
}
