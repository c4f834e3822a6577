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
    Ok(matches!(&*ask(&format!("{question} [y/N]")).await?, "y" | "yes"))
}

/// Returns the answer in lower case. It is empty at the end of the input.
pub(crate) async fn ask(question: &str) -> anyhow::Result<String> {
    note(question);
    let mut answer = String::new();
    BufReader::new(tokio::io::stdin()).read_line(&mut answer).await.context("failed to read the answer")?;
    Ok(answer.trim().to_lowercase())
}
