//! Plans, applies and destroys the resource `causeway_fleet`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::plugin::{Answer, unknown};
use super::state::State;
use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::install::apply::desired::Desired;
use crate::install::apply::destroy;
use crate::install::apply::host::Host;
use crate::install::apply::observe::{Observed, marked_by};
use crate::install::apply::scope::{Covered, Kept};
use crate::install::apply::step::{Action, Step};
use crate::install::apply::steps::Steps;
use crate::install::apply::{Owner, execute};
use crate::install::machine::spec::Machine;
use crate::operate::leave::is_teardown;

const TAKE_OVER: &str = "take the fleet over from another Terraform state";
const MOVED: &str = "If you have renamed its module or moved it to another one, add this block:\n\n  moved {\n    from = module.OLD\n    \
    to   = module.NEW\n  }";

/// The result of the data source: the steps for the state that the servers name, which may be another than the resource's.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Proposal {
    name: String,
    steps: Vec<String>,
    refusals: Vec<String>,
    problems: Vec<String>,
    warnings: Vec<String>,
    changes_map: bool,
    changes_releases: bool,
    /// See [`Observed::outputs`]. The state has older ones after an apply that has failed.
    outputs: Option<(String, BTreeMap<String, String>)>,
    /// Whether the steps include the policy, which no refusal delays.
    has_policy: bool,
    marked_by: Option<Owner>,
    take_over: bool,
    give_up: Vec<String>,
    /// `None` if the declaration is refused.
    covered: Option<Covered>,
}

impl Proposal {
    fn new(desired: &Desired, observed: &Observed, steps: &Steps, marked_by: Option<Owner>) -> Self {
        let has = |wanted: Action| steps.list.iter().any(|step| step.action == wanted);
        Self {
            name: desired.name.clone(),
            steps: steps.lines(),
            refusals: steps.refusals.clone(),
            problems: [&steps.problems[..], &steps.faults].concat(),
            warnings: steps.warnings.clone(),
            changes_map: steps.list.iter().any(Step::changes_map),
            changes_releases: has(Action::Upgrade),
            outputs: observed.outputs(),
            has_policy: has(Action::ApplyPolicy),
            marked_by,
            take_over: desired.take_over,
            give_up: desired.give_up.clone(),
            covered: steps.refusals.is_empty().then(|| observed.covered(desired)),
        }
    }

    /// Whether the servers belong to another state.
    fn is_foreign(&self, state: &State) -> bool {
        self.marked_by.as_ref().is_some_and(|owner| owner.state.as_ref() != Some(&state.id))
    }

    fn left_behind(&self, state: &State) -> Vec<Machine> {
        self.covered.as_ref().map(|covered| covered.left_behind(state.kept())).unwrap_or_default()
    }

    /// Why this state may not take the steps, not even the policy.
    fn objection(&self, state: &State) -> Option<String> {
        if let Some(Owner { name, .. }) = self.marked_by.as_ref().filter(|_| self.is_foreign(state)) {
            if *name != self.name {
                return Some(format!(
                    "the servers belong to the fleet {name:?}: correct `hosts`, or `state_dir` on this machine. If this is that fleet with \
                     a new state, apply once under its old name"
                ));
            }
            return (!self.take_over).then(|| {
                format!(
                    "the fleet {name:?} on these servers belongs to another Terraform state. If this is a copy, correct `hosts`. If that \
                     state is lost, or its first apply was killed, set the variable `take_over` to true for one apply. `causeway_fleet` \
                     cannot be replaced: omit `-replace`, or run `terraform untaint`. {MOVED}"
                )
            });
        }
        self.covered.as_ref()?.abandons(state.kept(), &self.give_up)
    }
}

async fn look(desired: &Desired, settings: &Settings) -> Result<(Observed, Steps), Failure> {
    let observed = Observed::take(desired, settings).await?;
    let steps = Steps::new(desired, &observed);
    Ok((observed, steps))
}

/// Fails if the variable `cli` has the path of another program. Terraform starts a provider without any variable.
fn check_program(cli: &Path) -> Result<(), Failure> {
    if cli.parent() == Some(Path::new("")) || cli.canonicalize().ok() == std::env::current_exe()?.canonicalize().ok() {
        return Ok(());
    }
    Err(Failure::Usage(format!("cli: the provider is another program than {}: set CAUSEWAY_CLI to that path", cli.display())))
}

/// Reads the servers. It never fails, because Terraform also reads a data source before a destroy.
pub(super) async fn propose(declaration: &str, settings: &Settings) -> Proposal {
    let proposal = async {
        let mut desired = Desired::parse(declaration)?;
        desired.cli.as_deref().map_or(Ok(()), check_program)?;
        let owner = marked_by(&desired).await;
        desired.state = owner.as_ref().and_then(|owner| owner.state.clone());
        let (observed, steps) = look(&desired, settings).await?;
        Ok::<_, Failure>(Proposal::new(&desired, &observed, &steps, owner))
    };
    proposal.await.unwrap_or_else(|failure| Proposal { refusals: vec![failure.to_string()], ..Proposal::default() })
}

/// Why the fleet may not be deleted.
fn check_teardown(state: &State) -> Result<(), String> {
    let kept = state.kept();
    if kept.state_dir.is_none() && kept.machines.is_empty() && !kept.is_confirmed {
        return Err(
            "No node was removed, because this state is from an earlier release: run `terraform apply` once, and then destroy."
                .to_owned(),
        );
    }
    if kept.state_dir.is_some() || is_teardown() {
        return Ok(());
    }
    Err(format!("This would uninstall the whole fleet. If that is intended, set CAUSEWAY_TEARDOWN=1 in the environment. {MOVED}"))
}

/// A function of its arguments alone, because Terraform calls it again before the apply, and compares the results.
pub(super) fn plan(prior: Value, config: Value) -> Answer {
    let state = State::of(&prior);
    if config.is_null() {
        return Answer::of(check_teardown(&state).map(|()| Value::Null), Vec::new());
    }
    let mut planned = json!(state);
    planned["summary"] = config["summary"].clone();
    let mut unknowns = if prior.is_null() { vec!["id", "failure"] } else { Vec::new() };
    let mut answer = Answer::default();
    match config["proposal"].as_str().and_then(|json| serde_json::from_str::<Proposal>(json).ok()) {
        // A new cloud machine does not exist yet.
        None => unknowns.extend(["steps", "problems", "servers", "served", "releases"]),
        Some(mut proposal) => {
            let objection = proposal.objection(&state);
            if objection.is_some() || (!proposal.refusals.is_empty() && !proposal.has_policy) {
                // Terraform also plans before a destroy, which a mistake in the variables must not prevent.
                let refusal = objection.unwrap_or_else(|| proposal.refusals.join("\n"));
                if is_teardown() {
                    answer.warnings.push(refusal.clone())
                } else {
                    answer.error = Some(refusal.clone())
                }
                (proposal.steps, proposal.refusals) = (Vec::new(), vec![refusal]);
            } else if proposal.is_foreign(&state) {
                proposal.steps.insert(0, TAKE_OVER.to_owned());
            }
            let given_up =
                proposal.left_behind(&state).into_iter().map(|old| Step::giving_up(&old.name, &old.ssh.host).to_string());
            planned["steps"] = given_up.chain(proposal.steps).collect();
            planned["problems"] =
                json!([proposal.refusals, proposal.problems].concat().iter().flat_map(|text| text.lines()).collect::<Vec<_>>());
            answer.warnings.extend(proposal.warnings);
            let (map, releases) = proposal.outputs.unzip();
            let has_old_map =
                proposal.changes_map || state.served.get("json").is_none_or(|old| map.is_some_and(|map| map != *old));
            let has_old_releases = has_old_map || proposal.changes_releases || releases.is_some_and(|now| now != state.releases);
            unknowns.extend((planned != prior || has_old_releases).then_some("servers"));
            unknowns.extend(has_old_map.then_some("served"));
            unknowns.extend(has_old_releases.then_some("releases"));
        }
    }
    unknowns.into_iter().for_each(|name| planned[name] = unknown());
    Answer { value: planned, ..answer }
}

/// Takes the steps of `planned`, and updates `state` as far as that has succeeded.
pub(super) async fn apply(state: &mut State, planned: &Value, config: &Value, settings: &Settings) -> Result<(), Failure> {
    if state.id.is_empty() {
        state.id = format!("{:032x}", rand::random::<u128>());
        state.keep(Kept { is_confirmed: true, ..Kept::default() });
    }
    let mut desired = Desired::parse(config["fleet"].as_str().unwrap_or_default())?;
    let owner = marked_by(&desired).await;
    desired.state = Some(state.id.clone());
    let (observed, steps) = look(&desired, settings).await?;
    let proposal = Proposal::new(&desired, &observed, &steps, owner);
    if let Some(objection) = proposal.objection(state) {
        return Err(anyhow!(objection).into());
    }
    // Only the state knows these servers, so the plan could not ask them.
    for old in proposal.left_behind(state) {
        if desired.scope()?.with_key(&old).read().await.is_ok_and(|found| !found.is_empty()) {
            let remedy = "keep it in `hosts` until the new servers have joined, or destroy the fleet first";
            return Err(anyhow!("{} is still installed on {}: {remedy}. Nothing was changed.", old.name, old.ssh.host).into());
        }
    }
    let approved = Vec::<String>::deserialize(&planned["steps"]).unwrap_or_default();
    let unapproved: Vec<String> = steps.list.iter().filter(|step| !step.is_allowed_by(&approved)).map(Step::to_string).collect();
    if !unapproved.is_empty() {
        return Err(anyhow!(
            "the fleet or its files have changed since the plan, which lacks these steps:\n  {}\nNothing was changed. Plan again.",
            unapproved.join("\n  ")
        )
        .into());
    }
    if steps.refusals.is_empty() {
        // Before any step, so that a destroy finds what an unfinished apply leaves.
        state.keep(observed.servers(&desired, &state.kept()));
    }
    let status = execute::run(&desired, &observed, &steps, settings).await?;
    state.keep(Kept { fleet_id: status.fleet_id, ..desired.kept() });
    state.served = BTreeMap::from([("json".to_owned(), status.derp_map.to_string()), ("yaml".to_owned(), status.headscale_yaml)]);
    state.releases = status.nodes;
    Ok(())
}

pub(super) async fn destroy(state: &State, settings: &Settings) -> Result<(), Failure> {
    // Terraform does not plan the deletion that is part of a replacement.
    check_teardown(state).map_err(Failure::Usage)?;
    let mut kept = state.kept();
    let key_file = std::env::var_os("TF_VAR_ssh_key_file").filter(|file| !file.is_empty());
    kept.machines.iter_mut().chain(&mut kept.link).for_each(|machine| machine.ssh.key_file = key_file.clone().map(Into::into));
    destroy::run(&kept, settings).await.map(drop).map_err(|failure| match failure.to_string() {
        text if text.contains("`ssh_key_file`") => {
            anyhow!("{text}\nA destroy reads that variable only from TF_VAR_ssh_key_file.").into()
        }
        _ => failure,
    })
}
