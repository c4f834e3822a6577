//! Sets up `causeway derpmap sync --watch` as a service.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow};
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::tokens::{GetMap, request};
use causeway_secret_file::input;

use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, write_atomically};
use crate::base::output::{Output, note};
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::client::token::{LINK_TOKEN_VARIABLE, TokenClient};
use crate::install::host::service::{Service, succeed};
use crate::install::link::LinkArgs;
use crate::publish::headscale::api::{Api, KEY_VARIABLE};
use crate::publish::headscale::local::{self, create_api_key};

/// Not below /etc/causeway, which a node on this machine can read.
const SETTINGS_DIR: &str = "/etc/causeway-link";
const MAP_DIR: &str = "/var/lib/causeway-link";
const UNIT: &str = "/usr/lib/systemd/system/causeway-link@.service";
const ACCOUNT: &str = "u causeway-link - \"Causeway map publisher\"";

type Variables = BTreeMap<String, String>;

pub(crate) async fn run(args: &LinkArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let fleet = TokenClient::new(Kind::Link, &args.token)?;
    let (settings_dir, map_dir) = match args.dir.as_ref().map(std::path::absolute).transpose().context("--dir")? {
        Some(dir) => (dir.clone(), dir),
        None if args.dry_run || rustix::process::geteuid().is_root() => (PathBuf::from(SETTINGS_DIR), PathBuf::from(MAP_DIR)),
        None => return Err(Failure::Usage("installing the service needs root: use sudo, or try it out with --dir".to_owned())),
    };
    let network = network_of(&fleet, &settings_dir).await?;
    let (settings_file, map_file) = (settings_dir.join(format!("{network}.env")), map_dir.join(format!("{network}.yaml")));
    let mut variables = read_variables(&settings_file);
    if let Some(other) = other_link(&variables, &fleet.ticket, args.tailscale).filter(|_| !args.replace) {
        return Err(anyhow!("{} already links {other}. To end that link, add --replace", settings_file.display()).into());
    }
    let is_passed_on = |name: &str| {
        name.starts_with(if args.tailscale { "TAILSCALE_" } else { KEY_VARIABLE })
            || ["HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE"].contains(&name)
    };
    let environment = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    variables.extend(environment.filter(|(name, value)| is_passed_on(name) && !value.is_empty()));
    let is_rerun =
        variables.insert(LINK_TOKEN_VARIABLE.to_owned(), fleet.ticket.expose_text()) == Some(fleet.ticket.expose_text());
    let mut options = vec![if args.tailscale { "--tailscale".to_owned() } else { format!("--headscale={}", map_file.display()) }];
    if args.dry_run {
        return Err(exec(sync(&options, &variables)?.arg("--dry-run")));
    }

    if !map_dir.exists() {
        // Headscale has its own user.
        let created =
            fs::create_dir_all(&map_dir).and_then(|()| fs::set_permissions(&map_dir, fs::Permissions::from_mode(0o755)));
        created.with_context(|| map_dir.display().to_string())?;
    }
    let is_service = args.dir.is_none() && Service::here() == Service::Systemd && Path::new(UNIT).exists();
    // The service keeps trying an entry that is held back, so that alone must not keep it from being installed.
    let first = run_once(sync(&options, &variables)?).await;
    if first.as_ref().is_err_and(|failure| failure.code() == 2 || !(is_rerun || map_file.exists())) {
        return first;
    }
    let headscale = local::Config::read(None);
    if !args.tailscale && !args.no_names {
        match names_option(args.names.clone().or_else(|| headscale.url()), &mut variables).await {
            Ok(option) => options.push(option),
            Err(failure) if args.names.is_some() => return Err(failure),
            Err(failure) => {
                note(&format!("warning: clients will have no names: {failure}. Rerun with --names URL and {KEY_VARIABLE}"))
            }
        }
    }
    variables.insert("OPTIONS".to_owned(), options.join(" "));
    if !settings_dir.exists() {
        make_private_dir(&settings_dir)?;
    }
    write_atomically(&settings_file, &environment_file(&variables), 0o600)?;

    let unit = is_service.then(|| format!("causeway-link@{network}"));
    if let Some(unit) = &unit {
        succeed("systemd-sysusers", &["--inline", ACCOUNT]).await?;
        succeed("systemctl", &["enable", "--quiet", unit]).await?;
        succeed("systemctl", &["restart", unit]).await?;
    }
    let keeper =
        unit.as_ref().map_or_else(|| "This command runs until Ctrl-C, and".to_owned(), |unit| format!("The service {unit}"));
    let next = if args.tailscale {
        "`tailscale netcheck` now lists the fleet's regions.".to_owned()
    } else {
        headscale.next_step(&map_file)
    };
    let linked = serde_json::json!({ "network": network, "service": unit, "map_file": (!args.tailscale).then_some(&map_file) });
    let task = if first.is_ok() { "keeps the map current" } else { "keeps retrying what has failed" };
    output.event(&linked, || format!("{keeper} {task}.\n{next}"))?;
    if is_service { first } else { Err(exec(sync(&options, &variables)?.arg("--watch").stdout(std::io::stderr()))) }
}

/// What the stored `variables` link, if it is another fleet or another kind of control server.
fn other_link(variables: &Variables, ticket: &Ticket, is_tailscale: bool) -> Option<String> {
    let stored = Ticket::parse(Kind::Link, variables.get(LINK_TOKEN_VARIABLE)?).ok()?;
    let was_tailscale = variables.get("OPTIONS")?.starts_with("--tailscale");
    let (relay, server) = (stored.address().places().first()?, if was_tailscale { "Tailscale" } else { "Headscale" });
    (stored.address().digest != ticket.address().digest || was_tailscale != is_tailscale)
        .then(|| format!("the fleet at {relay} to {server}"))
}

/// The token's network, which names the files and the service. A rerun finds it there, even if the token's relays are gone.
async fn network_of(fleet: &TokenClient, settings_dir: &Path) -> Result<String, Failure> {
    let mut files = fs::read_dir(settings_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_token = |file: &Path| read_variables(file).get(LINK_TOKEN_VARIABLE) == Some(&fleet.ticket.expose_text());
    let known =
        files.find_map(|file| Some(file.file_name()?.to_str()?.strip_suffix(".env").filter(|_| has_token(&file))?.to_owned()));
    let network = match (fleet.call(|| request::Kind::GetMap(GetMap::default())).await, known) {
        (Err(Failure::Unreachable(_)), Some(network)) => network,
        (answer, _) => answer?.network,
    };
    let is_name = !network.is_empty() && network.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    Ok(is_name.then_some(network).context("the fleet has sent an invalid network name")?)
}

/// The option that pushes the names, once Headscale has accepted the key in `variables`.
async fn names_option(url: Option<String>, variables: &mut Variables) -> Result<String, Failure> {
    let url = url.context("Headscale's configuration is not on this machine")?;
    if !variables.contains_key(KEY_VARIABLE) {
        variables.insert(KEY_VARIABLE.to_owned(), create_api_key().await?);
        note("created a Headscale API key for reading the machines' names; it stays on this machine");
    }
    Api::new(&url, &variables[KEY_VARIABLE], None, DEFAULT_TIMEOUT)?.machines().await?;
    Ok(format!("--names={}", url.trim()))
}

fn sync(options: &[String], variables: &Variables) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe().context("failed to find this executable")?);
    command.args(["derpmap", "sync"]).args(options).envs(variables).stdin(Stdio::null());
    Ok(command)
}

/// The command prints its own errors.
async fn run_once(command: Command) -> Result<(), Failure> {
    let ended =
        tokio::process::Command::from(command).stdout(std::io::stderr()).status().await.context("failed to run causeway")?;
    let code = ended.code().and_then(|code| code.try_into().ok()).unwrap_or(1);
    if code == 0 { Ok(()) } else { Err(Failure::Other { code, text: String::new() }) }
}

/// Returns only on failure.
fn exec(command: &mut Command) -> Failure {
    anyhow!("failed to run causeway: {}", command.exec()).into()
}

/// For systemd's `EnvironmentFile`, which reads double quotes as a shell does.
fn environment_file(variables: &Variables) -> String {
    let escaped = |value: &str| {
        ["\\", "\"", "$", "`"].iter().fold(value.to_owned(), |value, special| value.replace(special, &format!("\\{special}")))
    };
    variables.iter().map(|(name, value)| format!("{name}=\"{}\"\n", escaped(value.trim()))).collect()
}

fn read_variables(file: &Path) -> Variables {
    let words = shlex::split(&input::read_string(file).unwrap_or_default()).unwrap_or_default();
    words.iter().filter_map(|word| word.split_once('=')).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
