//! `causeway machine diff`: what an apply would repair. Changes nothing.

use futures::future::join_all;

use super::desired::Desired;
use super::link::Installed;
use super::plan::{Plan, Step, Task};
use super::programs::Programs;
use super::server::Server;
use super::settings;
use super::survey::Survey;
use crate::base::failure::Failure;
use crate::client::api::Operator;
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::install::config::Config;
use crate::install::machine::ssh::Ssh;
use crate::install::paths::CONFIG;
use crate::operate::mesh_key;

/// One sentence for each difference, and for each thing that could not be compared.
pub(crate) async fn find(desired: &Desired) -> Result<Vec<String>, Failure> {
    let key = desired.mesh_key_file.as_deref().map(mesh_key::read).transpose()?;
    let survey = Survey::take(&desired.scope()).await;
    let plan = Plan::new(desired, &survey, key.as_ref());
    let mut drift = plan.problems.clone();
    for (task, found) in plan.tasks.iter().zip(join_all(plan.tasks.iter().map(|task| of_server(desired, task))).await) {
        drift.extend(found.into_iter().map(|what| format!("{}: {what}", task.name())));
    }
    drift.extend(plan.retiring.iter().map(|server| format!("{}: it is not declared, but still installed", server.name())));
    if plan.keys.is_some_and(|keys| keys.needs_rotation) {
        drift.push("the fleet has another mesh key than `mesh_key_file`".to_owned());
    }
    let member = survey.all().find(|server| server.fleet().is_some_and(|fleet| fleet.quorum));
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

async fn of_server(desired: &Desired, task: &Task<'_>) -> Vec<String> {
    let (found, mut drift) = (&task.server.found, Vec::new());
    match task.step {
        Step::Install | Step::Replace if found.is_empty() => return vec!["its server is empty".to_owned()],
        Step::Install | Step::Replace => return vec![format!("its server has the node and generation {}", found.birth)],
        Step::Adopt => return vec!["its server has a node that Terraform has not installed".to_owned()],
        Step::Start if found.release.is_empty() => return vec!["its programs were removed".to_owned()],
        Step::Start => drift.push("its node does not run".to_owned()),
        Step::Keep => {}
    }
    if let Some(release) = &desired.release {
        let compared = async { Programs::drift(&Ssh::to(&task.desired.machine).await?, release).await };
        drift.extend(compared.await.unwrap_or_else(|failure| Some(failure.to_string())));
    }
    if !found.config.parse::<Config>().is_ok_and(|found| task.final_config().has_same_values(&found)) {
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
    if let Some(machine) = desired.link_machine() {
        let link = Installed::on(machine).await?.drift(desired, machine, operator).await?;
        drift.extend(link.map(|what| format!("{}: {what}", machine.name)));
    }
    Ok(())
}
