//! Applies the fleet policy without an operator: for Terraform, and beside each node of the Helm chart.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::slice;
use std::time::Duration;

use anyhow::anyhow;
use causeway_rpc::v1;
use clap::Args;
use tokio::time::{Instant, sleep};

use crate::base::failure::Failure;
use crate::base::output::{News, note};
use crate::base::poll::{Polled, poll};
use crate::base::signals::interrupted;
use crate::base::values::parse_duration;
use crate::client::connection::{Asked, Settings, Target};
use crate::operate::{members, policy};

/// The feature level that introduced policies.
const POLICY_LEVEL: u32 = 7;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause before a refused policy is submitted again. Each attempt makes every node check its clients.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Options of `local policy` and `machine policy`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InstallPolicyArgs {
    /// Local file with the policy, which must have an `admission` section.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Do nothing if a node runs a release without policies.
    #[arg(long)]
    pub(crate) if_supported: bool,
    /// Time to wait for the fleet to accept the policy.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub(crate) wait: Duration,
    /// Undo this removal: a key, another name that `policy diff` lists, or @FILE with one per line. Repeatable.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) readmit: Vec<String>,
}

/// Calls `submit` to apply the policy through a voter among `nodes`. Retries transient failures for up to `args.wait`.
pub(crate) async fn apply(
    nodes: &[Asked],
    args: &InstallPolicyArgs,
    settings: &Settings,
    mut submit: impl AsyncFnMut(&Settings) -> Result<(), Failure>,
) -> Result<(), Failure> {
    read(&args.file)?;
    let attempt = async || {
        let settings = Settings { target: Ok(reachable_voter(nodes).await?), ..settings.clone() };
        match check_releases(&settings.open().await?.cluster_status().await?) {
            Ok(()) => submit(&settings).await?,
            Err(outdated) if args.if_supported => note(&outdated.to_string()),
            Err(outdated) => return Err(outdated),
        }
        Ok(())
    };
    retry(if nodes.is_empty() { Duration::ZERO } else { args.wait }, attempt).await
}

/// Repeats a request to the fleet for up to `wait`, unless it is refused.
pub(super) async fn retry<T>(wait: Duration, mut attempt: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let deadline = Instant::now() + wait;
    poll(POLL_INTERVAL, async || {
        let failure = match attempt().await {
            Ok(value) => return Ok(Polled::Done(value)),
            Err(failure) => failure,
        };
        if matches!(failure, Failure::Usage(_) | Failure::Other { .. }) || failure.is_unauthorised() {
            return Err(failure);
        }
        let notice = format!("{failure}; retrying");
        Ok(Polled::pending_until(deadline, Err(failure)).noting(notice))
    })
    .await
}

/// Calls `submit` once for each version of the policy, so that a pod whose copy lags does not keep reverting the others.
///
/// Ends only at a signal, because a container that exits takes its pod out of service.
pub(crate) async fn follow(
    file: &Path,
    settings: &Settings,
    submit: impl AsyncFnMut() -> Result<(), Failure>,
) -> Result<(), Failure> {
    interrupted()?.run_until_cancelled(keep_applying(file, settings, submit)).await;
    Ok(())
}

async fn keep_applying(file: &Path, settings: &Settings, mut submit: impl AsyncFnMut() -> Result<(), Failure>) -> Infallible {
    let (mut seen, mut due, mut backoff, mut news) = (String::new(), None, POLL_INTERVAL, News::default());
    loop {
        let round = async {
            let bundle = read(file)?;
            if bundle != seen {
                (seen, due, backoff) = (bundle, Some(Instant::now()), POLL_INTERVAL);
            }
            if due.is_none_or(|due| Instant::now() < due) {
                return Ok(());
            }
            let fleet = settings.open().await?.cluster_status().await?;
            if fleet.leader == 0 {
                return Err(Failure::Unreachable("the fleet has no leader".to_owned()));
            }
            check_releases(&fleet)?;
            (due, backoff) = (Some(Instant::now() + backoff), BACKOFF_MAX.min(backoff * 2));
            // Report the next failure even if it is a repeat, because each attempt prints its diff, which buries the earlier
            // message.
            news = News::default();
            submit().await?;
            due = None;
            Ok(())
        };
        if let Err(failure) = round.await {
            news.tell(format!("failed to apply the policy: {failure}; retrying"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the policy, checks that it is safe to apply unattended, and returns it bundled with the files that it names.
pub(super) fn read(file: &Path) -> Result<String, Failure> {
    let document = policy::read(file)?;
    let bundle = document.bundle();
    let admission = bundle.parse::<toml::Table>().ok().and_then(|mut policy| policy.remove("admission"));
    let problem = if document.revision.is_some() {
        "remove the line `revision`, which would refuse every later change of this file"
    } else if admission.is_none() {
        "add an [admission] section, because the nodes admit no client without one; an empty section admits every client"
    } else if admission.as_ref().is_some_and(is_open_by_omission) {
        "beside its networks it admits everybody: set `default_network` in [admission] to false, or to true if that is intended"
    } else {
        return Ok(bundle);
    };
    Err(Failure::Usage(format!("{}: {problem}", file.display())))
}

/// Whether the policy lists networks but, because it omits `default_network`, also admits everybody else. An unattended installer
/// cannot ask whether that is intended.
fn is_open_by_omission(admission: &toml::Value) -> bool {
    let list = |key| admission.get(key).and_then(toml::Value::as_array).into_iter().flatten();
    admission.get("default_network").is_none()
        && list("networks").next().is_some()
        && list("sources").all(|source| source.as_str() == Some("deny_file"))
}

async fn reachable_voter(nodes: &[Asked]) -> Result<Target, Failure> {
    for node in nodes {
        if members::voter(slice::from_ref(node)).await.is_ok() {
            return Ok(Target::Socket(node.socket.clone()));
        }
    }
    Err(anyhow!("no voter is reachable, so the policy was not applied").into())
}

pub(super) fn check_releases(fleet: &v1::ClusterStatus) -> Result<(), Failure> {
    let outdated = fleet.nodes.iter().find(|node| (1..POLICY_LEVEL).contains(&node.feature_level));
    match outdated.and_then(|summary| summary.node.as_ref()).filter(|_| fleet.feature_level < POLICY_LEVEL) {
        Some(node) => {
            Err(Failure::Usage(format!("the policy needs an upgrade first: {} runs release {}", node.name, node.version)))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_installer_opens_the_default_network_only_on_request() -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        for (line, is_accepted) in [("", false), ("default_network = true", true), ("sources = ['tailscaled']", true)] {
            std::fs::write(&file, format!("[admission]\n{line}\nnetworks = [{{ name = 'lab' }}]"))?;
            assert_eq!(super::read(file.path()).is_ok(), is_accepted, "{line}");
        }
        Ok(())
    }
}
