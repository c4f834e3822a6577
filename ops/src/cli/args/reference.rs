//! Generates `docs/reference/cli.md` from the definition of the command line.

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use std::fs;
use std::path::Path;

use clap::{Arg, Command};

use super::documentation;
use super::examples::examples;
use super::help::{CONNECTION_HEADING, EXIT_CODE_NOTE, GROUPS, NOTES, documented, exit_codes, path_of, visible_subcommands};

const INTRODUCTION: &str = "\
# Command-line reference

<!-- Generated from ops/src/cli/args by `make fix`. Do not edit. -->

`causeway` operates a relay fleet and uses its tunnels and file transfer. `causeway help COMMAND` and the man pages have the same
text as this page.
";

fn reference() -> String {
    let root = documentation();
    let commands = documented(&root);
    let mut blocks = vec![INTRODUCTION.trim_end().to_owned()];
    for (heading, names) in GROUPS {
        let rows = names.iter().filter_map(|name| root.find_subcommand(name)).map(|command| link_row("", command));
        blocks.push(table([heading, "Description"], rows));
    }
    let (connection, other): (Vec<_>, Vec<_>) =
        root.get_arguments().filter(|arg| arg.get_id() != "help").partition(|arg| is_connection(arg));
    blocks.extend(["## Global options".to_owned(), arguments(&other)]);
    blocks.extend([format!("## {CONNECTION_HEADING}"), prose(&NOTES.join("\n\n")), arguments(&connection), shell(examples(""))]);
    blocks.extend(["## Exit codes".to_owned(), exit_code_table(""), EXIT_CODE_NOTE.to_owned()]);
    for (path, command) in commands {
        blocks.extend(section(&path, command));
    }
    blocks.join("\n\n") + "\n"
}

fn section(path: &str, command: &Command) -> Vec<String> {
    let level = if path.contains(' ') { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about()).unwrap_or_default().to_string();
    let usage = command.clone().render_usage().to_string().replacen("Usage:", "", 1);
    let usage: Vec<_> = usage.lines().map(str::trim).collect();
    let mut blocks = vec![
        format!("{level} causeway {path}"),
        format!("{}.", prose(about.trim_end_matches('.'))),
        format!("```text\n{}\n```", usage.join("\n")),
    ];
    if command.has_subcommands() {
        let visible = visible_subcommands(command).into_iter();
        blocks.push(table(["Command", "Description"], visible.map(|command| link_row(path, command))));
    }
    let visible = || command.get_arguments().filter(|arg| !arg.is_hide_set());
    let mut own: Vec<_> = visible().filter(|arg| !arg.is_global_set() && arg.get_id() != "help").collect();
    own.sort_by_key(|arg| !arg.is_positional());
    if !own.is_empty() {
        blocks.push(arguments(&own));
    }
    let connection: Vec<_> = visible().filter(|arg| is_connection(arg)).map(|arg| format!("`--{}`", arg.get_id())).collect();
    if !connection.is_empty() && !command.is_subcommand_required_set() {
        blocks.push(format!("[{CONNECTION_HEADING}](#connection-options): {}.", connection.join(", ")));
    }
    if !examples(path).is_empty() {
        blocks.push(shell(examples(path)));
    }
    if !exit_codes(path).is_empty() {
        blocks.push(exit_code_table(path));
    }
    blocks
}

fn is_connection(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(CONNECTION_HEADING)
}

fn link_row(parent: &str, command: &Command) -> [String; 2] {
    let path = path_of(parent, command);
    [format!("[`{path}`](#causeway-{})", path.replace(' ', "-")), prose(&command.get_about().unwrap_or_default().to_string())]
}

fn arguments(arguments: &[&Arg]) -> String {
    let row = |arg: &&Arg| {
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let mut text = arg.get_help().unwrap_or_default().to_string();
        if arg.get_action().takes_values() {
            if let ([default], false) = (arg.get_default_values(), arg.is_hide_default_value_set()) {
                text += &format!(" [default: {}]", default.display());
            }
            for value in arg.get_possible_values() {
                text += &format!("<br>`{}`: {}", value.get_name(), value.get_help().unwrap_or_default());
            }
        }
        let aliases: String = arg.get_visible_aliases().into_iter().flatten().map(|alias| format!(", `--{alias}`")).collect();
        [format!("`{short}{arg}`{aliases}"), prose(&text)]
    };
    table(["Argument", "Description"], arguments.iter().map(row))
}

fn exit_code_table(path: &str) -> String {
    table(["Exit code", "Meaning"], exit_codes(path).iter().map(|(code, meaning)| [code.to_string(), prose(meaning)]))
}

fn table([left, right]: [&str; 2], rows: impl Iterator<Item = [String; 2]>) -> String {
    let rows = rows.map(|cells| format!("\n| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | ")));
    format!("| {left} | {right} |\n| --- | --- |{}", rows.collect::<String>())
}

fn shell(lines: &str) -> String {
    format!("```sh\n{lines}\n```")
}

/// Escapes tildes, a pair of which would strike text through.
fn prose(text: &str) -> String {
    text.replace('~', "\\~")
}

/// Checks that `docs/reference/cli.md` matches the command line. `make fix` regenerates the file.
#[test]
fn the_reference_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/cli.md");
    let wanted = reference();
    if std::env::var_os("CAUSEWAY_WRITE_EXAMPLE").is_some() {
        fs::write(&path, &wanted).expect("written");
    }
    assert!(fs::read_to_string(&path).expect("the reference") == wanted, "docs/reference/cli.md is out of date; run make fix");
}
