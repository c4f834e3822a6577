//! Derives the configuration of a container from its variables, or from derper's flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use causeway_proto::id::Epoch;
use causeway_secret_file::input;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::config::{Config, key};
use super::derper::{Fate, Flags, Imported, Options, convert, image};
use super::paths::{CONFIG, DATA};
use super::plan::{Plan, Writing};
use crate::base::failure::Failure;
use crate::base::files::make_private_dir;
use crate::base::output::note;

/// The region ID of a node that replaces a derper.
pub(super) const REGION_ID: u64 = 900;

pub(crate) type Variables = BTreeMap<String, String>;

/// The subdirectory of the data directory that holds the configuration generated from the variables.
pub(super) const GENERATED_DIR: &str = "container";

/// Returns the configuration file: the mounted one, or one that is generated in the data directory.
pub(crate) fn configuration(derper_arguments: &[String], variables: &Variables) -> Result<PathBuf, Failure> {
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
            "the node has no host name: pass `init` or `join` as the command, set DERP_DOMAIN for a standalone node, set CAUSEWAYD_ADVERTISE_HOST_NAME and the other \
             required keys, or mount {CONFIG}"
        )));
    }
    let data_dir = PathBuf::from(variables.get("CAUSEWAYD_DATA_DIR").map_or(DATA, String::as_str));
    let out = data_dir.join(GENERATED_DIR);
    create_in_volume(&out)?;
    let mut plan = Plan::new(Writing::Update);
    let mut add = |path: PathBuf, text: String| {
        // Restrict an existing file again, because Kubernetes adds group access to the files of a volume.
        causeway_secret_file::restrict(&path);
        plan.write(path, text, 0o600);
    };
    let file = out.join("causewayd.toml");
    if replaces_derper {
        let epoch_file = data_dir.join(Epoch::FILE);
        let imported = import(derper_arguments, variables, data_dir, &out)?;
        for secret in imported.secrets {
            add(out.join(secret.file_name), secret.text);
        }
        add(file.clone(), keep_closed(imported.config, &file, &epoch_file)?);
    } else {
        let mut config = Config::default();
        config.set(key::DATA_DIR, data_dir);
        add(file.clone(), config.to_string());
    }
    plan.apply()?;
    Ok(file)
}

/// Adds `admission.open = false` to `config` if it verifies no clients, but the node has run with a `previous` file that did. The node
/// would otherwise assume that a volume of a release before 0.7.0 had run open. Each start rewrites `epoch_file`.
fn keep_closed(config: String, previous: &Path, epoch_file: &Path) -> anyhow::Result<String> {
    let modified = |file: &Path| file.metadata().and_then(|metadata| metadata.modified()).ok();
    let before: Config = input::read_string(previous).unwrap_or_default().parse().unwrap_or_default();
    let has_run = modified(epoch_file) >= modified(previous);
    let was_closed = before.get(key::ADMISSION_OPEN) == Some(false) || (has_run && before.verifies_clients());
    let mut parsed: Config = config.parse()?;
    if parsed.verifies_clients() || !was_closed {
        return Ok(config);
    }
    parsed.set(key::ADMISSION_OPEN, false);
    Ok(parsed.to_string())
}

/// Fails with the remedy if this user may not read `config`, or use its data directory. The image of 0.1.0 ran as root,
/// and left a volume that only root can open. `causewayd` reports every other problem.
pub(crate) fn check_access(config: &Path, variables: &Variables) -> Result<(), Failure> {
    let check = |path: &Path, wanted| match access(path, wanted) {
        Err(Errno::ACCESS) => Err(unprivileged(&format!("{}: permission denied", path.display()))),
        _ => Ok(()),
    };
    check(config, Access::READ_OK)?;
    let config: Config = input::read_string(config).unwrap_or_default().parse().unwrap_or_default();
    let data_dir = variables.get("CAUSEWAYD_DATA_DIR").map(PathBuf::from).or_else(|| config.get(key::DATA_DIR));
    let Some(data_dir) = data_dir else { return Ok(()) };
    [data_dir.clone(), data_dir.join("identity")].iter().try_for_each(|dir| check(dir, Access::WRITE_OK | Access::EXEC_OK))
}

/// Converts derper's flags or variables, and reports what differs.
fn import(arguments: &[String], variables: &Variables, data_dir: PathBuf, out: &Path) -> Result<Imported, Failure> {
    let flags = Flags::of_container(arguments, variables.clone());
    let flags = flags.map_err(|why| Failure::Usage(if arguments.is_empty() { image::with_variable(why) } else { why }))?;
    // The node's name is derived from the host name at the first start, and must not change when the host name does.
    let name = stored_name(&data_dir);
    let options = Options { name, region_id: REGION_ID, region_code: "derp".to_owned(), data_dir, out: out.to_owned() };
    let imported = convert::try_convert(&flags, &|name| variables.get(name).cloned(), &options)
        .map_err(|error| if error.is_denied { unprivileged(&error.message) } else { Failure::Usage(error.message) })?;
    for difference in imported.notes.iter().filter(|note| note.fate == Fate::Differs && note.subject != "-c") {
        note(&format!("{}: {}", difference.subject, difference.text));
    }
    Ok(imported)
}

pub(super) fn stored_name(data_dir: &Path) -> Option<String> {
    let name = input::read_string(data_dir.join("identity/name")).ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

pub(super) fn create_in_volume(dir: &Path) -> Result<(), Failure> {
    make_private_dir(dir).map_err(|error| unprivileged(&format!("the data directory must be a writable volume: {error:#}")))
}

fn unprivileged(why: &str) -> Failure {
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    Failure::Usage(format!(
        "{why}. This container runs as {user}:{group}: give that user access (chown -R {user}:{group}), or run it as the files' \
         owner (--user)"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_volume_that_verified_clients_does_not_open_when_its_variable_is_lost() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (file, epoch_file) = (dir.path().join("causewayd.toml"), dir.path().join("epoch"));
        let steps = [
            ("'deny_file'", true, None),
            ("'verify_url'", false, None),
            ("", true, None),
            ("'verify_url'", true, None),
            ("", false, Some(false)),
            ("'deny_file'", false, Some(false)),
        ];
        for (second, (sources, starts, expected)) in (0..).zip(steps) {
            let config = keep_closed(format!("[admission]\nsources = [{sources}]\n"), &file, &epoch_file)?;
            assert_eq!(config.parse::<Config>()?.get(key::ADMISSION_OPEN), expected, "step {second}: {config}");
            for written in [&file].into_iter().chain(starts.then_some(&epoch_file)) {
                std::fs::write(written, &config)?;
                std::fs::File::options().write(true).open(written)?.set_modified(UNIX_EPOCH + Duration::from_secs(second))?;
            }
        }
        Ok(())
    }
}
