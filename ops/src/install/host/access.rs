//! Tests the files that a configuration names as the systemd service will read them.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::base::failure::Failure;
use crate::base::quote;
use crate::install::config::Config;

/// The unit hides these directories from the service.
const HIDDEN_DIRS: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Fails if the service could not read a file of `config`. The unit gives it `own_dir` and the data directory at each start.
pub(crate) fn check(config: &Config, own_dir: &Path) -> Result<(), Failure> {
    let named = config.settings().into_iter().filter(|(key, _)| key.ends_with("_file"));
    let mut files = Vec::from_iter(named.map(|(_, value)| PathBuf::from(value.trim_matches(['"', '\'']))));
    files.retain(|file| {
        let is_own = |target: &Path| target.starts_with(own_dir) || target.starts_with(crate::install::paths::DATA);
        file.canonicalize().is_ok_and(|target| !is_own(&target) && (is_hidden(file) || is_hidden(&target)))
    });
    let Some(first) = files.first() else { return Ok(()) };
    let (files, own_dir) = (Vec::from_iter(files.iter().map(|file| quote::path(file))).join(" "), quote::path(own_dir));
    Err(Failure::Usage(format!(
        "the service cannot read {}, so nothing was changed. Run `install -m 600 {files} {own_dir}`, and name the copies instead. \
         Whatever renews these files must then copy them too",
        first.display()
    )))
}

fn is_hidden(file: &Path) -> bool {
    if HIDDEN_DIRS.iter().any(|dir| file.starts_with(dir)) {
        return true;
    }
    // The test runs as the service's user, but with a different primary group. Otherwise the node could use /proc to reach the
    // test process's files, which are outside its sandbox.
    let account = ["--reuid=causeway", "--regid=65534", "--init-groups"];
    let test = Command::new("setpriv").args(account).args(["test", "!", "-r"]).arg(file).output();
    test.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_in_a_hidden_directory_is_named_unless_the_service_owns_that() -> anyhow::Result<()> {
        let dir = tempfile::tempdir_in("/tmp")?;
        let [cert, key] = ["a.crt", "a.key"].map(|name| dir.path().join(name));
        [&cert, &key].into_iter().try_for_each(|file| std::fs::write(file, ""))?;
        let mut config = Config::default();
        config.set_certificate(&cert, &key);
        let error = check(&config, Path::new("/etc/causeway")).expect_err("/tmp is hidden").to_string();
        assert!(error.contains(&format!("`install -m 600 {} {} /etc/causeway`", cert.display(), key.display())), "{error}");
        assert!(check(&config, dir.path()).is_ok());
        Ok(())
    }
}
