//! The errors of an invalid configuration.

use std::fmt;
use std::path::{Path, PathBuf};

use causeway_proto::text::abridged;

/// The most problems that are reported. An invalid list has one for each entry, and the error must
/// fit in the log and in a reply.
const PROBLEMS_MAX: usize = 40;

/// A problem with one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// TOML path of the field, or the flag; empty if the whole file is meant.
    pub field: String,
    /// What is wrong, and what was expected.
    pub message: String,
}

impl Problem {
    /// A problem with `field`.
    pub fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self { field: abridged(&field.into()), message: abridged(&message.into()) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.message)
    }
}

/// The configuration is not valid: all problems found, with the file's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// The configuration file, or an empty path if there is none.
    pub file: PathBuf,
    /// At least one.
    pub problems: Vec<Problem>,
}

impl ConfigError {
    pub(crate) fn new(file: &Path, mut problems: Vec<Problem>) -> Self {
        if let more @ 1.. = problems.drain(problems.len().min(PROBLEMS_MAX)..).count() {
            problems.push(Problem::new("", format!("and {more} more problems")));
        }
        Self { file: file.to_owned(), problems }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            let line = if index == 0 { "" } else { "\n" };
            let separator = if self.file.as_os_str().is_empty() { "" } else { ": " };
            write!(f, "{line}{}{separator}{problem}", self.file.display())?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}
