//! The fuzz target for the configuration. It panics if parsing or validation panics, or violates an invariant.

use std::path::Path;

use super::{Config, FileConfig};
use crate::base::config::parse;

/// Parses and validates a configuration as the program does, without reading the files that it names. NUL bytes separate the
/// text from its overrides (`--set`). The result must survive printing and parsing again. The text is also parsed as a policy.
pub(crate) fn config(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut parts = text.split('\0');
    let file = parts.next().unwrap_or_default();
    let sets: Vec<String> = parts.map(str::to_owned).collect();
    drop(crate::admin::policy::document::sample_rules(file));
    let path = Path::new("node.toml");
    match parse::<FileConfig>(path, file, &sets) {
        Ok(file) => {
            let printed = file.to_string();
            let again: FileConfig = parse(path, &printed, &[]).expect("what we print we read");
            assert_eq!(again.to_string(), printed);
            drop(file.to_line());
            if let Err(error) = Config::validate_without_files(path, &file) {
                assert!(!error.problems.is_empty(), "a refusal says why");
                assert!(error.problems.iter().all(|problem| !problem.message.is_empty()), "{error}");
            }
        }
        Err(error) => assert!(error.to_string().contains("node.toml"), "{error}"),
    }
}
