//! `causeway machine`: nodes on machines that are reached by SSH, as Terraform's targets for machines and clouds want them.

#[cfg(target_os = "linux")]
mod here;

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use causeway_proto::enrolment::Nonce;
use causeway_proto::time::whole_ms;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::fleet_status::{self, FleetStatus};
use super::install_policy;
use super::provisioning::{Named, tell_mesh_key, text_or_file};
use crate::base::failure::Failure;
use crate::base::files::make_private_dir;
use crate::base::output::{News, Output, Table, note, yes_no};
use crate::cli::args::MachineCommand;
use crate::client::connection::Settings;
use crate::install::machine::fleet::{Fleet, Status};
use crate::install::machine::spec::{Machine, NodeWanted, Wanted, parse};
use crate::install::machine::ssh::Ssh;
use crate::operate::enrol::{Secrets, enrol};
use crate::operate::formation::{self, Init};
use crate::operate::leave::GoArgs;
use crate::operate::release::Release;
use crate::operate::{leave, members, mesh_key, rollout};
use crate::publish::settings::MapSettings;

/// Between tries to reach a machine that shall go.
const REACH_INTERVAL: Duration = Duration::from_secs(2);
/// How long the last attempt to reach a new machine may overrun `--wait`, so that it can report its own error.
const ATTEMPT_GRACE: Duration = Duration::from_secs(30);
/// Between looks whether the fleet is healthy.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// Holds the nonce of a machine that is installed: arguments are shown to everybody.
const NONCE_VARIABLE: &str = "CAUSEWAY_NONCE";

/// Runs `causeway machine ...`.
pub(crate) async fn run(command: MachineCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    if cfg!(windows) {
        return Err(Failure::Usage(
            "`causeway machine` forwards Unix sockets over SSH: run it on Linux, macOS or WSL".to_owned(),
        ));
    }
    match command {
        MachineCommand::Install { machine, node, wait } => {
            let machine: Machine = parse("--machine", &machine.machine)?;
            install(&machine, &parse("--node", &node)?, wait).await?;
            Ok(output.one(&Named { node: &machine.name }, || format!("{} is running", machine.name))?)
        }
        MachineCommand::Configure { machine, node, before_policy, wait } => {
            let machine: Machine = parse("--machine", &machine.machine)?;
            let mut node: NodeWanted = parse("--node", &node)?;
            let ssh = Ssh::to(&machine).await?;
            if before_policy {
                node.keep_own_rules(&ssh.config().await?).with_context(|| machine.name.clone())?;
            }
            ssh.settle(&wanted(&machine, &node, wait)?).await?;
            Ok(output.one(&Named { node: &machine.name }, || format!("{} is configured", machine.name))?)
        }
        MachineCommand::Remove { machine, how } => {
            let machine: Machine = parse("--machine", &machine.machine)?;
            remove(&machine, how).await?;
            Ok(output.one(&Named { node: &machine.name }, || format!("{} is removed", machine.name))?)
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
            let status = fleet.status().await;
            Ok(output.one(&status, || told(&status))?)
        }
        MachineCommand::Policy { machines, policy } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            // A machine that is down must not hold up a revocation.
            let reached = join_all(machines.chunks(1).map(Fleet::reach)).await;
            reached.iter().filter_map(|fleet| fleet.as_ref().err()).for_each(|failure| note(&failure.to_string()));
            let nodes: Vec<_> = reached.iter().flatten().flat_map(|fleet| fleet.asked.clone()).collect();
            install_policy::apply(&nodes, &policy, settings, output).await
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
            let fleet = Fleet::reach(&parsed).await?;
            let upgrade = ["machine", "upgrade", "--machines", &machines.machines, "--name"];
            rollout::run_own(&fleet.asked, &upgrade, &how, settings, output).await
        }
        MachineCommand::Upgrade { machines, release, name } => {
            let machines: Vec<Machine> = parse("--machines", &machines.machines)?;
            let machine = machines.iter().find(|machine| machine.name == name);
            let machine = machine.ok_or_else(|| Failure::NotFound(format!("--name: there is no machine {name:?}")))?;
            let ssh = Ssh::to(machine).await?;
            ssh.install(&parse("--release", &release)?).await?;
            ssh.causeway(&["machine", "here", "restart"]).await?;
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
            fleet_status::tell(async || Ok(fleet.status().await), STATUS_INTERVAL, &asked, output).await
        }
        #[cfg(target_os = "linux")]
        MachineCommand::Here(command) => Ok(here::run(command, settings, output).await?),
        #[cfg(not(target_os = "linux"))]
        MachineCommand::Here(_) => Err(super::needs_linux()),
    }
}

/// Without the mesh key: another one comes to all nodes together.
fn wanted(machine: &Machine, node: &NodeWanted, wait: Duration) -> anyhow::Result<Wanted> {
    Ok(Wanted {
        birth: Some(format!("{} {}\n", machine.name, node.generation)),
        config: Some(node.config_toml()?),
        seeds: node.seeds.clone(),
        wait_ms: whole_ms(wait),
        ..Wanted::default()
    })
}

async fn install(machine: &Machine, node: &NodeWanted, wait: Duration) -> Result<(), Failure> {
    let (wanted, key) = (wanted(machine, node, wait)?, mesh_key::read(&node.mesh_key_file).context("mesh_key_file")?);
    let equip = async |ssh: &Ssh<'_>, wanted: &Wanted| {
        if let Some(release) = &node.release
            && !rollout::runs(&ssh.installed().await?, &release.version)
        {
            note(&format!("{}: installing release {}", machine.name, release.version));
            ssh.install(release).await?;
        }
        ssh.settle(wanted).await.map(drop)
    };
    let Some(mesh_port) = &node.enrol_at else {
        return equip(&Ssh::to(machine).await?, &Wanted { mesh_key: Some(key.expose_hex()), ..wanted }).await;
    };
    let nonce = Nonce::from_typed(&std::env::var(NONCE_VARIABLE).unwrap_or_default());
    let nonce = nonce.map_err(|error| Failure::Usage(format!("{NONCE_VARIABLE}: expected the machine's nonce: {error}")))?;
    let ssh = booted(machine, &nonce, node.release.as_ref(), wait).await?;
    // The mesh key comes last, so that the node joins as what it shall be.
    equip(&ssh, &wanted).await?;
    enrol(&machine.name, mesh_port, &Secrets { nonce, key, next: None }, wait).await?;
    ssh.settle(&wanted).await.map(drop)
}

/// The way to a new machine of a cloud, once its first boot is over.
async fn booted<'a>(machine: &'a Machine, nonce: &Nonce, release: Option<&Release>, wait: Duration) -> Result<Ssh<'a>, Failure> {
    let (deadline, mut news) = (Instant::now() + wait, News::default());
    loop {
        let attempt = async {
            Ssh::complete_first_boot(machine, release).await?;
            Ssh::to_newborn(machine, nonce).await
        };
        let late = || {
            Failure::Unreachable(format!(
                "{}: the first boot did not finish in time; see /var/log/cloud-init-output.log there",
                machine.name
            ))
        };
        match timeout_at(deadline + ATTEMPT_GRACE, attempt).await.unwrap_or_else(|_| Err(late())) {
            Err(Failure::Unreachable(why)) if Instant::now() < deadline => {
                news.tell(format!("waiting for {why}"));
                sleep(REACH_INTERVAL).await;
            }
            done => return done,
        }
    }
}

/// Lets the node leave its fleet, and cleans the machine. One that cannot be reached for long is taken for gone.
async fn remove(machine: &Machine, GoArgs { successor, wait, after }: GoArgs) -> Result<(), Failure> {
    let teardown = leave::is_teardown();
    let (wait, patience) = (format!("{}ms", wait.as_millis()), format!("{}ms", after.as_millis()));
    let mut leave = vec!["machine", "here", "leave", &machine.name, "--wait", &wait, "--after", &patience];
    leave.extend(successor.then_some("--successor"));
    let mut silent_since = None;
    loop {
        let gone = async {
            let ssh = match Ssh::to(machine).await {
                // Whoever has lost the mesh key must still get rid of machines that cost money.
                Err(unproven) if teardown => return Err(Failure::Unreachable(unproven.to_string())),
                way => way?,
            };
            if !teardown {
                ssh.causeway(&leave).await?;
            }
            ssh.causeway(&["machine", "here", "remove"]).await
        };
        match gone.await {
            // From the first silence on: a way that breaks after a long wait for its turn says nothing of the machine.
            Err(Failure::Unreachable(why)) if teardown || silent_since.get_or_insert_with(Instant::now).elapsed() >= after => {
                note(&format!("{why}; assuming that the machine no longer exists"));
                return Ok(());
            }
            Err(Failure::Unreachable(_)) => sleep(REACH_INTERVAL).await,
            done => return done.map(drop),
        }
    }
}

impl FleetStatus for Status {
    fn ailing(&self) -> Option<&[String]> {
        (!self.healthy).then_some(&self.problems)
    }

    fn told(&self) -> String {
        told(self)
    }
}

fn told(status: &Status) -> String {
    let mut properties = Table::properties();
    properties
        .property("healthy", yes_no(status.healthy))
        .property("fleet", &*status.fleet_id)
        .property("leader", &*status.leader);
    for problem in &status.problems {
        properties.property("problem", &**problem);
    }
    let mut nodes = Table::new(["NODE", "VERSION"]);
    for (name, version) in &status.nodes {
        nodes.row([name.clone(), version.clone()]);
    }
    format!("{properties}\n{nodes}")
}
