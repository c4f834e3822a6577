//! `causeway link --manage` and `--unmanage`: set up and remove the manager, which edits Headscale's configuration and restarts
//! it when the DERP map changes.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, anyhow};
use causeway_proto::id::RegionId;
use tokio_util::sync::CancellationToken;

use super::account::Account;
use super::choices::Link;
use super::publisher::{Publisher, Route, exec, outcome};
use super::{LinkArgs, PublicRelays, public_relays, summary, units};
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::publish::headscale::local::{Config, is_same_file};
use crate::publish::headscale::manager::settings::{self, Settings};
use crate::publish::headscale::manager::switch::{Edit, remove_files};
use crate::publish::headscale::manager::{Manager, link_file};
use crate::publish::map::Kind as RegionKind;
use crate::publish::sync::{CONFIG_VARIABLE, FAILOVER_VARIABLE, MANAGER_VARIABLE, METRICS_VARIABLE, PUBLIC_MAP_VARIABLE};

const UNMANAGE_PAUSE: &str = "warning: a client whose home region leaves the map has no relayed traffic until it has chosen \
    another, which takes up to 30 s if it is busy";

pub(super) async fn run_manager(settings_file: &Path) -> Result<(), Failure> {
    let stop = interrupted()?;
    let settings = Settings::read(settings_file)?;
    note(&format!("delivering {} to the Headscale of {}", settings.link_file.display(), settings.config.display()));
    Manager::open(settings)?.run(&stop).await;
    Ok(())
}

/// Sets up a managed link. Also handles a rerun without `--manage`, which edits nothing.
pub(super) async fn set_up(mut link: Link, args: &LinkArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let headscale = link.running_headscale().await;
    let mut settings = choose_settings(&link, args, &headscale)?;
    let choice = public_relays::choose(&link, args, &settings, &headscale).await?;
    settings.drops_public_relays = choice != PublicRelays::Keep;
    if let Some(token) = args.token.as_deref().filter(|token| *token != "-" && !token.starts_with('@') && link.units.is_none()) {
        return Err(exec(&mut without_token(token, args, choice)?));
    }
    let mut previewed = settings.clone();
    let mut preview = if args.manage { Some(Edit::managing(&mut previewed).await?) } else { None };
    let mut dropped = Vec::new();
    if let Some(preview) = &mut preview {
        preview.show();
        preview.warn(&previewed);
        dropped = preview.dropped_regions(&previewed).await;
        public_relays::store(choice, &previewed, &mut link.publisher);
    }
    link.publisher.set(CONFIG_VARIABLE, settings.config.display());
    if args.dry_run {
        return Err(exec(link.publisher.command()?.arg("--dry-run")));
    }

    link.publisher.set(MANAGER_VARIABLE, settings.status_file.display());
    link.dirs.create(true)?;
    use_account(&mut link, args).await?;
    // An explicit `--names` can fail the command, so check it before Headscale's configuration is edited. Without that flag, an
    // API key is created only after the edit has succeeded.
    if args.names.is_some() {
        link.choose_names(args).await?;
    }
    // From here on, a signal must not leave the change half done.
    let stop = interrupted()?;
    let mut retried = None;
    let change = async {
        // The manager's service may have restarted Headscale since the preview.
        let mut edit = match &preview {
            Some(preview) => Some(Edit::managing(&mut settings).await?.matching(preview)?),
            None => None,
        };
        let mut manager = Manager::open(settings.clone())?;
        let publish = async { publish(&link, &dropped).await.map(|failure| retried = failure) };
        match &mut edit {
            Some(edit) => manager.take_over(edit, &link.files.manager_settings, publish).await?,
            None => publish.await?,
        }
        link.publisher.write(&link.files.variables)?;
        manager.step().await;
        Ok(manager)
    };
    let manager = units::stop_for(link.units.as_ref(), change).await?;
    if link.managed.is_none() && settings.backup().exists() {
        note(&format!("the previous configuration is in {}", settings.backup().display()));
    }
    if args.names.is_none() {
        link.choose_names(args).await?;
        link.publisher.write(&link.files.variables)?;
    }

    let keeper = summary::keeper(&link, retried.is_some());
    let status = manager.status().clone();
    let Some(units) = &link.units else {
        summary::print(&link, &keeper, Some(&status), output).await?;
        return run_in_foreground(&link, manager, &stop).await;
    };
    // Release the manager's lock, so that its service can take it.
    drop(manager);
    units::start(&units.manager).await?;
    units::start(&units.link).await?;
    summary::print(&link, &keeper, Some(&status), output).await?;
    if status.problem.is_some() {
        return Err(anyhow!("the link is installed, but new maps do not reach Headscale until that warning is resolved").into());
    }
    retried.map_or(Ok(()), Err)
}

/// As [`Link::publish`], but keeps the IDs of the `dropped` public regions in the map.
///
/// Fails if they were not written, because the service would retry only after Headscale has restarted without them.
async fn publish(link: &Link, dropped: &[RegionId]) -> Result<Option<Failure>, Failure> {
    if dropped.is_empty() {
        return link.publish(&link.publisher).await;
    }
    let mut publisher = link.publisher.clone();
    publisher.keep_regions(dropped);
    let Some(failure) = link.publish(&publisher).await? else { return Ok(None) };
    let is_written = link_file::read(&link.files.map).is_ok_and(|map| dropped.iter().any(|id| map.regions.contains_key(id)));
    if is_written { Ok(Some(failure)) } else { Err(failure) }
}

fn choose_settings(link: &Link, args: &LinkArgs, headscale: &Config) -> Result<Settings, Failure> {
    let config = std::path::absolute(&headscale.file).context("--headscale-config")?;
    let mut settings = link.managed.clone().unwrap_or_else(|| Settings {
        version: settings::VERSION,
        config: config.clone(),
        link_file: link.files.map.clone(),
        status_file: link.files.manager_status.clone(),
        state_file: link.files.manager_state.clone(),
        ..Settings::default()
    });
    if !is_same_file(&settings.config, &config) {
        return Err(anyhow!("this link manages {}: run `causeway link --unmanage` first", settings.config.display()).into());
    }
    for other in link.dirs.links().iter().filter(|other| other.network != link.files.network) {
        if Settings::read(&other.manager_settings).is_ok_and(|other| is_same_file(&other.copy(), &settings.copy())) {
            return Err(anyhow!("the link of the network {} already manages this Headscale: omit --manage", other.network).into());
        }
    }
    if link.managed.is_none() {
        settings.adopt_edit(headscale);
    }
    if args.headscale_metrics.is_some() && !args.manage {
        return Err(Failure::Usage("this link manages Headscale, so --headscale-metrics needs --manage".to_owned()));
    }
    settings.metrics_url = link.publisher.get(METRICS_VARIABLE).map(str::to_owned);
    if let Some(command) = &args.restart_command {
        settings.restart_command = (!command.trim().is_empty()).then(|| command.clone());
    }
    if let Some(command) = &args.check_command {
        settings.check_command = (!command.trim().is_empty()).then(|| command.clone());
    }
    if args.dir.is_some() && settings.restart_command.is_none() {
        return Err(Failure::Usage("with --dir, --manage needs --restart-command".to_owned()));
    }
    Ok(settings)
}

/// Rebuilds this command so that it reads the token from standard input. In the foreground it keeps running, and every user can
/// see its arguments.
fn without_token(token: &str, args: &LinkArgs, choice: PublicRelays) -> anyhow::Result<Command> {
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(token.trim().as_bytes())?;
    let mut command = Command::new(std::env::current_exe().context("failed to find this executable")?);
    command.args(std::env::args_os().skip(1).map(|word| if word == token { "-".into() } else { word })).stdin(reader);
    if args.manage && args.public_relays.is_none() {
        command.arg(public_relays::option(choice));
    }
    Ok(command)
}

async fn use_account(link: &mut Link, args: &LinkArgs) -> anyhow::Result<()> {
    if args.dir.is_none() {
        let account = Account::find_or_create().await?;
        let dir = &link.dirs.maps;
        std::os::unix::fs::chown(dir, Some(account.uid), Some(account.gid)).with_context(|| dir.display().to_string())?;
        link.publisher.account = Some(account);
    } else if rustix::process::geteuid().is_root() {
        note("warning: with --dir, the process that talks to the fleet runs as root too");
    }
    Ok(())
}

async fn run_in_foreground(link: &Link, manager: Manager, stop: &CancellationToken) -> Result<(), Failure> {
    let mut command = tokio::process::Command::from(link.publisher.watch()?);
    let publish = async {
        let ended = stop.run_until_cancelled(command.kill_on_drop(true).status()).await;
        stop.cancel();
        ended.map_or(Ok(()), |ended| outcome(ended.context("failed to run causeway")?))
    };
    tokio::join!(publish, manager.run(stop)).0
}

pub(super) async fn unmanage(link: &mut Link, args: &LinkArgs) -> Result<(), Failure> {
    let settings = link.managed.take().ok_or_else(|| Failure::Usage("this link does not manage Headscale".to_owned()))?;
    let restores_public_relays = match args.public_relays {
        None | Some(PublicRelays::Keep) => true,
        Some(PublicRelays::Drop) => false,
        Some(PublicRelays::Fallback) => {
            return Err(Failure::Usage("--public-relays fallback needs --manage: with --unmanage, pass keep or drop".to_owned()));
        }
    };
    let former = link.publisher.clone();
    link.publisher.forget_manager();
    release(link, args, former, &settings, restores_public_relays).await?;
    if !args.dry_run && link.headscale().reads(&link.files.map) == Some(false) {
        note("warning: clients no longer get the fleet's regions, and use Headscale's other relays");
    }
    Ok(())
}

/// Undoes the edit of Headscale's configuration, removes the manager, and stores the link's new settings. `former` is the publisher
/// that has supplied the manager. Leaves the link's service stopped.
pub(super) async fn release(
    link: &mut Link,
    args: &LinkArgs,
    mut former: Publisher,
    settings: &Settings,
    restores_public_relays: bool,
) -> Result<(), Failure> {
    // Headscale may have been removed.
    let preview = if settings.config.exists() { Some(Edit::unmanaging(settings, restores_public_relays).await?) } else { None };
    let regains_public_map = restores_public_relays && settings.removed_public_map().is_some();
    let (has_policy, reads_file) =
        (link.publisher.route != Route::File, preview.as_ref().is_some_and(|preview| preview.lists(&link.files.map)));
    // A policy cannot hold the IDs of public regions, so their aliases stay in the file.
    let keeps_aliases = has_policy && reads_file && !regains_public_map;
    let kept = if has_policy { keeps_aliases.then_some(RegionKind::Alias) } else { Some(RegionKind::Fleet) };
    if let Some(preview) = &preview {
        preview.show();
        let has_public_ids = link_file::read(&link.files.map)
            .is_ok_and(|map| map.regions.values().any(|region| region.kind() != RegionKind::Fleet));
        if !has_policy && !reads_file || has_public_ids && !regains_public_map && !keeps_aliases {
            note(UNMANAGE_PAUSE);
        }
    }
    if args.dry_run {
        return Ok(());
    }

    use_account(link, args).await?;
    // `MANAGER_VARIABLE` stays set. Without it, the publisher would mistake the manager's copy of the map for an unrelated map.
    former.account.clone_from(&link.publisher.account);
    former.unset(PUBLIC_MAP_VARIABLE);
    former.set(FAILOVER_VARIABLE, false);
    // From here on, a signal must not leave the change half done.
    interrupted()?;
    let change = async {
        if let Some(preview) = &preview {
            // The manager's service may have restarted Headscale since the preview.
            let mut edit = Edit::unmanaging(settings, restores_public_relays).await?.matching(preview)?;
            Manager::open(settings.clone())?.release(&mut edit, kept, former.run_once()).await?;
        }
        link.publisher.write(&link.files.variables)?;
        Ok(remove_files(settings, &link.files.manager_settings)?)
    };
    units::stop_for(link.units.as_ref(), change).await?;
    if let Some(units) = &link.units {
        units::disable(&units.manager).await?;
    }
    Ok(())
}
