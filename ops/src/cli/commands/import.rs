//! `causeway import`: a node's configuration from what ran before.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use causeway_secret_file::input;
use serde::Serialize;

use crate::base::ca::{write_public, write_secret};
use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::cli::args::{DerperArgs, ImportCommand};
use crate::install::derper::{Fate, Flags, Imported, Note, Options, convert};
#[cfg(target_os = "linux")]
use crate::install::local::node::causewayd;

/// The configuration's name inside `--out`.
const CONFIG: &str = "causewayd.toml";

/// Where the files would lie that `--check` speaks of.
const OUT_DEFAULT: &str = "/etc/causeway";

#[derive(Serialize)]
struct Report<'a> {
    /// Empty with `--check`.
    config_file: String,
    config: &'a str,
    /// With `--check`: where they would be.
    secret_files: Vec<String>,
    notes: &'a [Note],
}

/// Imports.
///
/// # Errors
/// [`Failure::Usage`] for flags that contradict themselves or that no node does, or if `causewayd` rejects the result; otherwise if
/// a file cannot be written. Nothing is left behind then.
pub(crate) fn run(command: ImportCommand, output: &mut Output<'_>) -> Result<(), Failure> {
    let ImportCommand::Derper(args) = command;
    let flags = Flags::parse(&args.flags).map_err(Failure::Usage)?;
    let environment = |name: &str| flags.variable(name).map(str::to_owned).or_else(|| std::env::var(name).ok());
    let into = |out: &Path| convert::convert(&flags, &environment, &options(&args, out)).map_err(Failure::Usage);
    let out = args.out.clone().unwrap_or_else(|| OUT_DEFAULT.into());
    let imported = into(&out)?;
    let config_file = if args.check {
        // What is looked at lies in a directory that goes away; what is printed speaks of the one where it would lie.
        let temporary = tempfile::tempdir().context("failed to create a temporary directory")?;
        let _written = write(&into(temporary.path())?, temporary.path())?;
        check(&temporary.path().join(CONFIG))?;
        String::new()
    } else {
        let written = write(&imported, &out)?;
        check(&out.join(CONFIG))?;
        written.keep();
        out.join(CONFIG).display().to_string()
    };
    let secret_files = imported.secrets.iter().map(|secret| out.join(secret.file_name).display().to_string()).collect();
    let report = Report { config_file, config: &imported.config, secret_files, notes: &imported.notes };
    Ok(output.one(&report, || if args.check { commented(&report) } else { table(&report) })?)
}

fn options(args: &DerperArgs, out: &Path) -> Options {
    let DerperArgs { name, region_id, region_code, data_dir, .. } = args.clone();
    Options { name, region_id, region_code, data_dir, out: out.to_owned() }
}

/// What was written so far; deleted again unless all went well, so that nothing is in the way of the next try.
#[derive(Default)]
struct Written(Vec<PathBuf>);

impl Written {
    fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for Written {
    fn drop(&mut self) {
        for path in self.0.iter().rev() {
            // A directory stays if something else came into it.
            drop(std::fs::remove_file(path).or_else(|_| std::fs::remove_dir(path)));
        }
    }
}

/// Writes secrets first, so that a configuration never names a file that is not there.
fn write(imported: &Imported, out: &Path) -> Result<Written, Failure> {
    let mut written = Written::default();
    if !out.exists() {
        std::fs::create_dir_all(out).with_context(|| format!("--out {}: failed to create the directory", out.display()))?;
        written.0.push(out.to_owned());
    }
    let config = out.join(CONFIG);
    if config.exists() {
        return Err(Failure::Failed(anyhow::anyhow!("{} already exists and was not overwritten", config.display())));
    }
    for secret in &imported.secrets {
        let file = out.join(secret.file_name);
        // Left there by an import that was cut short.
        if input::read(&file, input::SMALL).is_ok_and(|present| present == secret.text.as_bytes()) {
            continue;
        }
        write_secret(&file, &secret.text)?;
        written.0.push(file);
    }
    write_public(&config, &imported.config)?;
    written.0.push(config);
    Ok(written)
}

#[cfg(not(target_os = "linux"))]
fn causewayd() -> Result<PathBuf, Failure> {
    Err(super::needs_linux())
}

/// Lets `causewayd` say whether it would start from it.
fn check(config: &Path) -> Result<(), Failure> {
    let program: PathBuf = causewayd()?;
    let mut command = Command::new(&program);
    command.arg("--check").arg("--config").arg(config).stdin(Stdio::null());
    let checked = command.output().with_context(|| format!("failed to run {}", program.display()))?;
    if !checked.status.success() {
        let why = String::from_utf8_lossy(&checked.stderr);
        return Err(Failure::Usage(format!("causewayd rejects the configuration: {}", why.trim_end())));
    }
    Ok(())
}

fn table(report: &Report<'_>) -> String {
    let mut text = format!("{}\n", report.config_file);
    report.secret_files.iter().for_each(|file| text.push_str(&format!("{file} (readable by its owner only)\n")));
    text.push_str(&format!("\n{}", notes(report.notes)));
    text
}

/// A configuration that can be saved as it is printed.
fn commented(report: &Report<'_>) -> String {
    let mut text = format!("{}\n", report.config);
    for file in &report.secret_files {
        text.push_str(&format!("# {file} is also imported from derper: pass --out to write it.\n"));
    }
    for line in notes(report.notes).lines() {
        text.push_str(&format!("# {}\n", line.trim_end()));
    }
    text
}

fn notes(notes: &[Note]) -> String {
    let mut table = Table::new(["DERPER", "", "CAUSEWAY"]);
    for note in notes {
        let fate = if note.fate == Fate::Kept { "" } else { "differs" };
        table.row([note.subject.clone(), fate.to_owned(), note.text.clone()]);
    }
    table.to_string()
}
