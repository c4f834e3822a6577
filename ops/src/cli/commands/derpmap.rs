//! `causeway derpmap`: shows the fleet's DERP map, changes its settings, and lints any map.

use std::io;
use std::path::Path;

use anyhow::Context;
use causeway_client::{Trust, load_map_json};
use causeway_proto::derpmap::lint::{Finding, Level, lint};
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_rpc::v1;
use causeway_secret_file::input;
use serde::Serialize;
use settings::MapSettings;

use crate::base::failure::Failure;
use crate::base::map_file::{MapFile, not_loaded};
use crate::base::output::{Output, Table, note};
use crate::base::{quote, text};
use crate::cli::args::DerpmapCommand;
use crate::client::connection::Settings;
use crate::publish::headscale::for_headscale;
use crate::publish::{settings, sync};

/// Stands for standard input.
const STDIN: &str = "-";

/// Runs `causeway derpmap ...`.
pub(crate) async fn run(command: DerpmapCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        DerpmapCommand::Show { yaml } => show(yaml, settings, output).await,
        DerpmapCommand::Settings => {
            let made = settings.open().await?.get_derp_map_settings(v1::GetDerpMapSettingsRequest {}).await?.into_inner();
            let made = MapSettings::from_message(made);
            let text = toml::to_string(&made).context("failed to encode the settings as TOML")?;
            Ok(output.one(&made, || quote::toml(&text))?)
        }
        DerpmapCommand::Apply { file, dry_run } => apply(&file, dry_run, settings, output).await,
        DerpmapCommand::Check { source, tls_ca } => check(&source, tls_ca.as_deref(), output).await,
        DerpmapCommand::Sync(args) => sync::run(&args, settings, output).await,
    }
}

async fn show(yaml: bool, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = settings.open().await?;
    let document = operator.get_derp_map(v1::GetDerpMapRequest {}).await?.into_inner();
    let map: serde_json::Value = serde_json::from_str(&document.json)
        .map_err(|error| Failure::Failed(anyhow::anyhow!("the node returned a DERP map that is not valid JSON: {error}")))?;
    if yaml {
        return Ok(output.raw(for_headscale(&map).as_bytes())?);
    }
    Ok(output.one(&map, || map_table(&map))?)
}

fn map_table(map: &serde_json::Value) -> String {
    let mut table = Table::new(["REGION", "CODE", "NODE", "HOST", "IPV4", "IPV6", "DERP", "STUN"]);
    let text = |value: &serde_json::Value, field: &str| match &value[field] {
        serde_json::Value::String(text) => text.clone(),
        serde_json::Value::Null => String::new(),
        other => other.to_string(),
    };
    for region in map["Regions"].as_object().into_iter().flat_map(|regions| regions.values()) {
        for node in region["Nodes"].as_array().into_iter().flatten() {
            let port = |field: &str, default: &str| {
                Some(text(node, field)).filter(|port| !port.is_empty() && port != "0").unwrap_or(default.to_owned())
            };
            let stun = Some(port("STUNPort", "3478")).filter(|port| !port.starts_with('-')).unwrap_or_default();
            table.row([
                text(region, "RegionID"),
                text(region, "RegionCode"),
                text(node, "Name"),
                text(node, "HostName"),
                text(node, "IPv4"),
                text(node, "IPv6"),
                port("DERPPort", "443"),
                stun,
            ]);
        }
    }
    table.to_string()
}

/// What a change of the settings does to the map.
#[derive(Debug, Serialize)]
struct Applied {
    dry_run: bool,
    edited_regions: Vec<u64>,
    added_regions: Vec<u64>,
    retired_regions: Vec<u64>,
    findings: Vec<Finding>,
}

impl Applied {
    fn text(&self) -> String {
        let mut table = Table::properties();
        let ids = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        table.property("settings", if self.dry_run { "not changed (dry run)" } else { "applied" });
        table.property("regions edited", ids(&self.edited_regions));
        table.property("regions added", ids(&self.added_regions));
        table.property("regions retired", ids(&self.retired_regions));
        let findings: Vec<String> = self.findings.iter().map(|finding| format!("{finding}\n")).collect();
        format!("{table}{}", findings.concat())
    }
}

async fn apply(file: &Path, dry_run: bool, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = file.display();
    let text = if file.as_os_str() == STDIN {
        text::read_stdin(DERP_MAP_LEN_MAX).context("failed to read standard input")?
    } else {
        text::read_at_most(file, DERP_MAP_LEN_MAX).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::NotFound(format!("{name}: no such file")),
            _ => Failure::Failed(anyhow::anyhow!("{name}: {error}")),
        })?
    };
    let wanted = MapSettings::parse(&text).map_err(|why| Failure::Usage(format!("{name}: {why}")))?;
    let request = v1::SetDerpMapSettingsRequest { settings: Some(wanted.to_message()), dry_run, signed: None };
    let mut operator = settings.open().await?;
    let made = operator.set_derp_map_settings(request).await;
    let made = made.map_err(|status| Failure::from(status).in_input(name))?.into_inner();
    if MapSettings::names_plain_mode(&text)
        && let Ok((_, health)) = operator.cluster_health().await
    {
        for link in health.map_links.iter().filter(|link| link.failover_map) {
            note(&format!(
                "the link of network `{}` keeps publishing a failover map until you run `causeway link --no-failover` on {}",
                link.network, link.address
            ));
        }
    }
    let applied = Applied {
        dry_run,
        findings: lint(made.json.as_bytes()),
        edited_regions: made.edited_regions,
        added_regions: made.added_regions,
        retired_regions: made.retired_regions,
    };
    Ok(output.one(&applied, || applied.text())?)
}

/// The linter's findings for a map.
#[derive(Debug, Serialize)]
struct Checked<'a> {
    source: &'a str,
    errors: usize,
    warnings: usize,
    notes: usize,
    findings: Vec<Finding>,
}

impl Checked<'_> {
    fn text(&self) -> String {
        let findings: Vec<String> = self.findings.iter().map(|finding| format!("{finding}\n")).collect();
        let counts = format!("{} errors, {} warnings, {} notes", self.errors, self.warnings, self.notes);
        format!("{}{}: {counts}\n", findings.concat(), self.source)
    }
}

async fn check(source: &str, tls_ca: Option<&Path>, output: &mut Output<'_>) -> Result<(), Failure> {
    let trust = tls_ca.map(Trust::ca_file).transpose().map_err(|error| Failure::Usage(format!("--tls-ca: {error}")))?;
    let text = if source == STDIN {
        input::read_stream(io::stdin(), DERP_MAP_LEN_MAX).context("failed to read standard input")?
    } else {
        load_map_json(source, trust.as_ref()).await.map_err(|error| not_loaded(&error))?
    };
    let findings = MapFile { source, bytes: &text }.read().findings;
    let count = |level: Level| findings.iter().filter(|finding| finding.level == level).count();
    let (errors, warnings, notes) = (count(Level::Error), count(Level::Warning), count(Level::Note));
    let checked = Checked { source, errors, warnings, notes, findings };
    output.one(&checked, || checked.text())?;
    match errors {
        0 => Ok(()),
        _ => Err(Failure::Failed(anyhow::anyhow!("{source} has errors"))),
    }
}
