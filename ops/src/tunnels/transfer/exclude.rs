//! The patterns of `causeway send --exclude`.

use std::path::Path;

use glob::{MatchOptions, Pattern};

use crate::base::failure::Failure;

const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

#[derive(Clone, Default)]
pub(super) struct Excludes(Vec<Exclude>);

#[derive(Clone)]
struct Exclude {
    typed: String,
    pattern: Pattern,
    has_matched: bool,
}

impl Excludes {
    pub(super) fn parse(patterns: &[String]) -> Result<Self, Failure> {
        let parse = |typed: &String| {
            let pattern =
                Pattern::new(bare(typed)).map_err(|error| Failure::Usage(format!("--exclude {typed}: {}", error.msg)))?;
            Ok(Exclude { typed: typed.clone(), pattern, has_matched: false })
        };
        patterns.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Whether to leave out the entry at `local`, which has the path `entry` in the transfer.
    pub(super) fn matches(&mut self, entry: &str, local: &Path, is_dir: bool) -> bool {
        let (local, name) = (local.to_string_lossy(), entry.rsplit('/').next().unwrap_or_default());
        let paths = [entry, entry.split_once('/').map_or(entry, |(_, inside)| inside), bare(&local)];
        let mut is_excluded = false;
        for Exclude { typed, pattern, has_matched } in &mut self.0 {
            let forms = if typed.trim_end_matches('/').contains('/') { &paths[..] } else { &[name] };
            if (is_dir || !typed.ends_with('/'))
                && forms.iter().any(|form| pattern.matches_with(form, OPTIONS) || *form == pattern.as_str())
            {
                (*has_matched, is_excluded) = (true, true);
            }
        }
        is_excluded
    }

    /// The patterns that have matched nothing, and so may be mistyped.
    pub(super) fn unused(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|exclude| !exclude.has_matched).map(|exclude| exclude.typed.as_str())
    }
}

fn bare(path: &str) -> &str {
    path.trim_start_matches("./").trim_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_a_name_or_a_path_as_people_type_it() {
        let matches = |pattern: &str| {
            let mut excludes = Excludes::parse(&[pattern.to_owned()]).expect("valid");
            excludes.matches("app/src/[id].log", Path::new("/home/app/src/[id].log"), false)
        };
        for pattern in ["*.log", "[id].log", "src/*.log", "./src/*", "/src/*", "app/src/*", "**/*.log", "/home/app/src/*"] {
            assert!(matches(pattern), "{pattern}");
        }
        for pattern in ["*.LOG", "*.log/", "/*.log", "app/*.log", "log"] {
            assert!(!matches(pattern), "{pattern}");
        }
    }
}
