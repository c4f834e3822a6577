//! `causeway machine`: manages nodes on machines that are reached over SSH, for Terraform's server and cloud targets.

#[cfg(target_os = "linux")]
mod here;

use std::io::stderr;
use std::path::Path;
use std::time::Duration;

use super::fleet_status;
use super::provisioning::{Named, apply_policy, tell_mesh_key, text_or_file};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, write_atomically};
use crate::base::output::{Format, Output, Table};
use crate::cli::args::{MachineCommand, StatusArgs};
use crate::client::connection::Settings;
use crate::install::machine::apply::converge::{self, Converged};
use crate::install::machine::apply::desired::Desired;
use crate::install::machine::apply::destroy::{self, Kept};
use crate::install::machine::apply::{Owner, drift, link};
use crate::install::machine::fleet::Fleet;
use crate::install::machine::removal::{self, Removal};
use crate::install::machine::spec::{Machine, parse};
use crate::install::machine::ssh::{Ssh, sharing_logins};
use crate::install::machine::{remote, staging};
use crate::observe::health::Summary;
use crate::operate::formation::{self, Init};
use crate::operate::policy::readmission::Readmit;
use crate::operate::roster::Removals;
use crate::operate::{members, rollout};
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

async fn apply(desired: &Desired, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    // Send the output of the individual steps to standard error, because it is progress information and not the result.
    let submit = async |file: &Path, voter: &Settings| {
        super::policy::submit(file, &Readmit::Declared, voter, &mut Output::new(Format::Table, &mut stderr())).await
    };
    let Converged { status, warnings } =
        converge::run(desired, settings, submit, &mut Output::new(Format::Table, &mut stderr())).await?;
    if let Some(file) = &desired.status_file {
        file.parent().into_iter().try_for_each(make_private_dir)?;
        write_atomically(file, &fleet_status::json(&status)?, 0o644)?;
    }
    let text = match warnings.as_str() {
        "" => "the fleet is as declared, and healthy".to_owned(),
        warnings => format!("the fleet is as declared, and `causeway status` reports:\n\n{warnings}"),
    };
    Ok(output.one(&serde_json::json!({ "converged": true, "warnings": warnings }), || text)?)
}

async fn run_command(command: MachineCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        MachineCommand::Apply(fleet) => apply(&Desired::parse(&fleet.fleet)?, settings, output).await,
        MachineCommand::Destroy(fleet) => {
            let nodes = destroy::run(Kept::parse(&fleet.fleet)?).await?;
            let said = if nodes.is_empty() { "no node was removed".to_owned() } else { format!("removed {}", nodes.join(", ")) };
            Ok(output.one(&serde_json::json!({ "nodes": nodes }), || said)?)
        }
        MachineCommand::Diff(fleet) => {
            let drift = drift::find(&Desired::parse(&fleet.fleet)?).await?.join("\n");
            // Terraform's provider `external` accepts only strings.
            let json = serde_json::json!({ "drift": drift });
            Ok(output.one(&json, || if drift.is_empty() { "the fleet is as declared".to_owned() } else { drift })?)
        }
        MachineCommand::Unlink { name, machine, machines } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            let unlinked =
                link::remove(&Owner { name, state: None }, "", &parse("--machine", &machine.machine)?, &machines).await?;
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
            let fleet = Fleet::reach(&machines).await?;
            let present = fleet.members(&voters).await?;
            let request = Init { voters, nodes: machines.len(), operator_ca_der: Vec::new(), wait };
            members::provision(&fleet.asked, &present, &fleet, request, before_policy).await?;
            print_status(&fleet, &Summary::of_all(&fleet.asked).await, &StatusArgs::default(), output).await
        }
        MachineCommand::Policy { machines, policy } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            Fleet::with_reachable(&machines, async |nodes| apply_policy(nodes, &policy, settings, output).await).await
        }
        MachineCommand::Derpmap { machines, settings, wait } => {
            let text = text_or_file("--settings", &settings)?;
            let settings = MapSettings::parse_json(&text).map_err(|why| Failure::Usage(format!("--settings: {why}")))?;
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            let fleet = Fleet::reach(&machines).await?;
            let edited = formation::set_derp_map(&fleet.asked, settings.to_message(), wait).await?;
            Ok(output.one(&edited, || format!("settings applied; regions edited: {}", edited.regions.len()))?)
        }
        MachineCommand::Rollout { machines, how } => {
            let parsed: Vec<Machine> = parse("--machines", &machines.machines)?;
            remote::stage(&parsed, &parse("--release", &how.release)?).await?;
            let fleet = Fleet::reach(&parsed).await?;
            let upgrade = ["machine", "upgrade", "--machines", &machines.machines, "--name"];
            rollout::run_own(&fleet.asked, &upgrade, &how, settings, output).await
        }
        MachineCommand::Upgrade { machines, release, name } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            let machine = machines.iter().find(|machine| machine.name == name);
            let machine = machine.ok_or_else(|| Failure::NotFound(format!("--name: there is no machine {name:?}")))?;
            let ssh = Ssh::to(machine).await?;
            staging::activate(&ssh, &parse("--release", &release)?).await?;
            Ok(output.one(&Named { node: &name }, || format!("{name} is running"))?)
        }
        MachineCommand::MeshKey { machines, key } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            tell_mesh_key(Fleet::reach(&machines).await?.change_mesh_key(&key.file, key.wait).await?, output)
        }
        MachineCommand::Status { machines, asked } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            if let Some(folder) = asked.file.as_deref().and_then(Path::parent) {
                make_private_dir(folder)?;
            }
            let fleet = Fleet::reach(&machines).await?;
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

async fn print_status(fleet: &Fleet<'_>, health: &Summary, asked: &StatusArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let status = fleet.status_of(health).await;
    let nodes = Table::of(["NODE", "VERSION"], &status.nodes, |(name, version)| [name.clone(), version.clone()]);
    fleet_status::print(health, &status, &[], &nodes, asked, output)
}
