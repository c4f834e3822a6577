//! The entry point of `causewayd`: parses the command line and runs the requested action.

use std::io::{IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;

use causeway_control::{StartError, check_data_dir};
use causeway_proto::text::{printable, with_causes};
use clap::{Arg, ArgAction, CommandFactory, FromArgMatches};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use tracing::Level;

use super::cli::{Cli, EXIT_FAILED, EXIT_OK, EXIT_USAGE};
use super::settings::{Config, FileConfig, Source, environment_overrides, restart_keys};
use super::{Options, preflight, run_process};
use crate::base::config::{self, Problem};
use crate::base::telemetry::config::LogFormat;
use crate::base::telemetry::line::{IS_JOURNAL, report};
use crate::base::telemetry::stderr::StandardError;

/// Runs `causewayd` with the arguments and the environment of this process.
#[must_use]
pub fn main() -> ExitCode {
    let hidden = |name: &'static str| Arg::new(name).long(name).hide(true).action(ArgAction::SetTrue);
    let restart_for = hidden("restart-for").action(ArgAction::Set);
    let flags = ["print-overrides", "is-evicted", "require-choice"].map(hidden);
    let command = Cli::command().args([hidden("man").exclusive(true), restart_for]).args(flags);
    let matches = match command.try_get_matches() {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() && *IS_JOURNAL => {
            return fail(LogFormat::Text, EXIT_USAGE, &error.to_string().trim_start_matches("error: "));
        }
        Err(error) => error.exit(),
    };
    if matches.get_flag("man") {
        return print_man_page();
    }
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if matches.get_flag("print-overrides") {
        return print_overrides(&cli);
    }
    if let Some(candidate) = matches.get_one::<String>("restart-for") {
        return print_restart_keys(&cli.config, Path::new(candidate));
    }
    let environment = match environment_overrides(std::env::vars_os()) {
        Ok(environment) => environment,
        Err(error) => return fail(LogFormat::Text, EXIT_USAGE, &error),
    };
    cli.sets = [environment.overrides, cli.sets].concat();
    let file = config::load::<FileConfig>(&cli.config, &cli.sets);
    let format = file.as_ref().ok().filter(|_| !cli.check && !cli.print_config).map_or(LogFormat::Text, |file| file.log.format);
    if matches.get_flag("is-evicted") {
        return report_eviction(format, file.as_ref().ok());
    }
    let fail = |code, error: &dyn std::fmt::Display| fail(format, code, error);
    warn(format, &environment.ignored);
    let (config, file) = match file.and_then(|file| Ok((Config::validate(&cli.config, &file)?, file))) {
        Ok(loaded) => loaded,
        Err(error) => return fail(EXIT_USAGE, &error),
    };
    if cli.print_config {
        let (text, mut out) = (file.to_string(), std::io::stdout());
        let shown = if out.is_terminal() { printable(&text) } else { text.as_str().into() };
        return match out.write_all(shown.as_bytes()) {
            Ok(()) => ExitCode::from(EXIT_OK),
            Err(error) => fail(EXIT_FAILED, &error),
        };
    }
    let choices = config.check_choices(&cli.config, &file);
    if cli.check {
        return match preflight::run(&cli.config, &config).and_then(|doubts| choices.map(|()| doubts)) {
            Ok(doubts) => {
                warn(format, &[doubts, file.without_effect()].concat());
                ExitCode::from(EXIT_OK)
            }
            Err(error) => fail(EXIT_USAGE, &error),
        };
    }
    if let (true, Err(error)) = (file.standalone || matches.get_flag("require-choice"), choices) {
        return fail(EXIT_USAGE, &error);
    }
    let effective = file.to_line().unwrap_or_default();
    let source = Source { path: cli.config, sets: cli.sets, file };
    let options = Options { ready_file: cli.ready_file, leash: cli.leash, effective };
    match run_process(config, source, &options) {
        Ok(()) => {
            drop(StandardError.flush());
            ExitCode::from(EXIT_OK)
        }
        Err(error) => fail(EXIT_FAILED, &with_causes(error.as_ref())),
    }
}

/// Prints the values of `--set` as TOML with their fields' types, for `causeway init` and `causeway join`. Reads no file.
fn print_overrides(cli: &Cli) -> ExitCode {
    match config::parse_with_table::<FileConfig>(&cli.config, "", &cli.sets)
        .map(|(table, _)| write!(std::io::stdout(), "{table}"))
    {
        Ok(Ok(())) => ExitCode::from(EXIT_OK),
        Ok(Err(error)) => fail(LogFormat::Text, EXIT_FAILED, &error),
        Err(error) => fail(LogFormat::Text, EXIT_USAGE, &error),
    }
}

/// Prints the keys for which a node with the configuration `current` must restart to use `candidate`, for `causeway machine apply`.
fn print_restart_keys(current: &Path, candidate: &Path) -> ExitCode {
    let load = |path| config::load::<FileConfig>(path, &[]);
    let keys = load(current).and_then(|current| Ok(restart_keys(&current, &load(candidate)?)));
    match keys.map(|keys| writeln!(std::io::stdout(), "{}", keys.join(" "))) {
        Ok(Ok(())) => ExitCode::from(EXIT_OK),
        Ok(Err(error)) => fail(LogFormat::Text, EXIT_FAILED, &error),
        Err(error) => fail(LogFormat::Text, EXIT_USAGE, &error),
    }
}

/// Succeeds only if the node is evicted and has no request to rejoin. The systemd unit then does not start it.
fn report_eviction(format: LogFormat, file: Option<&FileConfig>) -> ExitCode {
    match file.map(|file| check_data_dir(Path::new(&file.data_dir), &file.name)) {
        Some(Err(evicted @ StartError::Evicted)) => {
            report(format, Level::WARN, &evicted.to_string());
            ExitCode::from(EXIT_OK)
        }
        _ => ExitCode::from(EXIT_FAILED),
    }
}

/// Prints causewayd(8), for the packages.
fn print_man_page() -> ExitCode {
    let command = Cli::command().override_usage("causewayd [OPTIONS] --config <FILE>");
    // clap_mangen would reflow the examples and tables that follow the options.
    let mut notes = Roff::new();
    notes.control("SH", ["NOTES"]).control("nf", []);
    for line in command.get_after_help().unwrap_or_default().to_string().lines() {
        notes.text([roman(line)]);
    }
    notes.control("fi", []).control("SH", ["SEE ALSO"]).text([bold("causeway"), roman("(1)")]);
    // The date is empty so that packages are reproducible, and quoted so that roff does not skip the field.
    let page = Man::new(command.after_help(None::<&str>)).title("CAUSEWAYD").section("8").date("\"\"").manual("Causeway Manual");
    let mut out = std::io::stdout();
    let printed = page.render(&mut out).and_then(|()| notes.to_writer(&mut out));
    printed.map_or_else(|error| fail(LogFormat::Text, EXIT_FAILED, &error), |()| ExitCode::from(EXIT_OK))
}

fn fail(format: LogFormat, code: u8, error: &dyn std::fmt::Display) -> ExitCode {
    report(format, Level::ERROR, &error.to_string());
    ExitCode::from(code)
}

fn warn(format: LogFormat, problems: &[Problem]) {
    problems.iter().for_each(|problem| report(format, Level::WARN, &problem.to_string()));
}
