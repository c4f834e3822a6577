//! `causeway container`: the entrypoint of the container image. Derives a configuration, then becomes `causewayd`.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use causeway_secret_file::input;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities};

use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, write_atomically};
use crate::base::output::note;
use crate::install::derper::{Fate, Flags, Options, convert, image};
use crate::install::local::node::causewayd;
use crate::install::machine::here::{CONFIG, DATA};

type Variables = BTreeMap<String, String>;

/// derper has none of these, except `--version`, which means the same.
const NODE_OPTIONS: [&str; 7] = ["--set", "--check", "--print-config", "--ready-file", "--leash", "--help", "--version"];

/// Returns only on failure.
pub(super) fn run(arguments: &[String]) -> Result<(), Failure> {
    let variables = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut command = command(arguments, &variables.collect())?;
    pass_on_bind_capability();
    let error = command.exec();
    Err(anyhow::Error::new(error).context(format!("failed to run {}", command.get_program().display())).into())
}

fn command(arguments: &[String], variables: &Variables) -> Result<Command, Failure> {
    let first = arguments.first().map(|first| first.split('=').next().unwrap_or_default());
    let (program, config, arguments) = match first {
        Some("causeway") => (std::env::current_exe().context("failed to find this executable")?, None, &arguments[1..]),
        Some("causewayd") => (causewayd()?, None, &arguments[1..]),
        Some(first) if !NODE_OPTIONS.contains(&first) => (causewayd()?, Some(configuration(arguments, variables)?), &[][..]),
        _ => (causewayd()?, Some(configuration(&[], variables)?), arguments),
    };
    let mut command = Command::new(program);
    if let Some(config) = config {
        // Not an error, because --set may name another data directory, and --print-config needs none.
        if let Err(failure) = check_access(&config, variables) {
            note(&failure.to_string());
        }
        command.arg("--config").arg(config);
    }
    command.args(arguments);
    Ok(command)
}

/// Returns the configuration file: the mounted one, or one that is generated in the data directory.
fn configuration(derper_arguments: &[String], variables: &Variables) -> Result<PathBuf, Failure> {
    let replaces_derper = !derper_arguments.is_empty() || image::is_configured(variables);
    match (Path::new(CONFIG).exists(), replaces_derper) {
        (true, true) => return Err(Failure::Usage(format!("{CONFIG} conflicts with derper's flags or variables: use only one"))),
        (true, false) => return Ok(CONFIG.into()),
        (false, _) => {}
    }
    if !replaces_derper && !variables.contains_key("CAUSEWAYD_ADVERTISE_HOST_NAME") {
        if image::lacks_only_host(variables) {
            note("DERP_HOST is not set, so your own map works, but the node's lists 127.0.0.1: set it before you publish that");
            return configuration(
                &[],
                &variables.clone().into_iter().chain([("DERP_HOST".into(), "127.0.0.1".into())]).collect(),
            );
        }
        return Err(Failure::Usage(format!(
            "the node has no host name: set DERP_DOMAIN for a standalone node, set CAUSEWAYD_ADVERTISE_HOST_NAME and the other \
             required keys, or mount {CONFIG}"
        )));
    }
    let data_dir = PathBuf::from(variables.get("CAUSEWAYD_DATA_DIR").map_or(DATA, String::as_str));
    let out = data_dir.join("container");
    make_private_dir(&out).map_err(|error| unprivileged(&format!("the data directory must be a writable volume: {error:#}")))?;
    let config = if replaces_derper {
        import(derper_arguments, variables, data_dir, &out)?
    } else {
        format!("data_dir = {}\n", toml::Value::from(data_dir.display().to_string()))
    };
    let file = out.join("causewayd.toml");
    write_if_changed(&file, &config)?;
    Ok(file)
}

/// Leaves an unchanged file alone, so that the node restarts on a full or read-only disk.
fn write_if_changed(file: &Path, text: &str) -> anyhow::Result<()> {
    // Kubernetes adds group access to the files of a volume.
    causeway_secret_file::restrict(file);
    if input::read_string(file).is_ok_and(|present| present == text) { Ok(()) } else { write_atomically(file, text, 0o600) }
}

/// Fails with the remedy if this user may not read `config`, or use its data directory. The image of 0.1.0 ran as root,
/// and left a volume that only root can open. `causewayd` reports every other problem.
fn check_access(config: &Path, variables: &Variables) -> Result<(), Failure> {
    let check = |path: &Path, wanted| match access(path, wanted) {
        Err(Errno::ACCESS) => Err(unprivileged(&format!("{}: permission denied", path.display()))),
        _ => Ok(()),
    };
    check(config, Access::READ_OK)?;
    let table = input::read_string(config).ok().and_then(|text| toml::from_str::<toml::Table>(&text).ok()).unwrap_or_default();
    let data_dir = variables.get("CAUSEWAYD_DATA_DIR").map(String::as_str).or_else(|| table.get("data_dir")?.as_str());
    let Some(data_dir) = data_dir.map(Path::new) else { return Ok(()) };
    [data_dir.to_owned(), data_dir.join("identity")].iter().try_for_each(|dir| check(dir, Access::WRITE_OK | Access::EXEC_OK))
}

/// Converts derper's flags or variables, writes their secrets to `out`, and returns the configuration.
fn import(arguments: &[String], variables: &Variables, data_dir: PathBuf, out: &Path) -> Result<String, Failure> {
    let refused = |why: String| if why.contains("Permission denied") { unprivileged(&why) } else { Failure::Usage(why) };
    let flags = Flags::of_container(arguments, variables.clone());
    let flags = flags.map_err(|why| Failure::Usage(if arguments.is_empty() { image::with_variable(why) } else { why }))?;
    // The name follows the host name at first, and must stay if that changes.
    let name = input::read_string(data_dir.join("identity/name")).ok().map(|name| name.trim().to_owned());
    let name = name.filter(|name| !name.is_empty());
    let options = Options { name, region_id: 900, region_code: "derp".to_owned(), data_dir, out: out.to_owned() };
    let imported = convert::convert(&flags, &|name| variables.get(name).cloned(), &options).map_err(refused)?;
    for difference in imported.notes.iter().filter(|note| note.fate == Fate::Differs && note.subject != "-c") {
        note(&format!("{}: {}", difference.subject, difference.text));
    }
    for secret in &imported.secrets {
        write_if_changed(&out.join(secret.file_name), &secret.text)?;
    }
    Ok(imported.config)
}

fn unprivileged(why: &str) -> Failure {
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    Failure::Usage(format!(
        "{why}. This container runs as {user}:{group}: give that user access (chown -R {user}:{group}), or run it as the files' \
         owner (--user)"
    ))
}

/// The image lets this executable bind ports below 1024, which matters with host networking. Only an ambient capability
/// survives `exec` under `no-new-privileges`. Without it, `causewayd` reports the port that it cannot bind.
fn pass_on_bind_capability() {
    let Ok(mut sets) = capabilities(None) else { return };
    sets.inheritable |= CapabilitySet::NET_BIND_SERVICE;
    if sets.permitted.contains(CapabilitySet::NET_BIND_SERVICE) && set_capabilities(None, sets).is_ok() {
        configure_capability_in_ambient_set(CapabilitySet::NET_BIND_SERVICE, true).ok();
    }
}
