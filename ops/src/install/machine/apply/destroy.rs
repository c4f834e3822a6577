//! `causeway machine destroy`: checks every server, uninstalls `causeway link`, and removes all nodes of a fleet. Safe to
//! interrupt and rerun.

use std::path::PathBuf;

use anyhow::anyhow;
use futures::future::join_all;
use serde::Deserialize;

use super::scope::{Owner, Scope};
use super::server::Server;
use super::survey::{Survey, holds_fleet};
use super::{installer, link};
use crate::base::failure::Failure;
use crate::base::files::remove_file;
use crate::base::output::note;
use crate::install::machine::removal::{self, Removal};
use crate::install::machine::spec::{Machine, parse};

/// What Terraform's state keeps of a fleet: the JSON of `--fleet`. The state of release 0.5.0 has nothing but `machines`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Kept {
    #[serde(default)]
    name: String,
    state: Option<String>,
    machines: Vec<Machine>,
    #[serde(default)]
    seeds: Vec<String>,
    #[serde(default = "removal::ports_of_environment")]
    ports: Vec<u16>,
    /// Headscale's server.
    link: Option<Machine>,
    status_file: Option<PathBuf>,
}

impl Kept {
    pub(crate) fn parse(json: &str) -> Result<Self, Failure> {
        let kept: Self = parse("--fleet", json)?;
        kept.machines.iter().chain(&kept.link).try_for_each(Machine::check)?;
        Ok(kept)
    }
}

/// Destroys the fleet, and returns the names of the removed nodes. Nodes on cloud machines are left to their own destroy
/// provisioners.
pub(crate) async fn run(Kept { name, state, machines, seeds, ports, link, status_file }: Kept) -> Result<Vec<String>, Failure> {
    let scope =
        Scope { owner: Owner { name, state }, machines, seeds, ports, may_take_over: false, formed_host_names: Vec::new() };
    let survey = Survey::take_settled(&scope, true).await;
    let fleet_id = survey.fleet_id();
    check(&scope, &survey).await?;
    let mut links = Vec::new();
    for machine in link::former_routes(&scope, &survey, link.as_ref()).into_iter().chain(link) {
        links.extend(link::find(&scope.owner, fleet_id, &machine).await?.map(|_| machine));
    }

    let running: Vec<Machine> = survey.all().filter(|server| server.fleet().is_some()).map(Server::route).collect();
    for machine in &links {
        if link::remove(&scope.owner, fleet_id, machine, &running).await? {
            note(&format!("the link on {} is undone", machine.ssh.host));
        }
    }
    for (server, why) in &survey.foreign {
        note(&format!("warning: {} was left alone: {why}", server.machine.ssh.host));
    }
    if survey.foreign.is_empty() && !survey.all().any(|server| holds_fleet(&scope, server) || server.machine.is_in_cloud()) {
        note(
            "warning: no node of this fleet was found. If it runs on other servers than those of the last apply, it keeps running: \
             declare those, and apply to manage it again",
        );
    }
    let mut removed = Vec::new();
    // Clean the declared servers last, because only their inventory records how to reach the servers that are no longer declared.
    for servers in [&survey.former, &survey.servers] {
        let outcomes =
            join_all(servers.iter().filter(|server| !server.machine.is_in_cloud()).map(|server| clean(&scope, server)));
        for outcome in outcomes.await {
            removed.extend(outcome?);
        }
    }
    status_file.iter().try_for_each(|file| remove_file(file))?;
    Ok(removed)
}

/// Fails if a node would keep running. After the destroy, no node would be left to detect that.
async fn check(scope: &Scope, survey: &Survey) -> Result<(), Failure> {
    let unreached = survey.unreached.iter().chain(&survey.former_unreached).filter(|server| !server.machine.is_in_cloud());
    let outcomes = join_all(unreached.clone().map(|server| survey.check_gone(scope, server))).await;
    let problems: Vec<String> = outcomes.into_iter().filter_map(|outcome| Some(outcome.err()?.to_string())).collect();
    if !problems.is_empty() {
        return Err(anyhow!("{}\nNothing was removed.", problems.join("\n")).into());
    }
    for server in unreached {
        note(&format!("{}; it counts as gone, so nothing is uninstalled there", server.failure));
    }
    for member in survey.unaccounted(scope).into_iter().filter(|_| scope.machines.iter().any(|machine| !machine.is_in_cloud())) {
        note(&format!("warning: {} keeps running at {}, because no route to its server is known", member.name, member.mesh_addr));
    }
    Ok(())
}

/// Uninstalls the node on `server` if it belongs to this fleet, and returns its name.
async fn clean(scope: &Scope, server: &Server) -> Result<Option<String>, Failure> {
    if holds_fleet(scope, server) {
        if !matches!(installer::remove(server, false, &scope.ports).await?, Removal::Uninstalled) {
            return Ok(None);
        }
    } else if !server.found.is_empty() {
        note(&format!("warning: {} was left alone: Terraform has not adopted its node", server.machine.ssh.host));
        return Ok(None);
    }
    installer::discard_uploads(&server.machine).await;
    Ok(server.found.owner().map(str::to_owned))
}
