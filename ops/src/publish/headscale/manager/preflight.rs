//! Decides whether Headscale would start again. The check is repeated between restarts too, so that `status` reports a
//! problem before a failover depends on it.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

use super::configtest::{self, Error};
use super::prerequisites;
use super::process::Process;
use super::server::Run;
use super::settings::Settings;
use crate::base::platform::change_marker;
use crate::publish::headscale::local::Config;
use crate::publish::other_regions::OtherRegion;

/// Pause between checks. A change of the database or of a remote service shows only in the next check.
const PAUSE_AFTER_SUCCESS: Duration = Duration::from_secs(60);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);
/// With many machines the check takes long, so the pause is at least this many times its duration.
const PAUSE_FACTOR: u32 = 10;
/// A restart relies on a check of at most this age.
const FRESH: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Report,
    Restart,
}

/// The process and the file versions that a check has depended on.
#[derive(PartialEq, Eq)]
pub(super) struct Inputs(Run, Vec<Option<(u64, i64, i64)>>);

impl Inputs {
    pub(super) fn of(config: &Config, settings: &Settings, run: Run, process: Option<&Process>) -> Self {
        let mut files = prerequisites::files(config, settings);
        files.extend(process.map(|process| process.entry("exe")));
        Self(run, files.iter().map(|file| file.metadata().ok().as_ref().map(change_marker)).collect())
    }
}

struct Outcome {
    inputs: Inputs,
    ended: Instant,
    duration: Duration,
    failure: Option<String>,
}

#[derive(Default)]
pub(super) struct Preflight {
    last: Option<Outcome>,
    /// The warning if Headscale's own check cannot be run.
    untested: Option<String>,
    /// The regions of `derp.urls`.
    pub(super) remote_regions: Vec<OtherRegion>,
}

impl Preflight {
    /// The last result, if it still holds.
    pub(super) fn recent(&self, inputs: &Inputs, purpose: Purpose) -> Option<anyhow::Result<()>> {
        let last = self.last.as_ref().filter(|last| last.inputs == *inputs)?;
        let age_max = match (&last.failure, purpose) {
            (None, Purpose::Restart) => FRESH,
            (None, Purpose::Report) => PAUSE_AFTER_SUCCESS.max(last.duration * PAUSE_FACTOR),
            (Some(_), _) => PAUSE_AFTER_FAILURE.max(last.duration * PAUSE_FACTOR).min(PAUSE_AFTER_SUCCESS),
        };
        (last.ended.elapsed() < age_max).then(|| last.failure.clone().map_or(Ok(()), |failure| Err(anyhow!(failure))))
    }

    pub(super) fn record(&mut self, inputs: Inputs, began: Instant, result: &anyhow::Result<()>) {
        let failure = result.as_ref().err().map(|error| format!("{error:#}"));
        self.last = Some(Outcome { inputs, ended: Instant::now(), duration: began.elapsed(), failure });
    }

    /// Checks that Headscale would start again. `process` is Headscale's process, or the reason why it is unknown.
    pub(super) async fn check(
        &mut self,
        config: &Config,
        settings: &Settings,
        process: Result<&Process, &str>,
    ) -> anyhow::Result<()> {
        let checks = async {
            prerequisites::check_files(config, settings, process.ok()).await?;
            self.untested = ask_headscale(settings, process).await?;
            prerequisites::check_issuer(config, self.is_tested()).await?;
            self.remote_regions = prerequisites::remote_regions(config).await?;
            anyhow::Ok(())
        };
        checks.await.context("Causeway does not restart Headscale, because it might not start again")
    }

    pub(super) const fn is_tested(&self) -> bool {
        self.untested.is_none()
    }

    pub(super) fn warning(&self) -> Option<String> {
        self.untested.clone()
    }
}

/// Runs Headscale's own check. Returns a warning if that cannot be run.
async fn ask_headscale(settings: &Settings, process: Result<&Process, &str>) -> anyhow::Result<Option<String>> {
    let outcome = match (&settings.check_command, process) {
        (Some(command), _) => configtest::run_command(command).await,
        (None, Ok(process)) => configtest::run(process).await,
        (None, Err(why)) => Err(Error::CannotRun(anyhow!("{why}"))),
    };
    let (why, remedy) = match outcome {
        Ok(()) => return Ok(None),
        Err(Error::Failed(error)) => return Err(error),
        Err(Error::Missing(why)) => {
            (why.to_owned(), "give `causeway link --manage` a --check-command that works, or look for a newer Causeway")
        }
        Err(Error::CannotRun(why)) => (
            format!("{why:#}"),
            "run `causeway link --manage --check-command 'docker exec headscale headscale configtest'`, or the equivalent",
        ),
    };
    Ok(Some(format!(
        "Headscale is restarted without `headscale configtest` ({why}), so a fault in its policy or database would leave it down: {remedy}"
    )))
}
