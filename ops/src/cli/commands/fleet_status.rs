//! How a fleet is, as `local status` and `machine status` tell people and Terraform.

use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{Format, Output};
use crate::cli::args::StatusArgs;

/// What either of them knows.
pub(super) trait FleetStatus: Serialize {
    /// What is wrong; `None`: the fleet is healthy.
    fn ailing(&self) -> Option<&[String]>;
    /// For people.
    fn told(&self) -> String;
}

/// Looks again and again until the fleet is healthy or the time is over, and tells what there is then.
pub(super) async fn tell<S: FleetStatus>(
    look: impl AsyncFn() -> anyhow::Result<S>,
    interval: Duration,
    asked: &StatusArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + asked.wait.unwrap_or_default();
    let status = loop {
        let status = look().await?;
        if status.ailing().is_none() || Instant::now() >= deadline {
            break status;
        }
        sleep(interval).await;
    };
    let text = format!("{}\n", serde_json::to_string_pretty(&status).context("the status cannot be rendered")?);
    if let Some(file) = &asked.file {
        write_atomically(file, &text, 0o644)?;
    }
    if asked.json && output.format() == Format::Table {
        output.raw(text.as_bytes())?;
    } else {
        output.one(&status, || status.told())?;
    }
    match status.ailing() {
        Some(problems) if asked.wait.is_some() => {
            Err(Failure::Failed(anyhow!("the fleet is not healthy: {}", problems.join("; "))))
        }
        _ => Ok(()),
    }
}
