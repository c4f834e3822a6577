//! `causeway terraform guard`: rejects a Terraform plan that would disrupt a running fleet.

use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::text;
use crate::cli::args::TerraformCommand;
use crate::install::guard::{Plan, Reason};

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
pub(crate) fn run(command: TerraformCommand, output: &mut Output<'_>) -> Result<(), Failure> {
    let TerraformCommand::Guard { file, allow } = command;
    let read = text::read_file_or_stdin(&file, PLAN_LEN_MAX);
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
