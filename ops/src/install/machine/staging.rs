//! Copies a release to a server and checks it there while the node serves, so that only the restart is left for later.

use std::time::Duration;

use anyhow::anyhow;
use causeway_rpc::oldest_release;
use tokio::time::Instant;

use super::ssh::Ssh;
use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll};
use crate::install::paths::CONFIG;
use crate::operate::release::{INSTALL, Release};

/// The staging directory on the server. It holds both programs, and the release's file under the name `release`. It is not in
/// /tmp, which may forbid execution.
pub(in crate::install) const DIR: &str = "/var/lib/causeway-release";

const KEEP_IF_SAME: &str = r#"if echo "$2  $1/release" | sha256sum -c >/dev/null 2>&1; then echo same; else rm -rf "$1"; fi"#;
/// Prints the staged version. Any failure becomes exit code 1, because a shell reports a missing dynamic loader with the code for
/// a missing program.
const VERSION: &str = r#""$1/causewayd" --version || exit 1"#;
const CHECK: &str = r#"[ ! -e "$2" ] || "$1/causewayd" --config "$2" --check"#;
/// Checks the configuration on standard input, and prints the changed keys that need a restart.
///
/// The candidate file is put beside the real one, because paths in it may be relative. Unless `$3` is `true`, placeholders
/// replace the node's data directory and the files that its installation writes.
const CHECK_CANDIDATE: &str = r#"
umask 077
dir=$(mktemp -d)
candidate=$(mktemp "$2.XXXXXX" 2>/dev/null || echo "$dir/causewayd.toml")
trap 'rm -rf "$dir" "$candidate"' EXIT
cat >"$candidate"
if [ "$3" != true ]; then
    printf '%064d\n' 1 >"$dir/mesh.key"
    echo '[]' >"$dir/seeds.json"
    sed -i -E "s,\"(/etc/causeway(/mesh.key|/seeds.json)|/var/lib/causeway)\",\"$dir\\2\"," "$candidate"
fi
[ ! -x "$1/causewayd" ] || "$1/causewayd" --config "$candidate" --check
[ "$3" != true ] || "$1/causewayd" --config "$2" --restart-for "$candidate" 2>/dev/null || true
"#;
/// Installs the staged release. If `$4` is `true`, also restarts the node, unless the package has already done so.
const INSTALL_STAGED: &str = r#"
process() { systemctl show --property=InvocationID --value causeway 2>/dev/null || true; }
before=$(process)
sh -c "$3" sh /usr/bin "$2" release <"$1/release"
rm -rf "$1"
[ "$4" = true ] || exit 0
if [ "$(process)" = "$before" ] || ! systemctl --quiet is-active causeway; then /usr/bin/causeway machine here restart; fi
"#;

/// Prints apt's error if another process holds its lock.
const APT_LOCK: &str = "LC_ALL=C apt-get check -qq -o DPkg::Lock::Timeout=0 2>&1 | grep 'Could not get lock' || true";
const APT_WAIT: Duration = Duration::from_secs(300);
const APT_INTERVAL: Duration = Duration::from_secs(2);

/// Copies the release unless it is there, and returns the version that its program reports on that server.
pub(crate) async fn stage(ssh: &Ssh<'_>, release: &Release) -> Result<String, Failure> {
    let staged = async {
        if !ssh.script(KEEP_IF_SAME, &[DIR, &release.sha256]).await?.contains("same") {
            ssh.install_into(release, DIR, Some("release")).await?;
        }
        ssh.script(VERSION, &[DIR]).await
    };
    let version = staged.await.map_err(|failure| explain(failure, "the release cannot be unpacked and run on the server"))?;
    let version = version.trim().trim_start_matches("causewayd ");
    oldest_release::check(&release.source, version)?;
    Ok(version.to_owned())
}

/// Stages the release, and checks that it accepts the node's configuration and data.
pub(crate) async fn check(ssh: &Ssh<'_>, release: &Release) -> Result<(), Failure> {
    let version = stage(ssh, release).await?;
    let checked = ssh.script(CHECK, &[DIR, CONFIG]).await;
    checked
        .map(drop)
        .map_err(|failure| explain(failure, &format!("release {version} was not installed, because it would not start")))
}

/// Checks that a node would start with `config`, under the staged release or else the installed one.
///
/// Returns the changed keys for which the current node must restart, or `None` if the release is older than 0.6.0 and cannot
/// report them.
pub(in crate::install) async fn check_config(
    ssh: &Ssh<'_>,
    is_staged: bool,
    has_data: bool,
    config: &str,
) -> Result<Option<Vec<String>>, Failure> {
    let programs = if is_staged { DIR } else { "/usr/bin" };
    let checked = ssh.script_reading(CHECK_CANDIDATE, &[programs, CONFIG, &has_data.to_string()], config).await;
    let keys =
        checked.map_err(|failure| explain(failure, "a node would not start with the declared configuration and release"))?;
    Ok((!keys.is_empty()).then(|| keys.split_whitespace().map(str::to_owned).collect()))
}

/// Waits until apt is free on the server of the node `name`, if `release` is a package. Unattended upgrades lock it every day.
pub(crate) async fn await_apt(ssh: &Ssh<'_>, name: &str, release: &Release) -> Result<(), Failure> {
    if [".tar", ".tar.gz", ".tgz"].iter().any(|ending| release.source.ends_with(ending)) {
        return Ok(());
    }
    let deadline = Instant::now() + APT_WAIT;
    poll(APT_INTERVAL, async || {
        let printed = ssh.script(APT_LOCK, &[]).await?;
        let Some(lock) = printed.lines().find_map(|line| line.strip_prefix("E: ")) else { return Ok(Polled::Done(())) };
        let late = anyhow!("apt stayed locked for {} s, and the node was not touched: {lock}", APT_WAIT.as_secs());
        Ok(Polled::pending_until(deadline, Err(late.into())).noting(format!("{name} serves while it waits for apt: {lock}")))
    })
    .await
}

/// Installs the release. A package restarts a running node at once.
pub(in crate::install) async fn install(ssh: &Ssh<'_>, release: &Release) -> Result<(), Failure> {
    stage_and_install(ssh, release, false).await
}

/// Installs the release, and restarts the node once.
pub(crate) async fn activate(ssh: &Ssh<'_>, release: &Release) -> Result<(), Failure> {
    stage_and_install(ssh, release, true).await
}

async fn stage_and_install(ssh: &Ssh<'_>, release: &Release, restarts: bool) -> Result<(), Failure> {
    stage(ssh, release).await?;
    ssh.script(INSTALL_STAGED, &[DIR, &release.sha256, INSTALL, &restarts.to_string()]).await.map(drop)
}

/// Removes the staged release. A failure is ignored, because staging the next release replaces it.
pub(crate) async fn discard(ssh: &Ssh<'_>) {
    drop(ssh.script(r#"rm -rf "$1""#, &[DIR]).await);
}

fn explain(failure: Failure, what: &str) -> Failure {
    if matches!(failure, Failure::Failed(_)) { anyhow!("{what}: {failure}").into() } else { failure }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apts_lock_is_reported_only_while_it_is_held() -> anyhow::Result<()> {
        if !std::path::Path::new("/usr/bin/apt-get").exists() {
            causeway_test_support::skip("apt is not installed");
            return Ok(());
        }
        let dir = tempfile::tempdir()?;
        let [config, status, lock] = ["apt.conf", "status", "lock-frontend"].map(|name| dir.path().join(name));
        std::fs::write(&config, format!("Dir {:?};\nDir::State::status {status:?};\n", dir.path()))?;
        std::fs::write(status, "")?;
        let printed = || std::process::Command::new("sh").args(["-c", APT_LOCK]).env("APT_CONFIG", &config).output();
        let lock = std::fs::File::create(lock)?;
        assert!(printed()?.stdout.is_empty());
        rustix::fs::fcntl_lock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
        assert!(printed()?.stdout.starts_with(b"E: Could not get lock"));
        Ok(())
    }
}
