//! `causeway doctor`: runs [`crate::observe::doctor`] and prints its checks.

use std::time::Duration;

use anyhow::anyhow;
use causeway_client::Trust;
use causeway_client::probe::{self, Check, Status, Step};
use causeway_rpc::v1::GetDerpMapRequest;
use serde::Serialize;
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::base::poll::{Polled, poll};
use crate::cli::args::DoctorArgs;
use crate::client::connection::Settings;
use crate::observe::doctor::{self, Doctor, Fleet, Target};

const RETRY_PAUSE: Duration = Duration::from_secs(2);

const RELAY_UNCHECKED: &str = "No check failed, but relaying was not checked: a server that refuses every client looks the same.\n\
    Run `causeway status` on the server, or log in with the `--node-key` of an admitted client.";

const ADMISSION_UNCHECKED: &str =
    "No check failed. Whether your own clients are admitted was not checked: see `causeway status`.";

const SPEED_SCOPE: &str =
    "Speed is measured between this machine and each server. For a client's speed, run this in its network.";

#[derive(Serialize)]
struct Diagnosis<'a> {
    ok: bool,
    /// The earliest check that failed or, if none failed, the earliest warning.
    finding: Option<Finding<'a>>,
    checks: &'a [Check],
}

#[derive(Serialize)]
struct Finding<'a> {
    #[serde(flatten)]
    check: &'a Check,
    cause: &'static str,
    remedy: &'static str,
}

impl<'a> Diagnosis<'a> {
    fn of(checks: &'a [Check]) -> Self {
        let findings = checks.iter().filter_map(|check| {
            let entry = check.code?.entry();
            Some(Finding { check, cause: entry.cause, remedy: entry.remedy })
        });
        let finding = findings.min_by_key(|Finding { check, .. }| (check.status != Status::Failed, check.step));
        Self { ok: checks.iter().all(|check| check.status != Status::Failed), finding, checks }
    }

    fn text(&self) -> String {
        let table = Table::of(["NODE", "CHECK", "RESULT", "DETAIL"], self.checks, |check| {
            [check.node.clone(), check.step.name().to_owned(), check.status.name().to_owned(), check.detail.clone()]
        });
        let has_speed = self.checks.iter().any(|check| check.bits_per_second.is_some());
        let table = if has_speed { format!("{table}\n{SPEED_SCOPE}") } else { table.to_string() };
        let Some(Finding { check, cause, remedy }) = &self.finding else {
            let is_unproven = self.checks.iter().any(|check| check.step == Step::Relay && check.status == Status::Skipped);
            let verdict = match (is_unproven, has_speed) {
                (true, true) => ADMISSION_UNCHECKED,
                (true, false) => RELAY_UNCHECKED,
                (false, _) => "All checks passed.",
            };
            return format!("{table}\n{verdict}");
        };
        let mut finding = Table::properties();
        finding.property(if self.ok { "warning" } else { "cause" }, format!("{}: {cause}", check.place()));
        finding.property("remedy", *remedy).property("code", check.code.map_or("", |code| code.entry().name));
        format!("{table}\n{finding}")
    }
}

pub(super) async fn run(args: &DoctorArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let usage = |flag: &'static str| move |error| Failure::Usage(format!("{flag}: {error}"));
    let key = args.node_key.as_deref().map(probe::load_or_make_key).transpose().map_err(usage("--node-key"))?;
    let client = doctor::client(args.tls_ca.as_ref().map(Trust::ca_file).transpose().map_err(usage("--tls-ca"))?)?;
    let (target, fleet) = if let Some(target) = &args.target {
        (Target::parse(target, args.stun_port)?, Fleet::Configured(Box::new(settings.clone())))
    } else {
        let mut operator = super::status::open(settings).await?;
        let map = operator.get_derp_map(GetDerpMapRequest {}).await?.into_inner().json;
        (Target::Text(map), Fleet::Connected(Box::new(operator)))
    };
    let doctor =
        Doctor { client, key, expects_refusal: args.expect_refusal, is_strict: args.strict, speed: args.speed.then_some(fleet) };

    let (started, wait) = (Instant::now(), args.wait.unwrap_or_default());
    let (checks, failure) = poll::<_, Failure>(RETRY_PAUSE, async || {
        let checks = doctor.examine(&target).await;
        let diagnosis = Diagnosis::of(&checks);
        let failed = diagnosis.finding.as_ref().filter(|_| !diagnosis.ok);
        let failure = failed.map(|Finding { check, cause, .. }| format!("{}: {cause}", check.place()));
        let Some(failure) = failure else { return Ok(Polled::Done((checks, None))) };
        let notice = format!("{failure}; retrying");
        Ok(Polled::pending_for(started, wait, Ok((checks, Some(failure)))).noting(notice))
    })
    .await?;
    let diagnosis = Diagnosis::of(&checks);
    output.one(&diagnosis, || diagnosis.text())?;
    failure.map_or(Ok(()), |failure| Err(anyhow!(failure).into()))
}
