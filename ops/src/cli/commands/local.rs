//! `causeway local`: manages background nodes on this machine.

use std::time::Duration;

use super::fleet_status;
use super::provisioning::{Named, apply_policy, tell_mesh_key, text_or_file};
use crate::base::ca;
use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::layout::FleetDir;
use crate::base::output::{Output, Table, yes_no};
use crate::cli::args::{LocalCommand, StatusArgs};
use crate::client::connection::Settings;
use crate::install::apply::fleet::Fleet;
use crate::install::apply::host::local::Local;
use crate::install::local::background::{self, LocalNode};
use crate::install::local::spec::NodeSpec;
use crate::install::local::{membership, prepare};
use crate::install::machine::spec::parse;
use crate::observe::health::Summary;
use crate::operate::{formation, mesh_key};
use crate::publish::settings::MapSettings;

/// The polling interval of `local status --wait`.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `causeway local ...`.
pub(crate) async fn run(command: LocalCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        LocalCommand::Start { state, config, leash, birth, wait } => {
            let spec = read_config(&config)?;
            let fleet = FleetDir::new(&state.state_dir)?;
            let release = birth.release.map(|release| parse("--release", &release)).transpose()?;
            if let Some(file) = &birth.mesh_key_file {
                prepare::fleet_with_key(&fleet, &mesh_key::read(file).map_err(Failure::usage)?)?;
            }
            background::bear(&fleet.node(&spec.name)?, birth.rebirth, release.as_ref()).await?;
            let node = background::start(&fleet, spec, leash.as_deref(), wait).await?;
            let serving = &node.node;
            Ok(output
                .one(&node, || format!("{} is running: DERP {}, pid {}", serving.name, serving.listeners.derp, serving.pid))?)
        }
        LocalCommand::Region { state, config } => {
            let spec = read_config(&config)?;
            let fleet = FleetDir::new(&state.state_dir)?;
            background::describe_region(&fleet, &spec).await?;
            Ok(output.one(&spec.region, || format!("{}: the region name is now {:?}", spec.name, spec.region.name))?)
        }
        LocalCommand::Stop { state, node, remove } => {
            let fleet = FleetDir::new(&state.state_dir)?;
            background::leave(&fleet, &node, remove).await?;
            Ok(output.one(&Named { node: &node }, || format!("{node} is stopped"))?)
        }
        LocalCommand::Leave { state, node, how } => {
            let outcome = background::leave_fleet(&FleetDir::new(&state.state_dir)?, &node, &how, settings).await?;
            Ok(output.one(&Named { node: &node }, || format!("{node} {outcome}"))?)
        }
        LocalCommand::Teardown { state } => {
            let fleet = FleetDir::new(&state.state_dir)?;
            let nodes = fleet.nodes()?.len();
            if nodes > 0 {
                write_atomically(&fleet.teardown(), "", 0o600)?;
            }
            Ok(output
                .one(&serde_json::json!({ "nodes": nodes }), || format!("{nodes} nodes can now be removed without draining"))?)
        }
        LocalCommand::Rollout { state, how } => {
            let fleet = FleetDir::new(&state.state_dir)?;
            let release = parse("--release", &how.release)?;
            Fleet::reach(&Local::all(&fleet)?).await?.roll_out(&release, how.rollout(), "--release", settings, output).await
        }
        LocalCommand::MeshKey { state, key } => {
            let (dir, new) = (FleetDir::new(&state.state_dir)?, mesh_key::read(&key.file).map_err(Failure::usage)?);
            let fleet = Fleet::reach(&Local::all(&dir)?).await?;
            let changed = fleet.change_mesh_key(&new, key.wait).await?;
            if let Some(node) = fleet.asked.first() {
                membership::export_fleet_ca(&dir, node.socket.clone()).await?;
            }
            tell_mesh_key(changed, output)
        }
        LocalCommand::List { state } => {
            let fleet = FleetDir::new(&state.state_dir)?;
            let nodes: Vec<LocalNode> = fleet.nodes()?.iter().map(background::describe).collect::<anyhow::Result<_>>()?;
            Ok(output.list(&nodes, table)?)
        }
        LocalCommand::Init { state, voters, operator_ca, before_policy, wait } => {
            let operator_ca_der = operator_ca.map(|file| ca::read_certificate(&file)).transpose().map_err(Failure::usage)?;
            let fleet = FleetDir::new(&state.state_dir)?;
            let operator_ca_der = operator_ca_der.map(|der| der.to_vec()).unwrap_or_default();
            background::init(&fleet, voters, operator_ca_der, before_policy, wait).await?;
            print_status(&fleet, &background::health(&fleet).await?, &StatusArgs::default(), output)
        }
        LocalCommand::Policy { state, policy } => {
            apply_policy(&background::asked(&FleetDir::new(&state.state_dir)?)?, &policy, settings, output).await
        }
        LocalCommand::Derpmap { state, settings, wait } => {
            let text = text_or_file("--settings", &settings)?;
            let settings = MapSettings::parse_json(&text).map_err(|why| Failure::Usage(format!("--settings: {why}")))?;
            let fleet = FleetDir::new(&state.state_dir)?;
            let edited = formation::set_derp_map(&background::asked(&fleet)?, settings.to_message(), wait).await?;
            Ok(output.one(&edited, || format!("settings applied; regions edited: {}", edited.regions.len()))?)
        }
        LocalCommand::Status { state, asked } => {
            let fleet = FleetDir::new(&state.state_dir)?;
            let look = || async { Ok(background::health(&fleet).await?) };
            let health = Summary::poll(asked.wait.unwrap_or_default(), STATUS_INTERVAL, look).await?;
            print_status(&fleet, &health, &asked, output)
        }
        LocalCommand::Clean { state } => {
            let removed = background::clean(&FleetDir::new(&state.state_dir)?).await?;
            Ok(output.one(&removed, || format!("removed {} nodes", removed.len()))?)
        }
        LocalCommand::Supervise { state, node, leash } => {
            Ok(background::supervise(&FleetDir::new(&state.state_dir)?, &node, leash.as_deref()).await?)
        }
    }
}

fn read_config(config: &str) -> Result<NodeSpec, Failure> {
    NodeSpec::parse(&text_or_file("--config", config)?).map_err(Failure::usage)
}

fn table(nodes: &[LocalNode]) -> Table {
    let mut table = Table::new(["NODE", "REGION", "RUNNING", "PID", "DERP", "MESH", "OPERATOR SOCKET"]);
    for node in nodes {
        table.row([
            node.node.name.clone(),
            format!("{} ({})", node.node.region, node.node.region_id),
            yes_no(node.running),
            if node.node.pid == 0 { String::new() } else { node.node.pid.to_string() },
            node.node.listeners.derp.clone(),
            node.node.listeners.mesh.clone(),
            node.node.listeners.operator_socket.clone(),
        ]);
    }
    table
}

fn print_status(fleet: &FleetDir, health: &Summary, asked: &StatusArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let status = background::status_of(fleet, health)?;
    let details = [("DERP map", status.derpmap_url.as_str()), ("CA", &status.ca_file.to_string_lossy())];
    fleet_status::print(health, &status, &details, &table(&status.nodes), asked, output)
}
