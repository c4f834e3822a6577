//! `causeway policy`: shows, compares and replaces the fleet's policy on admission, networks and limits.

use std::path::Path;

use anyhow::{Context, anyhow};
use causeway_rpc::wire::policy::{Applied, ExportRulesRequest, Missing, Revision};
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{Format, Output, note, one_line};
use crate::base::{prompt, quote};
use crate::cli::args::{Consent, PolicyCommand};
use crate::client::connection::Settings;
use crate::operate::invitations::end_with_network;
use crate::operate::policy::plan::plan;
use crate::operate::policy::preview::Preview;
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
    let (draft, preview) = plan(&operator, current, document).await.map_err(|failure| failure.in_input(origin))?;
    let Some(consent) = consent.filter(|_| preview.changed) else {
        if !preview.changed
            && let Some(warning) = operator.tunnels(false).await.unwrap_or_default().orphan_warning()
        {
            note(&format!("warning: {warning}"));
        }
        let text = if preview.changed { preview.text() } else { format!("revision {} is unchanged", draft.base) };
        return Ok(output.one(&Outcome { revision: draft.base, preview, in_force: Vec::new(), pending: Vec::new() }, || text)?);
    };
    if output.format() == Format::Table {
        output.one(&(), || preview.text())?;
    }
    confirm(&preview, &consent).await?;
    let Applied { revision, mut in_force, missing } = operator.apply_policy(draft).await?;
    end_with_network(&mut operator, &preview.ended_invitations).await.map_err(|failure| {
        anyhow!(
            "revision {revision} is committed, but invitations of the removed networks may still be valid ({failure}): check \
             `causeway tunnel status`"
        )
    })?;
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

/// Runs `causeway policy apply --yes`.
pub(super) async fn submit(file: &Path, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    run(PolicyCommand::Apply { file: file.to_owned(), consent: Consent { yes: true } }, settings, output).await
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

async fn confirm(preview: &Preview, consent: &Consent) -> anyhow::Result<()> {
    let risks = one_line(&preview.risks().join("; "));
    if risks.is_empty() || consent.yes || (prompt::is_interactive() && prompt::confirm(&format!("{risks}. Apply it?")).await?) {
        return Ok(());
    }
    Err(anyhow!("the policy was not changed: {risks}. To proceed, add --yes"))
}
