//! The names of the removals that an operator wants a change of the policy to undo.

use std::collections::HashSet;
use std::path::Path;

use causeway_proto::key::NodePublic;

use crate::base::failure::Failure;
use crate::base::text;

/// The names other than keys start with one of these.
const PREFIXES: [&str; 3] = ["app:", "network:", "source:"];

/// What a change does about the removals that it would undo.
#[derive(Debug)]
pub(crate) enum Readmit {
    /// Undo these. For any other, ask at a terminal, or else fail.
    Named(HashSet<String>),
    /// Undo none, and apply the rest of the change.
    Nothing,
}

impl Readmit {
    /// Parses the values of `--readmit`, which are names or `@FILE`.
    pub(crate) fn named(values: &[String]) -> Result<Self, Failure> {
        let mut names = HashSet::new();
        for value in values {
            let Some(file) = value.strip_prefix('@') else {
                names.insert(parse(value).map_err(|why| Failure::Usage(format!("--readmit: {why}")))?);
                continue;
            };
            let list = text::read_at_most(Path::new(file), text::WITH_POLICY_LEN_MAX)
                .map_err(|error| Failure::NotFound(format!("--readmit @{file}: {error}")))?;
            let lines = (1..).zip(list.lines().map(|line| line.split('#').next().unwrap_or_default().trim()));
            for (number, line) in lines.filter(|(_, line)| !line.is_empty()) {
                names.insert(parse(line).map_err(|why| Failure::Usage(format!("--readmit @{file}, line {number}: {why}")))?);
            }
        }
        Ok(Self::Named(names))
    }

    /// The removals among `readmitted` that still need the operator's consent.
    pub(crate) fn unnamed(&self, readmitted: &[String]) -> Vec<String> {
        match self {
            Self::Named(names) => readmitted.iter().filter(|name| !names.contains(*name)).cloned().collect(),
            Self::Nothing => readmitted.to_vec(),
        }
    }
}

/// The name as the fleet writes it. The error never quotes `typed`, which may be a misplaced private key.
fn parse(typed: &str) -> Result<String, String> {
    if PREFIXES.iter().any(|prefix| typed.starts_with(prefix)) {
        return Ok(typed.to_owned());
    }
    let key = NodePublic::from_typed(typed);
    key.map(|key| key.to_text()).map_err(|why| format!("{why}; or use another name that `causeway policy diff` lists"))
}
