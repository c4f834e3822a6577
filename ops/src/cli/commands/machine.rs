//! `causeway machine`: manages nodes on machines that are reached over SSH, for Terraform's server and cloud targets.

#[cfg(target_os = "linux")]
mod here;

use std::path::Path;
use std::time::Duration;

use super::fleet_status;
use super::provisioning::{Named, apply_policy, tell_mesh_key, text_or_file};
use crate::base::failure::Failure;
use crate::base::files::make_private_dir;
use crate::base::output::{Output, Table, note};
use crate::cli::args::{MachineCommand, StatusArgs};
use crate::client::connection::Settings;
use crate::install::apply::desired::Desired;
use crate::install::apply::destroy;
use crate::install::apply::fleet::Fleet;
use crate::install::apply::observe::Observed;
use crate::install::apply::scope::Kept;
use crate::install::apply::scope::{Place, place_of};
use crate::install::apply::steps::Steps;
use crate::install::apply::{Owner, execute, link};
use crate::install::machine::remote;
use crate::install::machine::removal::{self, Removal};
use crate::install::machine::spec::{Machine, parse};
use crate::install::machine::ssh::sharing_logins;
use crate::observe::health::Summary;
use crate::operate::formation::{self, Init};
use crate::operate::roster::Removals;
use crate::operate::{members, mesh_key};
use crate::publish::settings::MapSettings;

/// Interval between checks of the fleet's health.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `causeway machine ...`.
pub(crate) async fn run(command: MachineCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    if cfg!(windows) {
        return Err(Failure::Usage(
            "`causeway machine` forwards Unix sockets over SSH: run it on Linux, macOS or WSL".to_owned(),
        ));
    }
    sharing_logins(Box::pin(run_command(command, settings, output))).await
}

fn places(machines: &[Machine]) -> Vec<Place> {
    machines.iter().map(place_of).collect()
}

async fn run_command(command: MachineCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        MachineCommand::Apply(fleet) => {
            let desired = Desired::parse(&fleet.fleet)?;
            let observed = Observed::take(&desired, settings).await?;
            let steps = Steps::new(&desired, &observed);
            steps.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
            execute::run(&desired, &observed, &steps, settings).await?;
            let json = serde_json::json!({ "converged": true, "steps": steps.lines() });
            Ok(output.one(&json, || "the fleet is as declared, and healthy".to_owned())?)
        }
        MachineCommand::Destroy(fleet) => {
            let nodes = destroy::run(&Kept::parse(&fleet.fleet)?, settings).await?;
            let said = if nodes.is_empty() { "no node was removed".to_owned() } else { format!("removed {}", nodes.join(", ")) };
            Ok(output.one(&serde_json::json!({ "nodes": nodes }), || said)?)
        }
        MachineCommand::Diff(fleet) => {
            let desired = Desired::parse(&fleet.fleet)?;
            let steps = Steps::new(&desired, &Observed::take(&desired, settings).await?);
            let drift = [steps.lines(), steps.refusals, steps.problems, steps.faults].concat().join("\n");
            let json = serde_json::json!({ "drift": drift });
            Ok(output.one(&json, || if drift.is_empty() { "the fleet is as declared".to_owned() } else { drift })?)
        }
        MachineCommand::Unlink { name, machine, machines } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            let unlinked =
                link::remove(&Owner { name, state: None }, "", &parse("--machine", &machine.machine)?, &places(&machines))
                    .await?;
            let said = if unlinked { "the link is removed" } else { "no link of this fleet was found" };
            Ok(output.one(&serde_json::json!({ "unlinked": unlinked }), || said.to_owned())?)
        }
        MachineCommand::Install { machine, node, wait } => {
            let machine: Machine = parse("--machine", &machine.machine)?;
            remote::install(&machine, &parse("--node", &node)?, wait).await?;
            Ok(output.one(&Named { node: &machine.name }, || format!("{} is running", machine.name))?)
        }
        MachineCommand::Configure { machine, node, before_policy, wait } => {
            let machine: Machine = parse("--machine", &machine.machine)?;
            remote::configure(&machine, parse("--node", &node)?, before_policy, wait).await?;
            Ok(output.one(&Named { node: &machine.name }, || format!("{} is configured", machine.name))?)
        }
        MachineCommand::Remove { machine, how } => {
            let machine: Machine = parse("--machine", &machine.machine)?;
            let outcome = match removal::remove(&machine, &removal::ports_of_environment(), how).await? {
                Removal::Uninstalled => "is uninstalled",
                Removal::Skipped => "was not reached, so nothing was uninstalled there",
                Removal::Foreign => "is not the node on that server, so nothing was uninstalled there",
            };
            Removals::of_terraform().add(&machine.name);
            Ok(output.one(&Named { node: &machine.name }, || format!("{} {outcome}", machine.name))?)
        }
        MachineCommand::CheckRemoval { machines } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            removal::check_removable(&machines).await?;
            let nodes: Vec<&str> = machines.iter().map(|machine| machine.name.as_str()).collect();
            Ok(output.one(&serde_json::json!({ "nodes": nodes }), || "every node can be removed".to_owned())?)
        }
        MachineCommand::Init { machines, voters, before_policy, wait } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            if let Some(voter) = voters.iter().find(|voter| machines.iter().all(|machine| machine.name != **voter)) {
                return Err(Failure::NotFound(format!("--voters: there is no machine {voter:?}")));
            }
            let fleet = Fleet::reach(&places(&machines)).await?;
            let present = fleet.members(&voters).await?;
            let request = Init { voters, nodes: machines.len(), operator_ca_der: Vec::new(), wait };
            members::provision(&fleet.asked, &present, &fleet, request, before_policy).await?;
            print_status(&fleet, &Summary::of_all(&fleet.asked).await, &StatusArgs::default(), output).await
        }
        MachineCommand::Policy { machines, policy } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            Fleet::with_reachable(&places(&machines), async |nodes| apply_policy(nodes, &policy, settings, output).await).await
        }
        MachineCommand::Derpmap { machines, settings, wait } => {
            let text = text_or_file("--settings", &settings)?;
            let settings = MapSettings::parse_json(&text).map_err(|why| Failure::Usage(format!("--settings: {why}")))?;
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            let fleet = Fleet::reach(&places(&machines)).await?;
            let edited = formation::set_derp_map(&fleet.asked, settings.to_message(), wait).await?;
            Ok(output.one(&edited, || format!("settings applied; regions edited: {}", edited.regions.len()))?)
        }
        MachineCommand::Rollout { machines, how } => {
            let (machines, release): (Vec<Machine>, _) =
                (parse("--machines", &machines.machines)?, parse("--release", &how.release)?);
            remote::stage(&machines, &release).await?;
            Fleet::reach(&places(&machines)).await?.roll_out(&release, how.rollout(), "--release", settings, output).await
        }
        MachineCommand::MeshKey { machines, key } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            tell_mesh_key(
                Fleet::reach(&places(&machines)).await?.change_mesh_key(&mesh_key::read(&key.file)?, key.wait).await?,
                output,
            )
        }
        MachineCommand::Status { machines, asked } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            if let Some(folder) = asked.file.as_deref().and_then(Path::parent) {
                make_private_dir(folder)?;
            }
            let fleet = Fleet::reach(&places(&machines)).await?;
            let look = || async { Ok(Summary::of_all(&fleet.asked).await) };
            let health = Summary::poll(asked.wait.unwrap_or_default(), STATUS_INTERVAL, look).await?;
            print_status(&fleet, &health, &asked, output).await
        }
        #[cfg(target_os = "linux")]
        MachineCommand::Here(command) => Ok(here::run(command, settings, output).await?),
        #[cfg(not(target_os = "linux"))]
        MachineCommand::Here(_) => Err(super::needs_linux()),
    }
}

async fn print_status(fleet: &Fleet, health: &Summary, asked: &StatusArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let status = fleet.status_of(health).await;
    let nodes = Table::of(["NODE", "VERSION"], &status.nodes, |(name, version)| [name.clone(), version.clone()]);
    fleet_status::print(health, &status, &[], &nodes, asked, output)
}
