//! Inserts a forgotten `--` between the options of `import derper` and derper's flags. Without it, `-hostname` would be
//! parsed as `-h`.

use std::ffi::OsString;

use clap::{Command, CommandFactory};

use super::Cli;
use crate::install::derper::command_line::is_derper;
use crate::install::derper::flags::known_flags;

/// Inserts `--` before the first derper flag, if the command is `import derper` and has no `--` yet.
pub(super) fn separate(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(command) = arguments.windows(2).position(|words| words[0] == "import" && words[1] == "derper") else {
        return arguments;
    };
    if arguments.iter().any(|word| word == "--") {
        return arguments;
    }
    let mut cli = Cli::command();
    cli.build();
    let Some(ours) = cli.find_subcommand("import").and_then(|import| import.find_subcommand("derper")) else { return arguments };
    let mut at = command + 2;
    while let Some(word) = arguments.get(at).and_then(|word| word.to_str()) {
        match length_of_option(ours, word) {
            Some(length) => at += length,
            None if is_derpers(word) => {
                arguments.insert(at, "--".into());
                break;
            }
            None => break,
        }
    }
    arguments
}

/// How many words one of this program's options takes, including its value.
fn length_of_option(ours: &Command, word: &str) -> Option<usize> {
    let (name, has_value) = word.split_once('=').map_or((word, false), |(name, _)| (name, true));
    let argument = ours.get_arguments().find(|argument| match name.strip_prefix("--") {
        Some(long) => argument.get_long() == Some(long),
        None => argument.get_short().is_some_and(|short| name.strip_prefix('-').is_some_and(|name| name == short.to_string())),
    })?;
    Some(if argument.get_action().takes_values() && !has_value { 2 } else { 1 })
}

fn is_derpers(word: &str) -> bool {
    let name = word.trim_start_matches('-').split('=').next().unwrap_or_default();
    is_derper(word) || word.contains(char::is_whitespace) || word.starts_with('-') && known_flags().any(|flag| flag.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_separator_is_put_in_where_the_derpers_words_begin() {
        let line = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (typed, wanted) in [
            ("causeway import derper --out /x -hostname r -a :443", "causeway import derper --out /x -- -hostname r -a :443"),
            ("causeway -o json import derper --check -c /k", "causeway -o json import derper --check -- -c /k"),
            (
                "causeway import derper --name derper --out=/opt/derper /usr/bin/derper --hostname r",
                "causeway import derper --name derper --out=/opt/derper -- /usr/bin/derper --hostname r",
            ),
            ("causeway import derper --out /x -- -hostname r", "causeway import derper --out /x -- -hostname r"),
            ("causeway import derper -h", "causeway import derper -h"),
            ("causeway import derper --wrong -hostname r", "causeway import derper --wrong -hostname r"),
            ("causeway node get -hostname", "causeway node get -hostname"),
        ] {
            assert_eq!(separate(line(typed)), line(wanted), "{typed}");
        }
    }
}
