//! Questions to the operator.

use std::io::{self, IsTerminal};

use anyhow::Context;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::output::note;

pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks a question whose default answer is no.
pub(crate) async fn confirm(question: &str) -> anyhow::Result<bool> {
    note(&format!("{question} [y/N]"));
    let mut answer = String::new();
    BufReader::new(tokio::io::stdin()).read_line(&mut answer).await.context("failed to read the answer")?;
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}
