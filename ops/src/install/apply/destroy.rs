//! Destroys a fleet: checks every server, uninstalls `causeway link`, and removes all nodes. Safe to interrupt and rerun.

use anyhow::anyhow;
use futures::future::join_all;

use super::inventory::Owner;
use super::scope::{Kept, Place, Scope, place_of};
use super::server::Server;
use super::survey::{Survey, holds_fleet};
use super::{execute, link};
use crate::base::failure::Failure;
use crate::base::files::remove_file;
use crate::base::output::note;
use crate::client::connection::Settings;
use crate::install::machine::removal::{self, GONE_VARIABLE};

/// Destroys the fleet, and returns the names of the removed nodes. Nodes on cloud machines are left to their own destroy
/// provisioners.
pub(crate) async fn run(kept: &Kept, settings: &Settings) -> Result<Vec<String>, Failure> {
    #[cfg(target_os = "linux")]
    if let Some(dir) = &kept.state_dir {
        kept.status_file.iter().try_for_each(|file| remove_file(file))?;
        return Ok(crate::install::local::background::clean(&crate::base::layout::FleetDir::new(dir)?).await?);
    }
    let scope = Scope {
        owner: Owner { name: kept.name.clone(), state: kept.state.clone() },
        declared: kept.machines.iter().map(place_of).collect(),
        undeclared: Vec::new(),
        seeds: kept.seeds.clone(),
        may_take_over: false,
    };
    let survey = Survey::take_settled(&scope).await;
    let (fleet_id, gone) = (survey.fleet_id(), removal::declared_gone());
    let (mut problems, mut links) = (survivors(kept, &scope, &survey, &gone), Vec::new());
    for machine in link::former_routes(&scope, &survey, kept.link.as_ref()).into_iter().chain(kept.link.clone()) {
        match link::find(&scope.owner, fleet_id, &machine).await {
            Ok(found) => links.extend(found.map(|_| machine)),
            Err(_) if gone.contains(&machine.name) => {}
            Err(failure) => problems.push(may_be_gone(&machine.name, &removal::with_remedy(&machine, &failure))),
        }
    }
    if !problems.is_empty() {
        return Err(anyhow!("{}\nNothing was removed.", problems.join("\n")).into());
    }

    let running: Vec<Place> = survey.all().filter(|server| server.fleet().is_some()).map(Server::place).collect();
    for machine in &links {
        note(&format!("unlink Headscale on {}", machine.ssh.host));
        link::remove(&scope.owner, fleet_id, machine, &running).await?;
    }
    for (server, why) in &survey.foreign {
        note(&format!("warning: {} was left alone: {why}", server.host.address()));
    }
    let mut removed = Vec::new();
    // Clean the declared servers last, because only their inventory records how to reach the servers that are no longer declared.
    for servers in [&survey.unused, &survey.former, &survey.servers] {
        let servers = servers.iter().filter(|server| !server.host.is_in_cloud());
        for outcome in join_all(servers.map(|server| clean(&scope, server, settings))).await {
            removed.extend(outcome?);
        }
    }
    kept.status_file.iter().try_for_each(|file| remove_file(file))?;
    Ok(removed)
}

fn may_be_gone(name: &str, why: &str) -> String {
    format!("{why}\nIf that server is gone, set {GONE_VARIABLE}={name} in the environment, with a comma between several names.")
}

/// Why a node might keep running. After the destroy, no node would be left to detect that.
fn survivors(kept: &Kept, scope: &Scope, survey: &Survey, gone: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for server in survey.unreached.iter().chain(&survey.former_unreached).filter(|server| !server.host.is_in_cloud()) {
        match survey.witness_of(&server.name) {
            Some(witness) => problems.push(removal::still_reached(&server.name, &server.with_remedy(), witness).to_string()),
            None if gone.contains(&server.name) => {}
            None => problems.push(may_be_gone(&server.name, &server.with_remedy())),
        }
    }
    problems.extend(survey.unaccounted(scope).into_iter().map(|member| {
        format!("{} runs at {}, and no route to its server is known: declare it, and apply once", member.name, member.mesh_addr)
    }));
    let is_found =
        !survey.foreign.is_empty() || survey.all().any(|server| holds_fleet(scope, server) || server.host.is_in_cloud());
    let is_gone =
        !kept.machines.is_empty() && kept.machines.iter().all(|machine| machine.is_in_cloud() || gone.contains(&machine.name));
    if problems.is_empty() && !(kept.is_confirmed || is_found || is_gone) {
        problems.push(format!(
            "no node of this fleet was found, and the state may not know its servers: declare them, and apply once. If they are gone, \
             name all nodes in {GONE_VARIABLE}"
        ));
    }
    problems
}

/// Uninstalls the node on `server` if it belongs to this fleet, and returns its name.
async fn clean(scope: &Scope, server: &Server, settings: &Settings) -> Result<Option<String>, Failure> {
    if holds_fleet(scope, server) {
        note(&format!("uninstall {} on {}", server.name(), server.host.address()));
        server.host.remove(server.name(), server.found.is_running.then_some(execute::leaving(false)), settings).await?;
    } else if !server.found.is_empty() {
        note(&format!("warning: {} was left alone: Terraform has not adopted its node", server.host.address()));
        return Ok(None);
    }
    server.host.tidy().await;
    Ok(server.found.owner().map(str::to_owned))
}
