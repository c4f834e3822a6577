//! Quotes text for shell commands, YAML and TOML. The results are also safe for a terminal, so the escaping that is applied to
//! printed output does not change them.

use std::path::Path;

use causeway_proto::text::{is_unprintable, printable_json};
use toml_edit::visit_mut::{VisitMut, visit_value_mut};
use toml_edit::{DocumentMut, Value};

/// Quotes `text` as one word for a POSIX shell.
pub(crate) fn shell(text: &str) -> String {
    let plain = |text| shlex::try_quote(text).unwrap_or_default();
    let (mut word, mut start) = (String::new(), 0);
    for (at, control) in text.match_indices(is_unprintable) {
        let octal: Vec<_> = control.bytes().map(|byte| format!("\\{byte:03o}")).collect();
        word += &format!("{}\"$(printf '{}')\"", plain(&text[start..at]), octal.concat());
        start = at + control.len();
    }
    word + &plain(&text[start..])
}

/// Quotes a path for a shell, and prefixes `./` if a command would mistake it for an option.
pub(crate) fn path(path: &Path) -> String {
    let text = path.to_string_lossy();
    shell(&format!("{}{text}", if text.starts_with('-') { "./" } else { "" }))
}

/// Quotes a name as the last argument of a shell command, after `--` if it would be mistaken for an option.
pub(crate) fn operand(name: &str) -> String {
    format!("{}{}", if name.starts_with('-') { "-- " } else { "" }, shell(name))
}

/// Formats a value as YAML on one line.
pub(crate) fn yaml(value: &serde_json::Value) -> String {
    printable_json(value.to_string())
}

/// Returns an equivalent TOML document in which the control characters that TOML allows in strings are escaped.
pub(crate) fn toml(document: &str) -> String {
    struct Escape;
    impl VisitMut for Escape {
        fn visit_value_mut(&mut self, value: &mut Value) {
            // JSON, YAML and TOML agree on this form of a string.
            let escaped = value.as_str().filter(|text| text.contains(is_unprintable)).map(|text| yaml(&text.into()).parse());
            match escaped {
                Some(Ok(escaped)) => *value = escaped,
                _ => visit_value_mut(self, value),
            }
        }
    }
    let parsed = document.contains(is_unprintable).then(|| document.parse::<DocumentMut>());
    let Some(Ok(mut parsed)) = parsed else { return document.to_owned() };
    Escape.visit_document_mut(&mut parsed);
    parsed.to_string()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use causeway_proto::text::printable;
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "([\\x01-\\xa0\u{2028}-\u{202e}\u{feff}\u{fffe}\u{ffff}]|['\"\\\\\n$`]|\\PC){0,20}";

    #[test]
    fn the_yaml_parser_of_headscale_reads_the_same_text() {
        let Some(parser) = causeway_test_support::fixture("yaml") else { return };
        proptest!(|(text in TEXT)| {
            let output = Command::new(&parser).arg(&*printable(&yaml(&text.clone().into()))).output()?;
            prop_assert_eq!(serde_json::from_slice::<String>(&output.stdout)?, text);
        });
    }

    proptest! {
        #[test]
        fn a_shell_reads_the_same_text_from_the_terminal(text in TEXT, program in "sh|bash") {
            let output = Command::new(program).env("PATH", "/bin").args(["-c", &printable(&format!("printf '<%s>' {}", shell(&text)))]).output()?;
            prop_assert_eq!(String::from_utf8(output.stdout)?, format!("<{text}>"));
        }

        #[test]
        fn a_toml_parser_does_too(text in TEXT) {
            let table = ::toml::Table::from_iter([("list".to_owned(), vec![text.clone()].into())]);
            prop_assert_eq!(crate::base::text::parse_toml(&printable(&toml(&table.to_string()))), Ok(table));
        }
    }
}
