//! The entry point of `causeway link`, which sets up `causeway derpmap sync --watch` as a service.

use std::path::Path;

use anyhow::Context;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;

use super::account::Account;
use super::choices::Link;
use super::publisher::{Route, exec};
use super::{LinkArgs, managed, policy, summary, supervisor, units};
use crate::base::failure::Failure;
use crate::base::output::Output;

/// The size limit for the executable that `--copy-to` copies. A debug build takes a few hundred megabytes.
const PROGRAM_LEN_MAX: usize = 1 << 30;

pub(crate) async fn run(args: &LinkArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(settings_file) = &args.run_manager {
        return managed::run_manager(settings_file).await;
    }
    if let Some(dir) = &args.copy_to {
        return Ok(copy_program(dir)?);
    }
    if let Some((program, arguments)) = args.command.split_first() {
        return Box::pin(supervisor::run(args, program, arguments)).await;
    }
    if args.policy.iter().flatten().any(|url| !url.contains("://")) {
        return Err(Failure::Usage("--policy: expected Headscale's https URL; a token goes before this option".to_owned()));
    }
    if args.policy.is_some() && args.public_relays.is_some() {
        return Err(Failure::Usage(
            "--policy changes only the fleet's regions: omit --public-relays. To use only your relays, then add \
             `\"OmitDefaultRegions\": true` to the policy's `derpMap`"
                .to_owned(),
        ));
    }
    let mut link = Link::choose(args).await?;
    if args.unmanage {
        match link.publisher.route.clone() {
            Route::Policy(url) => policy::leave(&mut link, args, &url).await?,
            _ => managed::unmanage(&mut link, args).await?,
        }
        return if args.dry_run { Ok(()) } else { resume_unmanaged(&link, output).await };
    }
    if let Some(url) = policy::choose(&mut link, args).await? {
        policy::switch(&mut link, args, url).await?;
    } else if let Route::Policy(url) = link.publisher.route.clone() {
        policy::log_in(&mut link, args, &url).await?;
    }
    if args.manage || link.managed.is_some() {
        return managed::set_up(link, args, output).await;
    }
    if args.dry_run {
        return Err(exec(link.publisher.command()?.arg("--dry-run")));
    }

    link.dirs.create(false)?;
    let retried = link.publish(&link.publisher).await?;
    link.choose_names(args).await?;
    link.publisher.write(&link.files.variables)?;
    if let Some(units) = &link.units {
        Account::find_or_create().await?;
        units::start(&units.link).await?;
    }
    summary::print(&link, &summary::keeper(&link, retried.is_some()), None, output).await?;
    if link.units.is_some() { retried.map_or(Ok(()), Err) } else { Err(exec(&mut link.publisher.watch()?)) }
}

/// Starts the link's service after `--unmanage`, and prints the summary.
async fn resume_unmanaged(link: &Link, output: &mut Output<'_>) -> Result<(), Failure> {
    link.dirs.create(false)?;
    let keeper = if let Some(units) = &link.units {
        units::start(&units.link).await?;
        summary::keeper(link, false)
    } else {
        // Publish once, to report to the fleet what Headscale now serves. The result is ignored: the command prints its own
        // errors, and the change is already made.
        drop(link.publisher.run_once().await);
        "Run `causeway link` to keep the map current.".to_owned()
    };
    Ok(summary::print(link, &format!("Headscale is no longer managed. {keeper}"), None, output).await?)
}

/// Copies this executable into `dir`. An identical copy is left alone, so that a link running from it is not disturbed.
fn copy_program(dir: &Path) -> anyhow::Result<()> {
    let program = input::read("/proc/self/exe", PROGRAM_LEN_MAX).context("failed to read this program")?;
    let file = dir.join("causeway");
    if input::read(&file, program.len()).is_ok_and(|old| old == program) {
        return Ok(());
    }
    atomic_file::replace(&file, &program, Mode::Exact(0o755))
        .with_context(|| format!("--copy-to: failed to write {}: mount a volume there, and run as root", file.display()))
}
