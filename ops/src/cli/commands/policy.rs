//! `causeway policy`: shows, compares and replaces the fleet's policy on admission, networks and limits.

use std::path::Path;

use anyhow::{Context, anyhow};
use causeway_rpc::invitations::name_some;
use causeway_rpc::wire::policy::{Applied, ExportRulesRequest, Missing, Revision};
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{Format, Output, note, one_line};
use crate::base::{prompt, quote};
use crate::cli::args::{Consent, PolicyCommand};
use crate::client::connection::Settings;
use crate::operate::policy::plan::plan_with;
use crate::operate::policy::preview::Preview;
use crate::operate::policy::readmission::Readmit;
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
    /// The nodes that have confirmed a new revision, and those that have not confirmed the current one.
    in_force: Vec<String>,
    pending: Vec<String>,
}

pub(crate) async fn run(command: PolicyCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let names = match &command {
        PolicyCommand::Apply { consent, .. } | PolicyCommand::Undo(consent) | PolicyCommand::Adopt(consent) => {
            &consent.readmit[..]
        }
        PolicyCommand::Get { .. } | PolicyCommand::Diff { .. } => &[],
    };
    let readmit = Readmit::named(names)?;
    run_with(command, &readmit, settings, output).await
}

async fn run_with(
    command: PolicyCommand,
    readmit: &Readmit,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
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
    let (mut draft, mut preview) =
        plan_with(&operator, current, document, readmit).await.map_err(|failure| failure.in_input(&origin))?;
    if !preview.kept_out.is_empty() {
        note(&one_line(&format!(
            "warning: {origin} would readmit {}, which the fleet keeps out. To readmit one, run `causeway policy apply {origin} \
             --readmit NAME`",
            name_some(&preview.kept_out)
        )));
    }
    let is_diff = consent.is_none();
    let Some(consent) = consent.filter(|_| preview.changed) else {
        if !preview.changed
            && let Some(warning) = operator.tunnels(false).await.unwrap_or_default().orphan_warning()
        {
            note(&format!("warning: {warning}"));
        }
        let text = if preview.changed { preview.text() } else { format!("revision {} is unchanged", draft.base) };
        let missing = if is_diff { Vec::new() } else { std::mem::take(&mut preview.missing) };
        output.one(&Outcome { revision: draft.base, preview, in_force: Vec::new(), pending: names_of(&missing) }, || text)?;
        return check_confirmed(draft.base, &missing, readmit);
    };
    if output.format() == Format::Table {
        output.one(&(), || preview.text())?;
    }
    confirm(&preview, &consent, readmit).await?;
    draft.readmission = preview.readmission.clone();
    let Applied { revision, mut in_force, missing } = operator.apply_policy(draft).await?;
    in_force.sort();
    let text = format!(
        "revision {revision} is in force on {} of {} nodes: {}",
        in_force.len(),
        in_force.len() + missing.len(),
        in_force.join(", ")
    );
    let is_in_force = !in_force.is_empty();
    output.one(&Outcome { revision, preview, in_force, pending: names_of(&missing) }, || text)?;
    check_confirmed(revision, &missing, readmit)?;
    if is_in_force {
        return Ok(());
    }
    Err(anyhow!("revision {revision} is committed, but no node has confirmed it: see `causeway cluster status`").into())
}

fn names_of(missing: &[Missing]) -> Vec<String> {
    missing.iter().map(|missing| missing.node.clone()).collect()
}

/// Fails with exit code 4 if a node may still enforce an earlier revision. The chart only warns, because a dead node must not stop it.
fn check_confirmed(revision: u64, missing: &[Missing], readmit: &Readmit) -> Result<(), Failure> {
    if missing.is_empty() {
        return Ok(());
    }
    let nodes: Vec<String> = missing.iter().map(|Missing { node, why }| format!("{node} ({why})")).collect();
    let text = one_line(&format!(
        "revision {revision} is committed, but not confirmed by {}. A node keeps its rules until it catches up: see `causeway status`",
        nodes.join(", ")
    ));
    if matches!(readmit, Readmit::Named(_)) {
        return Err(Failure::Other { code: 4, text });
    }
    note(&format!("warning: {text}"));
    Ok(())
}

/// Runs `causeway policy apply --yes`.
pub(super) async fn submit(file: &Path, readmit: &Readmit, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let consent = Consent { yes: true, readmit: Vec::new() };
    run_with(PolicyCommand::Apply { file: file.to_owned(), consent }, readmit, settings, output).await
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

/// Gets the operator's consent to the risks, and to each readmission that `readmit` does not name. `--yes` covers only the risks.
async fn confirm(preview: &Preview, consent: &Consent, readmit: &Readmit) -> Result<(), Failure> {
    let (mut concerns, mut remedies) = (if consent.yes { Vec::new() } else { preview.risks() }, Vec::new());
    if !concerns.is_empty() {
        remedies.push("add --yes".to_owned());
    }
    let unnamed = readmit.unnamed(&preview.readmitted);
    if let Some(first) = unnamed.first() {
        concerns.push(format!("it would readmit {}", name_some(&unnamed)));
        remedies.push(format!(
            "keep each removal in the policy, or name it, as in `--readmit {first}` (`causeway -o json policy diff FILE` lists all)"
        ));
    }
    let concerns = one_line(&concerns.join("; "));
    // With --yes, a script must not hang at a question because it happens to have a terminal.
    if concerns.is_empty()
        || (!consent.yes && prompt::is_interactive() && prompt::confirm(&format!("{concerns}. Apply it?")).await?)
    {
        return Ok(());
    }
    let text = format!("the policy was not changed: {concerns}. To proceed, {}", one_line(&remedies.join(", and ")));
    Err(Failure::Other { code: 1, text })
}
