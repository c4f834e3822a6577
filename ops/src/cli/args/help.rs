//! The layout of `--help`: command groups, the connection options of each command, examples and exit codes.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::examples::examples;
use crate::base::output::Table;

/// Help is wrapped at the terminal's width, but no wider than this.
const WIDTH_MAX: usize = 100;

/// The top-level commands by group, in the order of the help.
pub(super) const GROUPS: [(&str, &[&str]); 8] = [
    ("Everyday", &["init", "link", "join", "status", "ui", "doctor", "upgrade"]),
    (
        "Operate a fleet",
        &["cluster", "node", "region", "token", "policy", "presence", "usage", "budget", "derpmap", "tunnel", "rollout", "raft"],
    ),
    ("Monitor and diagnose", &["top", "events", "client", "trace", "ping"]),
    ("Provision nodes", &["import", "container", "mesh-key", "operator-ca", "machine", "local", "terraform"]),
    ("Tunnels and files", &["login", "expose", "connect", "send", "receive"]),
    ("For the clients of other protocols", &["tx3", "turbo", "quicpipe"]),
    ("Try Causeway", &["demo", "dev"]),
    ("Other commands", &["completion", "version"]),
];

/// The commands that `causeway -h` describes. It lists only the names of the others, in `NAME_COLUMNS` columns.
const COMMON: &[&str] = &["demo", "init", "link", "join", "status", "presence", "ui", "doctor", "upgrade"];
const NAME_COLUMNS: usize = 7;

pub(super) const CONNECTION_HEADING: &str = "Connection options";
const CONNECTION: &[&str] = &["ssh", "socket", "endpoint", "cert", "key", "ca", "timeout"];
const SIGNING: &[&str] = &["cert", "key", "timeout"];
const TIMEOUT: &[&str] = &["timeout"];

pub(super) const EXIT_CODE_NOTE: &str = "`causeway node enrol` gives exit codes 2, 3 and 4 its own meanings.";

/// Paragraphs that apply to all commands.
pub(super) const NOTES: [&str; 2] = [
    "TIME is a duration with units, such as 500ms, 30s, 1h30m or 7d.",
    "The connected node is the one at --ssh, --socket or --endpoint. Flags override environment variables, which override \
     ~/.config/causeway/config.toml (or the file in CAUSEWAY_CONFIG).",
];

/// The connection options that affect the command at `path`, or `None` if they are those of its parent.
fn connection_options(path: &str) -> Option<&'static [&'static str]> {
    Some(match path {
        "node enrol" | "derpmap check" | "tx3 digest" | "tx3 import-config" | "turbo id" | "quicpipe token" => &[],
        "dev" | "demo" | "local" | "machine" | "operator-ca" | "mesh-key" | "terraform" | "import" | "container" => &[],
        "version" | "completion" | "man" | "login" | "expose" => &[],
        "init" | "link" => &[],
        "upgrade" => &["ssh", "cert", "key", "timeout"],
        "join" | "receive" | "connect" | "tx3 connect" | "turbo connect" => TIMEOUT,
        "local leave" | "local rollout" | "machine rollout" => SIGNING,
        _ => return None,
    })
}

/// Refuses `--ssh` where it has no effect, because the command would then change this machine instead of that server.
pub(super) fn check_ssh(matches: &ArgMatches) -> Result<(), clap::Error> {
    let names: Vec<&str> =
        std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand()).map(|(name, _)| name).collect();
    let options = (1..=names.len()).rev().find_map(|len| connection_options(&names[..len].join(" "))).unwrap_or(CONNECTION);
    if options.contains(&"ssh") || !matches.try_contains_id("ssh").unwrap_or(false) {
        return Ok(());
    }
    let problem = format!("`causeway {}` acts on this machine, so it takes no --ssh: run it on the server\n", names.join(" "));
    Err(clap::Error::raw(ErrorKind::ArgumentConflict, problem))
}

/// If the user typed a nested command such as `backup` at the top level, adds a tip with the correct command to the error.
pub(super) fn suggest_nested(root: &mut Command, mut error: clap::Error) -> clap::Error {
    let tip = match error.get(ContextKind::InvalidSubcommand).map(ToString::to_string).as_deref() {
        Some("backup") => "use `causeway cluster backup`",
        Some("restore") => "use `causeway init --restore` for a lost server, or `causeway cluster restore` for a running fleet",
        Some("leave" | "remove") => "use `causeway node leave`, or `causeway node evict` for a node that has failed",
        _ => return error,
    };
    let is_top_level = error.get(ContextKind::Usage) == Some(&ContextValue::StyledStr(root.render_usage()));
    if is_top_level {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The exit codes of all commands (for the empty path), or those of a command that gives them its own meanings.
pub(super) fn exit_codes(path: &str) -> &'static [(u8, &'static str)] {
    match path {
        "" => &[
            (0, "Success"),
            (1, "The operation failed"),
            (2, "Invalid usage: a flag, environment variable or input file is wrong"),
            (3, "Not found (node, key, region or file), or a node did not leave or rejoin in time"),
            (4, "The node is unreachable or did not respond in time"),
            (6, "`terraform guard` rejected the plan"),
        ],
        "node enrol" => &[
            (0, "The machine is enrolled, or already was"),
            (2, "Invalid usage, or the machine already has the key as another incarnation"),
            (3, "The machine could not be enrolled within --wait"),
            (4, "Authentication failed: the machine has another nonce, name or mesh key"),
        ],
        "status" => &[
            (0, "A relay accepts clients, and nothing has failed; there may be warnings"),
            (1, "Something has failed, no node accepts clients, a network's map has no working relay, or setup has not finished"),
            (4, "The connected node is unreachable"),
        ],
        "node leave" => &[
            (0, "The node has left, now or earlier; with --ends, it is drained"),
            (1, "The fleet refused the drain or the removal, or clients know no other node"),
            (2, "Invalid usage"),
            (3, "The name was never in the fleet, or the node did not leave in time"),
            (4, "The connected node is unreachable, or is not a voter"),
        ],
        "usage" => &[
            (0, "The report is complete"),
            (2, "Invalid usage"),
            (3, "The network is unknown"),
            (4, "A node did not answer, or records are missing; the rest is printed"),
        ],
        "budget" | "client refusals" | "tunnel status" => {
            &[(0, "The report is complete"), (2, "Invalid usage"), (4, "A node did not answer; the rest is printed")]
        }
        "cluster backup" => &[
            (0, "The backup is complete"),
            (2, "Invalid usage, or the passphrase is missing or weak"),
            (4, "A node did not answer, or there is no quorum; the rest is written"),
        ],
        "client get" => &[
            (0, "The client is connected"),
            (2, "Invalid usage, or the name is ambiguous"),
            (3, "The client is not connected"),
            (4, "The client was not found, but a node did not answer"),
        ],
        "terraform guard" => {
            &[(0, "The plan is safe to apply"), (2, "Invalid usage, or FILE is not a plan"), (6, "The plan is rejected")]
        }
        _ => &[],
    }
}

/// The words after `causeway` that name `subcommand` of the command at `path`.
pub(super) fn path_of(path: &str, subcommand: &Command) -> String {
    format!("{path} {}", subcommand.get_name()).trim_start().to_owned()
}

/// Lays out the help of `root` and all its subcommands. The accepted command lines do not change.
pub(super) fn lay_out(root: Command) -> Command {
    // Replace clap's built-in `--version` with an equivalent flag that subcommands can hide.
    let version = Arg::new("version").short('V').long("version").help("Print version").action(ArgAction::Version).global(true);
    let root = root.max_term_width(WIDTH_MAX).disable_version_flag(true).arg(version).mut_args(|arg| {
        match CONNECTION.iter().position(|id| arg.get_id() == id) {
            Some(position) => arg.help_heading(CONNECTION_HEADING).display_order(position),
            None if arg.get_id() == "version" => arg.display_order(1000),
            // List the remaining global options after a command's own options, and before `--help`.
            None => arg.display_order(900),
        }
    });
    let globals: Vec<Arg> = root.get_arguments().cloned().collect();
    let root = root.mut_subcommands(|command| lay_out_subcommand(command, "", &globals, CONNECTION));
    let (summary, overview) = (summary(&root), overview(&root).render_help());
    // Use `before_help`, because unlike `override_help` it has separate texts for `-h` and `--help`.
    root.help_template("{before-help}").before_help(summary).before_long_help(overview)
}

fn lay_out_subcommand(command: Command, parent: &str, globals: &[Arg], inherited: &'static [&'static str]) -> Command {
    let path = path_of(parent, &command);
    let shown = connection_options(&path).unwrap_or(inherited);
    // clap does not propagate a global option to a command that has its own copy, so each copy can be hidden separately.
    let copies = globals.iter().map(|arg| {
        let id = arg.get_id().as_str();
        arg.clone().hide(id == "version" || (CONNECTION.contains(&id) && !shown.contains(&id)))
    });
    let footer = footer(&command, &path);
    let command = command.args(copies).mut_subcommands(|command| lay_out_subcommand(command, &path, globals, shown));
    if footer.is_empty() { command } else { command.after_help(footer) }
}

/// The top of the top-level help, with a line for each command of `groups`.
fn introduction(root: &Command, groups: &[(&str, &[&str])]) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let about = root.get_about().unwrap_or_default();
    let mut text = format!("{about}\n\n{header}Usage:{header:#} {literal}causeway{literal:#} [OPTIONS] <COMMAND>\n\n");
    for (heading, names) in groups {
        text += &format!("{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            text += &format!("  {literal}{name:<12}{literal:#} {about}\n");
        }
        text.push('\n');
    }
    text
}

/// The text of `causeway -h`, which fits a screen of 80 by 24.
fn summary(root: &Command) -> String {
    let mut others: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    others.retain(|name| !COMMON.contains(name) && root.find_subcommand(name).is_some());
    others.sort_unstable();
    let mut table = Table::properties();
    for row in others.chunks(NAME_COLUMNS) {
        table.push(row.iter().map(|&name| name.to_owned()));
    }
    let rows: String = table.to_string().lines().map(|row| format!("  {row}\n")).collect();
    let header = root.get_styles().get_header();
    let hint = "`causeway --help` describes all commands, and `causeway help COMMAND` one.";
    format!("{}{header}More commands:{header:#}\n{rows}\n{hint}", introduction(root, &[("Common commands", COMMON)]))
}

/// A command whose help is that of `causeway --help`. clap cannot group subcommands, so they are part of its template.
fn overview(root: &Command) -> Command {
    let hint = "Run `causeway help COMMAND` for the options and examples of a command.";
    let footer = format!("{}\n  {EXIT_CODE_NOTE}\n\n{}\n\n{hint}", footer(root, ""), NOTES.join("\n\n"));
    Command::new("causeway")
        .version(crate::VERSION)
        .disable_version_flag(true)
        // Replace clap's built-in `--help`, whose description would refer to a longer help than this one.
        .disable_help_flag(true)
        .arg(Arg::new("help").short('h').long("help").help("Print help").action(ArgAction::Help).display_order(999))
        .max_term_width(WIDTH_MAX)
        .args(root.get_arguments().cloned())
        .help_template(StyledStr::from(introduction(root, &GROUPS) + "{all-args}{after-help}"))
        .after_help(footer)
}

/// The examples and exit codes of the command at `path`.
fn footer(command: &Command, path: &str) -> String {
    let header = command.get_styles().get_header();
    let mut sections = Vec::new();
    if !examples(path).is_empty() {
        let lines: String = examples(path).lines().map(|line| format!("\n  {line}").trim_end_matches(' ').to_owned()).collect();
        sections.push(format!("{header}Examples:{header:#}{lines}"));
    }
    if !exit_codes(path).is_empty() {
        let lines: String = exit_codes(path).iter().map(|(code, meaning)| format!("\n  {code}  {meaning}")).collect();
        sections.push(format!("{header}Exit codes:{header:#}{lines}"));
    }
    sections.join("\n\n")
}

/// The subcommands that the help of `command` lists, in its order.
pub(super) fn visible_subcommands(command: &Command) -> Vec<&Command> {
    let mut visible: Vec<_> = command.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    visible.sort_by_key(|command| command.get_display_order());
    visible
}

/// The visible commands below `root` with their paths: depth first, and the top level in the order of [`GROUPS`].
pub(super) fn documented(root: &Command) -> Vec<(String, &Command)> {
    fn visit<'a>(parent: &str, command: &'a Command, found: &mut Vec<(String, &'a Command)>) {
        let path = path_of(parent, command);
        found.push((path.clone(), command));
        visible_subcommands(command).into_iter().for_each(|command| visit(&path, command, found));
    }
    let mut found = Vec::new();
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    names.filter_map(|name| root.find_subcommand(name)).for_each(|command| visit("", command, &mut found));
    found
}

#[cfg(test)]
mod tests;
