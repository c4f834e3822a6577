//! Says what an apply will restart, upgrade and remove, before it does any of it. No I/O.

use super::checks::{Checked, Reconfiguration};
use super::desired::Desired;
use super::link;
use super::plan::{Plan, Step, Task};
use super::programs::Staged;
use super::server::Server;

/// One line for each node that is affected. `checked` has an entry for each task.
pub(super) fn lines(desired: &Desired, plan: &Plan<'_>, checked: &[Checked], link: &link::Checked) -> Vec<String> {
    let mut lines = Vec::from_iter(takeover(desired, plan));
    for (task, checked) in plan.tasks.iter().zip(checked) {
        let actions = actions(desired, task, checked);
        if !actions.is_empty() {
            lines.push(format!("{}: {}", task.name(), actions.join("; ")));
        }
    }
    if plan.keys.as_ref().is_some_and(|keys| keys.needs_rotation) {
        lines.push("all nodes: rotate the mesh key, without a restart".to_owned());
    }
    lines.extend(link.actions.iter().cloned());
    let mut links = plan.survey.fleet().and_then(|fleet| fleet.health.as_ref()).into_iter().flat_map(|health| &health.map_links);
    let changes_map = plan.tasks.iter().any(Task::is_new)
        || checked.iter().any(|checked| checked.changes_entry)
        || !(plan.retiring.is_empty() && plan.survey.former_unreached.is_empty());
    if changes_map && links.any(|link| link.server == "managed_headscale") {
        lines.push("headscale: its link restarts it for each change of the DERP map".to_owned());
    }
    lines.extend(plan.retiring.iter().map(|server| format!("{}: {}, last", server.name(), removal(server))));
    for server in &plan.survey.former_unreached {
        lines.push(format!(
            "{}: give up {}, which was not reached; nothing is uninstalled there",
            server.machine.name, server.machine.ssh.host
        ));
    }
    lines
}

fn takeover(desired: &Desired, plan: &Plan<'_>) -> Option<String> {
    let name = &desired.name;
    match &plan.survey.inventory {
        Some(found) if desired.owner().is_other_state(&found.owner) => Some(format!(
            "all servers: take the fleet {name:?} over from another Terraform state, whose destroy then leaves it alone"
        )),
        None if plan.survey.servers.iter().any(|server| server.found.owner().is_some() && !server.machine.is_in_cloud()) => {
            Some(format!("all servers: record that the nodes which an earlier release has installed are the fleet {name:?}"))
        }
        _ => None,
    }
}

fn removal(server: &Server) -> String {
    let host = &server.machine.ssh.host;
    if server.found.is_running { format!("drain it, and uninstall it from {host}") } else { format!("uninstall it from {host}") }
}

fn actions(desired: &Desired, task: &Task<'_>, checked: &Checked) -> Vec<String> {
    let mut actions = Vec::new();
    match task.step {
        Step::Keep => {}
        Step::Adopt => actions.push("adopt the running node".to_owned()),
        Step::Start => actions.push("start the stopped node".to_owned()),
        Step::Install | Step::Replace => {
            let outgoing = task.outgoing().map(|old| format!("remove the old node {} from {}", old.name(), old.machine.ssh.host));
            return outgoing.chain([format!("install a new node on {}", task.desired.machine.ssh.host)]).collect();
        }
    }
    if checked.is_leaving {
        actions.push("end the drain of an unfinished removal".to_owned());
    }
    match &checked.reconfiguration {
        Reconfiguration::None => {}
        Reconfiguration::Reload => actions.push("reload its configuration, without a restart".to_owned()),
        Reconfiguration::Restart(keys) => actions.push(format!("restart it for {}", keys.join(", "))),
        Reconfiguration::Unknown => {
            actions.push("reload its configuration, or restart it if a changed key needs that".to_owned())
        }
    }
    if let Some(release) = desired.release.as_ref().filter(|_| checked.staged == Staged::Different) {
        let restart = if task.step == Step::Start { "" } else { ", with a restart" };
        actions.push(format!(
            "upgrade it from {} to {} (sha256 {:.12}){restart}",
            task.server.release(),
            release.version,
            release.sha256
        ));
    }
    actions
}
