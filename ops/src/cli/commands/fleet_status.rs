//! The output of `local status` and `machine status`, for people and Terraform.

use anyhow::Context;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{Format, Output, Table, yes_no};
use crate::cli::args::StatusArgs;
use crate::observe::health::Summary;

/// Prints `status` as JSON or, in table format, the health summary with `details` followed by the `nodes` table.
pub(super) fn print(
    health: &Summary,
    status: &impl Serialize,
    details: &[(&str, &str)],
    nodes: &Table,
    asked: &StatusArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let text = json(status)?;
    if let Some(file) = &asked.file {
        write_atomically(file, &text, 0o644)?;
    }
    if asked.json && output.format() == Format::Table {
        output.raw(text.as_bytes())?;
    } else {
        output.one(status, || format!("{}\n{nodes}", properties(health, details)))?;
    }
    if asked.wait.is_some() { health.require_healthy() } else { Ok(()) }
}

/// The text of the status file.
pub(super) fn json(status: &impl Serialize) -> anyhow::Result<String> {
    Ok(format!("{}\n", serde_json::to_string_pretty(status).context("the status cannot be rendered")?))
}

fn properties(health: &Summary, details: &[(&str, &str)]) -> Table {
    let mut properties = Table::properties();
    properties
        .property("healthy", yes_no(health.is_healthy()))
        .property("fleet", &health.cluster.fleet_id)
        .property("leader", health.leader());
    for (name, value) in details {
        properties.property(name, *value);
    }
    for problem in &health.problems {
        properties.property("problem", problem);
    }
    properties
}
