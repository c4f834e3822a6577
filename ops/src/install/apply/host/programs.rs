//! Checks whether a server has the declared release, and installs it. Releases are compared by digest, because two builds may
//! have the same version.

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::machine::ssh::Ssh;
use crate::install::machine::staging;
use crate::install::paths::RELEASE_RECORD;
use crate::operate::release::Release;
use crate::operate::rollout;

/// Defines `digest DIR`, which prints one digest of both programs, and `stamp`, which changes with any write to the installed ones.
const DIGEST: &str = r#"
digest() { cat "$1/causewayd" "$1/causeway" 2>/dev/null | sha256sum | cut -d' ' -f1; }
stamp() { stat -Lc '%i %s %z' /usr/bin/causewayd /usr/bin/causeway 2>/dev/null || date; }
"#;
/// Prints the fields of [`Programs`], one per line.
const READ: &str = r#"
echo "$(/usr/bin/causewayd --version 2>/dev/null)"
if [ "$(stamp)" = "$(cat "$1.stamp" 2>/dev/null)" ] && [ -s "$1" ]; then cut -d' ' -f2 "$1"; else digest /usr/bin; fi
echo "$(cat "$1" 2>/dev/null)"
for comm in $(grep -lsx causewayd /proc/[0-9]*/comm); do
    [ "$(readlink "${comm%comm}exe")" != '/usr/bin/causewayd (deleted)' ] || cmp -s "${comm%comm}exe" /usr/bin/causewayd || echo stale
done
"#;
const RECORD: &str =
    r#"mkdir -p "${1%/*}"; rm -f "$1" "$1.stamp"; set -C; echo "$2 $(digest /usr/bin)" >"$1"; stamp >"$1.stamp""#;

pub(crate) struct Programs {
    version: String,
    digest: String,
    /// The digest of a release, and that of the programs which an apply has installed from it.
    record: Option<(String, String)>,
    /// The node still runs an earlier program.
    is_stale: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Comparison {
    #[default]
    Same,
    Other,
    /// No record says which release the programs are from: they were installed by hand or by an older CLI.
    Unrecorded,
}

async fn script(ssh: &Ssh<'_>, script: &str, arguments: &[&str]) -> Result<String, Failure> {
    ssh.script(&format!("{DIGEST}\n{script}"), arguments).await
}

impl Programs {
    pub(crate) async fn on(ssh: &Ssh<'_>) -> Result<Self, Failure> {
        let output = script(ssh, READ, &[RELEASE_RECORD]).await?;
        let mut lines = output.lines();
        let mut next = || lines.next().unwrap_or_default();
        Ok(Self {
            version: next().trim_start_matches("causewayd ").to_owned(),
            digest: next().to_owned(),
            record: next().split_once(' ').map(|(release, programs)| (release.to_owned(), programs.to_owned())),
            is_stale: !next().is_empty(),
        })
    }

    pub(crate) fn compare(&self, release: &Release) -> Comparison {
        match &self.record {
            _ if self.is_stale || !rollout::runs(&self.version, &release.version) => Comparison::Other,
            None => Comparison::Unrecorded,
            Some((_, programs)) if *programs != self.digest => Comparison::Other,
            Some((recorded, _)) if recorded.eq_ignore_ascii_case(&release.sha256) => Comparison::Same,
            Some(_) => Comparison::Other,
        }
    }
}

/// Copies the release to the server `name` and checks it, unless the server is known to have it. Returns whether it has.
pub(crate) async fn stage(ssh: &Ssh<'_>, name: &str, release: &Release) -> Result<bool, Failure> {
    if Programs::on(ssh).await?.compare(release) == Comparison::Same {
        return Ok(false);
    }
    note(&format!("{name}: copying and checking release {}", release.version));
    let version = staging::stage(ssh, release).await?;
    if !rollout::runs(&version, &release.version) {
        return Err(anyhow::anyhow!("{name}: `release.version` is {}, but its file has {version}", release.version).into());
    }
    Ok(true)
}

/// Records that the installed programs are those of the release with the digest `sha256`.
pub(super) async fn record(ssh: &Ssh<'_>, sha256: &str) -> Result<(), Failure> {
    script(ssh, RECORD, &[RELEASE_RECORD, sha256]).await?;
    staging::discard(ssh).await;
    Ok(())
}

/// Compares unrecorded programs with `release`, and records the result. If they differ, the next plan upgrades them.
pub(crate) async fn identify(ssh: &Ssh<'_>, name: &str, release: &Release) -> Result<(), Failure> {
    let programs = Programs::on(ssh).await?;
    if programs.compare(release) != Comparison::Unrecorded {
        return Ok(());
    }
    stage(ssh, name, release).await?;
    if script(ssh, r#"digest "$1""#, &[staging::DIR]).await?.trim() == programs.digest {
        return record(ssh, &release.sha256).await;
    }
    note(&format!("warning: {name} has another build of {} than `release`: apply again to upgrade it", release.version));
    record(ssh, "unknown").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_alone_does_not_make_a_release() {
        let release = Release { version: "1.0.0".into(), source: "a.deb".into(), sha256: "AB".into() };
        for (version, record, is_stale, expected) in [
            ("1.0.0+a", Some(("ab", "p")), false, Comparison::Same),
            ("1.0.0+a", Some(("cd", "p")), false, Comparison::Other),
            ("1.0.0+a", Some(("ab", "p")), true, Comparison::Other),
            ("1.0.0+a", Some(("ab", "q")), false, Comparison::Other),
            ("1.0.0+a", None, false, Comparison::Unrecorded),
            ("0.9.0", None, false, Comparison::Other),
        ] {
            let record = record.map(|(release, programs)| (release.to_owned(), programs.to_owned()));
            assert_eq!(Programs { version: version.into(), digest: "p".into(), record, is_stale }.compare(&release), expected);
        }
    }
}
