//! `causeway terraform`: the provider, and the guard, which rejects a plan that would disrupt a running fleet.

use std::path::Path;

use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::text;
use crate::cli::args::TerraformCommand;
use crate::client::connection::Settings;
use crate::install::guard::{Plan, Reason, Rule};
#[cfg(unix)]
use crate::install::provider::{Causeway, installation, plugin};

/// Exit code of a plan that is refused.
const REFUSED: u8 = 6;

/// Longest plan that is read from standard input.
const PLAN_LEN_MAX: usize = 256 << 20;

#[derive(Serialize)]
struct Verdict {
    acceptable: bool,
    /// What `terraform apply` needs as `-parallelism`.
    parallelism: usize,
    refused: Vec<Reason>,
    allowed: Vec<Reason>,
}

/// Runs `causeway terraform ...`.
///
/// # Errors
/// [`Failure::Usage`] if the file is not a plan; exit code 6 if the plan is refused.
pub(crate) async fn run(command: TerraformCommand, settings: Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        TerraformCommand::Guard { file, allow } => guard(&file, &allow, output),
        #[cfg(unix)]
        TerraformCommand::InstallProvider { dir } => {
            let mirror = dir.or_else(|| Some(std::env::home_dir()?.join(".terraform.d/plugins")));
            let dir = installation::install(
                &mirror.ok_or_else(|| Failure::Usage("there is no home directory: give --dir".to_owned()))?,
            )?;
            Ok(output.one(&serde_json::json!({ "dir": dir }), || format!("the provider is in {}", dir.display()))?)
        }
        #[cfg(unix)]
        TerraformCommand::Provider => {
            plugin::serve(Causeway { settings, runtime: tokio::runtime::Handle::current() }, output).await
        }
        #[cfg(not(unix))]
        _ => Err(Failure::Usage("the provider forwards Unix sockets over SSH: run it on Linux, macOS or WSL".to_owned())),
    }
}

fn guard(file: &Path, allow: &[Rule], output: &mut Output<'_>) -> Result<(), Failure> {
    let read = text::read_file_or_stdin(file, PLAN_LEN_MAX);
    let named = |why: &dyn std::fmt::Display| Failure::Usage(format!("{}: {why}", file.display()));
    let plan = Plan::read(&read.map_err(|error| named(&error))?).map_err(|error| named(&error))?;
    let (allowed, refused): (Vec<Reason>, Vec<Reason>) =
        plan.reasons().into_iter().partition(|reason| allow.contains(&reason.rule));
    let verdict = Verdict { acceptable: refused.is_empty(), parallelism: plan.parallelism(), refused, allowed };
    output.one(&verdict, || if verdict.acceptable { "the plan may be applied" } else { "the plan is refused" }.to_owned())?;
    if verdict.acceptable {
        return Ok(());
    }
    let reasons = verdict.refused.iter().map(|Reason { rule, text }| {
        let name = clap::ValueEnum::to_possible_value(rule).map(|value| value.get_name().to_owned()).unwrap_or_default();
        format!("\n  {text} (--allow {name})")
    });
    Err(Failure::Other { code: REFUSED, text: format!("{}: refused{}", file.display(), reasons.collect::<String>()) })
}
