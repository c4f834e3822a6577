//! Converts a derper's command line, files and environment variables to a node's configuration.

mod doors;
mod keys;
mod rules;
mod volume;

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use causeway_proto::derpmap::is_host_name;
use serde::Serialize;

use super::flags::{Flags, parse_int};
use super::image;
use crate::base::{quote, text};
use crate::install::config::Config;
use crate::install::config::key::{self, Key};

/// The settings that a derper's flags do not provide.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// The node's name; `None`: the host name.
    pub name: Option<String>,
    /// The region as the DERP map has it.
    pub region_id: u64,
    /// Its short code.
    pub region_code: String,
    /// Where the node keeps its state.
    pub data_dir: PathBuf,
    /// The directory for the secret files.
    pub out: PathBuf,
}

/// The result of a conversion.
#[derive(Debug)]
pub(crate) struct Imported {
    /// The configuration.
    pub config: String,
    /// Files for the node's owner only.
    pub secrets: Vec<Secret>,
    /// How each flag and variable was converted.
    pub notes: Vec<Note>,
}

/// A secret in a file of its own.
pub(crate) struct Secret {
    /// Its name inside [`Options::out`].
    pub file_name: &'static str,
    /// The file's contents.
    pub text: String,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").field("file_name", &self.file_name).finish_non_exhaustive()
    }
}

/// How a flag or variable was converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Fate {
    /// The configuration has an equivalent setting.
    Kept,
    /// The node behaves differently. The note explains how, and what to do.
    Differs,
}

/// One line of the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Note {
    /// A flag with its dash, or a variable.
    pub subject: String,
    /// How it was converted.
    pub fate: Fate,
    /// The configuration key that replaces it, or else how the node differs and what to do.
    pub text: String,
}

/// Looks up an environment variable.
pub(crate) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Maximum size of a file that a flag names.
const FILE_LEN_MAX: usize = 64 * 1024;

/// Converts derper's flags, and reads the files that they name.
///
/// # Errors
/// If derper would reject the flags, or they are contradictory or unsupported. The message names the flag and the remedy.
pub(crate) fn convert(flags: &Flags, environment: Environment<'_>, options: &Options) -> Result<Imported, String> {
    try_convert(flags, environment, options).map_err(|error| error.message)
}

pub(crate) struct ConvertError {
    pub(crate) message: String,
    /// Whether the cause is a file that this user may not access.
    pub(crate) is_denied: bool,
}

impl ConvertError {
    /// A failure to access a file that `subject` names.
    fn of_file(subject: &str, error: &anyhow::Error) -> Self {
        let is_denied = error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
        Self { message: format!("{subject}: {error:#}"), is_denied }
    }
}

impl<T: Into<String>> From<T> for ConvertError {
    fn from(message: T) -> Self {
        Self { message: message.into(), is_denied: false }
    }
}

/// [`convert`], with a typed error.
pub(crate) fn try_convert(flags: &Flags, environment: Environment<'_>, options: &Options) -> Result<Imported, ConvertError> {
    match convert_flags(flags, environment, options) {
        Err(error) if flags.is_from_image => Err(ConvertError { message: image::with_variable(error.message), ..error }),
        converted => converted,
    }
}

fn convert_flags(flags: &Flags, environment: Environment<'_>, options: &Options) -> Result<Imported, ConvertError> {
    let mut work = Work { flags, environment, options, config: Config::default(), secrets: Vec::new(), notes: Vec::new() };
    work.refuse()?;
    work.identity()?;
    work.listeners()?;
    work.server_key()?;
    work.mesh()?;
    work.admission();
    work.limits()?;
    work.pages()?;
    work.timeouts();
    work.variables();
    work.container()?;
    Ok(work.finish()?)
}

struct Work<'a> {
    flags: &'a Flags,
    environment: Environment<'a>,
    options: &'a Options,
    config: Config,
    secrets: Vec<Secret>,
    notes: Vec<Note>,
}

impl Work<'_> {
    /// Fails on flags that a node cannot support at all.
    fn refuse(&self) -> Result<(), String> {
        for (name, why) in [
            ("version", "only prints derper's version: remove it"),
            ("dev", "is derper's development mode: `causeway dev` runs a whole fleet on this machine"),
            ("ace", "a node is not a CONNECT proxy: remove it, or keep a derper with -derp=false for that purpose"),
        ] {
            if self.flags.is_on(name) {
                return Err(format!("-{name}: {why}"));
            }
        }
        if !self.flags.is_on("derp") {
            return Err("-derp=false: a node always relays: keep the derper until you no longer need its bootstrap DNS".into());
        }
        Ok(())
    }

    fn identity(&mut self) -> Result<(), String> {
        let Some(host) = self.flags.given("hostname").map(|host| host.trim_end_matches('.')).filter(|host| !host.is_empty())
        else {
            return Err(
                "-hostname: is missing, and derper would default to derp.tailscale.com; pass the name that clients connect to"
                    .into(),
            );
        };
        if !is_host_name(host) {
            return Err(format!("-hostname: {host:?} is not a host name: omit the scheme and port"));
        }
        let name = self.options.name.clone().unwrap_or_else(|| node_name(host));
        self.config.set(key::NAME, name);
        self.config.set(key::STANDALONE, true);
        self.config.set_absolute(key::DATA_DIR, &self.options.data_dir);
        self.config.set(key::REGION_ID, self.options.region_id);
        self.config.set(key::REGION_CODE, self.options.region_code.clone());
        self.config.set(key::ADVERTISE_HOST_NAME, host);
        if let Ok(address) = host.parse() {
            self.config.advertise_address(address);
        }
        self.kept("hostname", "name, advertise.host_name");
        Ok(())
    }

    /// Reports the container settings that no flag accounts for.
    fn container(&mut self) -> Result<(), String> {
        for (subject, text) in self.flags.mappings.untranslated() {
            self.differs(subject, text);
        }
        for name in image::unknown_variables(&self.flags.variables).filter(|_| self.flags.is_from_image) {
            if self.may_restrict_admission(name) {
                return Err(format!(
                    "{name} is unknown, and ignoring it could admit strangers: use DERP_VERIFY_CLIENTS, DERP_VERIFY_CLIENT_URL or \
                     DERP_VERIFY_CLIENT_URL_FAIL_OPEN"
                ));
            }
            self.differs(name, "is ignored: it corresponds to no flag of derper");
        }
        Ok(())
    }

    /// Whether an unknown variable seems to ask for a verification of clients that the known ones do not provide.
    fn may_restrict_admission(&self, name: &str) -> bool {
        let value = self.flags.variables[name].trim_matches([' ', '"', '\'']).to_ascii_lowercase();
        if !name.contains("VERIFY") || value.is_empty() {
            return false;
        }
        let is_off = ["false", "f", "0", "no", "n", "off", "none", "disable", "disabled"].contains(&value.as_str());
        let relaxes = ["OPEN", "_NO_", "NOVERIFY", "SKIP", "DISABLE"].iter().any(|word| name.contains(word));
        let restricts = if relaxes { is_off } else { !is_off };
        if !restricts || self.flags.is_on("verify-clients") {
            return false;
        }
        let has_url = !self.flags.text("verify-client-url").is_empty();
        if name.contains("FAIL") { has_url && self.fails_open() } else { !has_url }
    }

    fn finish(mut self) -> Result<Imported, String> {
        let head = "# Generated by `causeway import derper`. node/config.example.toml documents every field.\n\n";
        let config = self.config.sorted().map_err(|error| format!("{error:#}"))?;
        let body = quote::toml(&config.to_string());
        self.notes.sort_by(|a, b| a.subject.cmp(&b.subject));
        Ok(Imported { config: format!("{head}{body}"), secrets: self.secrets, notes: self.notes })
    }
}

impl Work<'_> {
    /// Keeps a secret in a file of its own, and sets `key` to its path.
    fn secret(&mut self, key: Key<PathBuf>, file_name: &'static str, text: String) {
        self.secrets.push(Secret { file_name, text });
        self.config.set_absolute(key, &self.options.out.join(file_name));
    }

    /// Reports a flag that has an equivalent or needs none, if it was given.
    fn kept(&mut self, flag: &str, text: &str) {
        if self.flags.given(flag).is_some() {
            self.note(format!("-{flag}"), Fate::Kept, text);
        }
    }

    fn differs(&mut self, subject: &str, text: &str) {
        self.note(subject.to_owned(), Fate::Differs, text);
    }

    fn note(&mut self, subject: String, fate: Fate, text: &str) {
        self.notes.push(Note { subject, fate, text: text.to_owned() });
    }

    /// Where a file that derper sees at `path` is on this machine.
    fn host_path(&self, path: &str) -> PathBuf {
        self.flags.mappings.host_path(Path::new(path))
    }

    fn port(&self, flag: &str) -> Result<u16, String> {
        let text = self.flags.text(flag);
        parse_int(text).and_then(|port| port.try_into().ok()).ok_or_else(|| format!("-{flag}: {text} is not a valid port"))
    }
}

/// Derives a node name from a host name: as many leading labels as fit.
fn node_name(host: &str) -> String {
    const LEN_MAX: usize = 63;
    let good = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c.to_ascii_lowercase() } else { '-' };
    let mut name: String = host.chars().map(good).collect();
    while name.len() > LEN_MAX {
        name.truncate(name.rfind('.').unwrap_or(LEN_MAX));
    }
    name.trim_matches('-').to_owned()
}

fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

fn text_of(path: &Path) -> String {
    path.display().to_string()
}

/// Reads a small file. `subject` is the flag or variable that names it.
fn read(path: &Path, subject: &str) -> Result<String, ConvertError> {
    text::read_at_most(path, FILE_LEN_MAX).with_context(|| text_of(path)).map_err(|error| ConvertError::of_file(subject, &error))
}

#[cfg(test)]
mod tests;
