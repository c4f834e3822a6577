//! `causeway machine diff`: what an apply would repair. Changes nothing.

use super::desired::Desired;
use super::installer::config_of;
use super::link::Installed;
use super::plan::{Plan, Step, fleet_of};
use super::settings;
use super::survey::{Server, Survey};
use crate::base::failure::Failure;
use crate::client::api::Operator;
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::install::config::Config;
use crate::install::paths::CONFIG;
use crate::operate::{mesh_key, rollout};

/// One sentence for each difference, and for each thing that could not be compared.
pub(crate) async fn find(desired: &Desired) -> Result<Vec<String>, Failure> {
    let key = desired.mesh_key_file.as_deref().map(mesh_key::read).transpose()?;
    let survey = Survey::take(desired).await;
    let plan = Plan::new(desired, &survey, key.as_ref());
    let mut drift = plan.problems.clone();
    for (server, step) in &plan.steps {
        drift.extend(of_server(desired, server, *step).into_iter().map(|what| format!("{}: {what}", server.name())));
    }
    if plan.keys.is_some_and(|keys| keys.needs_rotation) {
        drift.push("the fleet has another mesh key than `mesh_key_file`".to_owned());
    }
    let member = survey.servers.iter().find(|server| fleet_of(server).is_some_and(|fleet| fleet.quorum));
    if let Some(member) = member.and_then(Server::asked) {
        let compared = async { of_fleet(desired, &mut member.open(DEFAULT_TIMEOUT).await?, &mut drift).await };
        if let Err(failure) = compared.await {
            drift.push(failure.to_string());
        }
    } else if drift.is_empty() {
        drift.push("the fleet has no quorum".to_owned());
    }
    Ok(drift)
}

fn of_server(desired: &Desired, server: &Server<'_>, step: Step) -> Vec<String> {
    let mut drift = Vec::new();
    match step {
        Step::Install if server.found.is_empty() => return vec!["its server is empty".to_owned()],
        Step::Install | Step::Replace => return vec!["its server has another generation of the node".to_owned()],
        Step::Adopt => return vec!["its server has a node that Terraform has not installed".to_owned()],
        Step::Start if server.found.release.is_empty() => return vec!["its programs were removed".to_owned()],
        Step::Start => drift.push("its node does not run".to_owned()),
        Step::Keep => {}
    }
    if let Some(release) = desired.release.as_ref().filter(|release| !rollout::runs(server.release(), &release.version)) {
        drift.push(format!("it has release {}, not {}", server.release(), release.version));
    }
    let wanted = config_of(server, step, true).ok().and_then(|text| text.parse::<Config>().ok());
    if !wanted.zip(server.found.config.parse::<Config>().ok()).is_some_and(|(wanted, found)| wanted.has_same_values(&found)) {
        drift.push(format!("{CONFIG} was edited"));
    }
    drift
}

async fn of_fleet(desired: &Desired, operator: &mut Operator, drift: &mut Vec<String>) -> Result<(), Failure> {
    if settings::policy_differs(operator, desired).await? {
        drift.push("the fleet's policy was edited".to_owned());
    }
    if let Some(wanted) = &desired.derp_map
        && settings::map_differs(operator, wanted).await?
    {
        drift.push("the settings of the DERP map were edited".to_owned());
    }
    if let Some(machine) = desired.headscale.as_ref().and_then(|headscale| headscale.machine.as_ref()) {
        let link = Installed::on(machine).await?.drift(desired, operator).await?;
        drift.extend(link.map(|what| format!("{}: {what}", machine.name)));
    }
    Ok(())
}
