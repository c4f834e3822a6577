use clap::FromArgMatches;
use clap::error::ErrorKind;

use super::*;
use crate::cli::args::{Cli, definition, documentation};

fn help(root: &mut Command, path: &str, flag: &str) -> String {
    let line = ["causeway"].into_iter().chain(path.split_whitespace()).chain([flag]);
    let shown = root.try_get_matches_from_mut(line).expect_err("help is shown");
    assert_eq!(shown.kind(), ErrorKind::DisplayHelp, "{path}");
    shown.to_string()
}

fn paths() -> Vec<String> {
    documented(&documentation()).into_iter().map(|(path, _)| path).collect()
}

/// The arguments of each `causeway` in the examples of `path`.
fn invocations(path: &str) -> Vec<Vec<String>> {
    let script = examples(path).replace("\\\n", "");
    let lines = script.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let invocation = |line: &str| {
        let words = shlex::split(line).unwrap_or_else(|| panic!("invalid quoting: {line}"));
        let proxy = words.iter().find_map(|word| shlex::split(word.strip_prefix("ProxyCommand=")?));
        let words = proxy.unwrap_or(words).into_iter().skip_while(|word| word != "causeway");
        // Placeholders for values that are too long for an example.
        let digest = "A".repeat(43);
        let value = |word: String| match word.as_str() {
            "$KEY" | "$SRC" | "$DST" => format!("nodekey:{}", "09".repeat(32)),
            "$DIGEST" => digest.clone(),
            "$ADDRESS" | "$RELAY" => format!("tx3:{digest}/rst/relay.example.com:7000/"),
            _ => word,
        };
        words.take_while(|word| word != ">" && word != "|").map(value).collect()
    };
    lines.map(invocation).collect()
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let root = definition();
    let mut visible: Vec<_> = root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);
    let overview = help(&mut definition(), "", "--help");
    assert!(visible.iter().all(|name| overview.contains(&format!("\n  {name} "))), "{overview}");
    assert!(overview.contains("\nConnection options:\n") && overview.contains("\n  6  "), "{overview}");
}

#[test]
fn the_short_help_names_every_command_on_one_screen() {
    let summary = help(&mut definition().term_width(80), "", "-h");
    assert!(summary.lines().count() < 24 && summary.contains("causeway --help"), "{summary}");
    for name in GROUPS.iter().flat_map(|(_, names)| *names) {
        assert!(summary.split_whitespace().any(|word| word == *name), "{name}");
    }
    for name in ["demo", "presence"].iter().chain(GROUPS[0].1) {
        let about = definition().find_subcommand(name).and_then(Command::get_about).expect(name).to_string();
        assert!(summary.contains(&format!("\n  {name:<12} {about}\n")), "{name}: {summary}");
    }
    assert_eq!(help(&mut definition(), "", "help"), help(&mut definition(), "", "--help"));
}

#[test]
fn a_nested_command_is_suggested_only_at_the_top_level() {
    let refusal = |line: &str| {
        let mut root = definition();
        let error = root.try_get_matches_from_mut(line.split(' ')).expect_err(line);
        let error = suggest_nested(&mut root, error);
        assert_eq!(error.exit_code(), 2);
        error.to_string()
    };
    for (line, tip) in [
        ("causeway backup file", "`causeway cluster backup`"),
        ("causeway restore", "`causeway init --restore`"),
        ("causeway --ssh fra leave", "`causeway node leave`"),
        ("causeway remove nyc-1", "`causeway node evict`"),
        ("causeway statsu", "'status'"),
    ] {
        let text = refusal(line);
        assert!(text.contains(tip) && text.matches("tip:").count() == 1, "{text}");
    }
    assert!(!refusal("causeway token remove").contains("causeway node"));
}

#[test]
fn every_example_parses_and_runs_its_own_command() {
    let (mut root, mut seen) = (definition(), 0);
    for path in paths().into_iter().chain([String::new()]) {
        let mut invoked = Vec::new();
        for words in invocations(&path) {
            assert!(!words.is_empty(), "an example of `{path}` does not run causeway");
            let matches = root.try_get_matches_from_mut(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            Cli::from_arg_matches(&matches).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            let names = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
            invoked.push(names.map(|(name, _)| name).collect::<Vec<_>>().join(" "));
            seen += 1;
        }
        assert!(invoked.is_empty() || invoked.iter().any(|invoked| invoked.starts_with(&path)), "{path}: {invoked:?}");
    }
    // Fewer would mean that a path in the table names no command.
    let table = include_str!("../examples.rs").lines().filter(|line| !line.trim_start().starts_with(['/', '#']));
    assert_eq!(seen, table.filter(|line| line.contains("causeway ")).count());
}

#[test]
fn help_fits_80_columns() {
    let mut root = definition().term_width(80);
    for path in paths().into_iter().chain([String::new()]) {
        for flag in ["-h", "--help"] {
            let help = help(&mut root, &path, flag);
            // clap does not wrap usage lines. The overview is rendered beforehand, at the width of the real terminal.
            let wrapped = if path.is_empty() { help.split("\nOptions:").next().expect("the groups") } else { &help };
            let long = wrapped.lines().find(|line| line.chars().count() > 80 && !line.starts_with("Usage:"));
            assert_eq!(long, None, "{path} {flag}");
            if path.is_empty() && flag == "-h" {
                continue;
            }
            // A wrapped example could not be pasted into a shell.
            assert!(examples(&path).lines().all(|line| line.len() <= 78 && help.contains(line)), "{path}");
        }
    }
}

#[test]
fn connection_options_are_shown_only_where_they_apply() {
    let mut root = definition();
    for (path, socket, timeout) in [
        ("node ls", true, true),
        ("quicpipe xdp status", true, true),
        ("send", true, true),
        ("receive", false, true),
        ("local leave", false, true),
        ("local start", false, false),
        ("node enrol", false, false),
        ("mesh-key new", false, false),
    ] {
        let help = help(&mut root, path, "-h");
        let shown = ["--socket <PATH>", "--timeout <TIME>", CONNECTION_HEADING].map(|text| help.contains(text));
        assert_eq!(shown, [socket, timeout, timeout], "{help}");
    }
}

#[test]
fn hidden_options_are_accepted_before_between_and_after_the_commands() {
    let options = ["--endpoint", "h:1", "--cert", "c", "--key", "k", "--ca", "a", "--timeout", "1h30m", "-o", "json"];
    for at in 1..=4 {
        let mut line = vec!["causeway", "mesh-key", "new", "file"];
        line.splice(at..at, options);
        let global = Cli::from_arg_matches(&definition().try_get_matches_from(&line).expect("valid")).expect("valid").global;
        let plain = <Cli as clap::Parser>::try_parse_from(&line).expect("valid").global;
        assert_eq!(format!("{global:?}"), format!("{plain:?}"));
        assert_eq!(global.timeout, Some(std::time::Duration::from_secs(5400)));
    }
    let both = ["causeway", "mesh-key", "new", "file", "--socket", "s", "--endpoint", "h:1"];
    assert_eq!(definition().try_get_matches_from(both).expect_err("refused").kind(), ErrorKind::ArgumentConflict);
    for line in [&["causeway", "--version"][..], &["causeway", "node", "ls", "-V"]] {
        let shown = definition().try_get_matches_from(line).expect_err("the version is shown");
        assert!(shown.kind() == ErrorKind::DisplayVersion && shown.to_string().contains(crate::VERSION), "{shown}");
    }
}
