//! `causeway import`: converts a derper's flags to a node configuration.

use std::path::Path;

use anyhow::Context;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::cli::args::{DerperArgs, ImportCommand};
use crate::install::derper::{Fate, Flags, Note, Options, convert};
#[cfg(target_os = "linux")]
use crate::install::host::{access, programs::causewayd, service::Service};
use crate::install::import;

/// The default directory in the paths that `--check` prints.
const OUT_DEFAULT: &str = "/etc/causeway";

#[derive(Serialize)]
struct Report<'a> {
    /// Empty with `--check`.
    config_file: String,
    config: &'a str,
    /// The paths of the secret files. With `--check`, these files are not written.
    secret_files: Vec<String>,
    notes: &'a [Note],
}

/// Runs `causeway import ...`.
///
/// # Errors
/// [`Failure::Usage`] if the flags are contradictory or unsupported, or `causewayd` rejects the result. Another failure if a file
/// cannot be written. No files are left behind after an error.
pub(crate) fn run(command: ImportCommand, output: &mut Output<'_>) -> Result<(), Failure> {
    let ImportCommand::Derper(args) = command;
    let flags = Flags::parse(&args.flags).map_err(Failure::Usage)?;
    let environment = |name: &str| flags.variable(name).map(str::to_owned).or_else(|| std::env::var(name).ok());
    let into = |out: &Path| convert::convert(&flags, &environment, &options(&args, out)).map_err(Failure::Usage);
    let out = args.out.clone().unwrap_or_else(|| OUT_DEFAULT.into());
    let imported = into(&out)?;
    #[cfg(target_os = "linux")]
    if Service::here() == Service::Systemd && std::path::absolute(&out).is_ok_and(|out| out == Path::new(OUT_DEFAULT)) {
        access::check(&imported.config.parse().unwrap_or_default(), Path::new(OUT_DEFAULT))?;
    }
    let config_file = if args.check {
        // Validate the files in a temporary directory, but print the paths that they would really have.
        let temporary = tempfile::tempdir().context("failed to create a temporary directory")?;
        import::install(&into(temporary.path())?, temporary.path(), causewayd()?)?;
        String::new()
    } else {
        import::install(&imported, &out, causewayd()?)?.display().to_string()
    };
    let secret_files = imported.secrets.iter().map(|secret| out.join(secret.file_name).display().to_string()).collect();
    let report = Report { config_file, config: &imported.config, secret_files, notes: &imported.notes };
    Ok(output.one(&report, || if args.check { commented(&report) } else { table(&report) })?)
}

fn options(args: &DerperArgs, out: &Path) -> Options {
    let DerperArgs { name, region_id, region_code, data_dir, .. } = args.clone();
    Options { name, region_id, region_code, data_dir, out: out.to_owned() }
}

#[cfg(not(target_os = "linux"))]
fn causewayd() -> Result<std::path::PathBuf, Failure> {
    Err(super::needs_linux())
}

fn table(report: &Report<'_>) -> String {
    let mut text = format!("{}\n", report.config_file);
    report.secret_files.iter().for_each(|file| text.push_str(&format!("{file} (readable by its owner only)\n")));
    text.push_str(&format!("\n{}", notes(report.notes)));
    text
}

/// Formats the configuration with the conversion notes as comments, so that the output can be saved as a valid file.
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
