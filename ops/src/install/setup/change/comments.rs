//! Keeps the operator's comments on the lines that a change replaces or removes.

use similar::TextDiff;

use crate::install::config::Config;

/// The comments that any release has generated about one particular value. They are removed when that value changes.
const GENERATED: [&str; 10] = [
    "# Let's Encrypt validates on port 443",
    "# Let's Encrypt validates on port 80",
    "# clients dial this without DNS",
    "# clients try this before the proxy",
    "# for the proxy",
    "# the DERP map pins it",
    "# the name's AAAA record does not lead here",
    "# the proxy's port",
    "# unused",
    "# unused: clients see the proxy's certificate",
];

/// Copies the operator's comments from `old` to `new`. A comment stays after its key, or gets its own line if the key is gone.
pub(crate) fn keep(old: &Config, new: Config) -> Config {
    let old_text = old.to_string();
    let new_text = new.to_string();
    let old_lines: Vec<&str> = old_text.lines().collect();
    let new_lines: Vec<&str> = new_text.lines().collect();
    let mut text = String::new();
    for operation in TextDiff::configure().diff_slices(&old_lines, &new_lines).ops() {
        let mut lines: Vec<String> = new_lines[operation.new_range()].iter().map(|line| (*line).to_owned()).collect();
        for old_line in &old_lines[operation.old_range()] {
            if lines.iter().any(|line| line == old_line) {
                continue;
            }
            let (setting, comment) = split(old_line);
            let is_own = !comment.is_empty() && !GENERATED.contains(&comment.trim());
            match lines.iter_mut().find(|line| key_of(setting).is_some() && key_of(line) == key_of(setting)) {
                Some(line) if is_own || split(line) == (setting, "") => *line = format!("{}{comment}", split(line).0),
                None if is_own => text += &format!("{}\n", comment.trim()),
                _ => {}
            }
        }
        text.extend(lines.iter().map(|line| format!("{line}\n")));
    }
    // A line may have been part of a multi-line value, so keep the comments only if they have not changed any value.
    match text.parse::<Config>() {
        Ok(commented) if commented.has_same_values(&new) => commented,
        _ => new,
    }
}

fn key_of(line: &str) -> Option<&str> {
    line.split_once('=').map(|(key, _)| key.trim())
}

/// Splits a line into its setting and its comment, with the space before the comment. A `#` inside a string starts no comment.
fn split(line: &str) -> (&str, &str) {
    let mut settings = line.match_indices('#').map(|(at, _)| line.split_at(at).0.trim_end());
    let is_complete =
        |setting: &&str| setting.parse::<Config>().is_ok() || format!("list = [{setting}]").parse::<Config>().is_ok();
    line.split_at(settings.find(is_complete).unwrap_or(line).len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::install::config::key;

    proptest! {
        #[test]
        fn own_comments_outlive_their_values(value in "[a-z#= ]{0,8}", own in "[A-Z#='\"]{1,8}") {
            let old: Config = format!(
                "name = '{value}' # 1{own}\n[tls]\n# 2{own}\ncert_file = 'c' # 3{own}\nself_signed = true    # the DERP map pins it\n"
            ).parse()?;
            let mut new = old.clone();
            new.set(key::NAME, "NEW");
            new.remove(key::TLS_CERT_FILE);
            new.remove(key::TLS_SELF_SIGNED);
            prop_assert_eq!(keep(&old, new).to_string(), format!("name = \"NEW\" # 1{own}\n[tls]\n# 2{own}\n# 3{own}\n"));
        }
    }
}
