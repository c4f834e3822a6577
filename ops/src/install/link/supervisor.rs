//! `causeway link TOKEN -- headscale serve`: runs Headscale, the manager that restarts it, and the DERP map publisher in one
//! container.
//!
//! Headscale has priority: it keeps running whatever happens to the publisher or the fleet. This process never talks to the
//! fleet; only the sandboxed publisher does.

mod publishing;

use std::ffi::{OsStr, OsString};
use std::os::unix::process::ExitStatusExt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use causeway_secret_file::atomic_file;
use futures::{FutureExt, StreamExt};
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

use self::publishing::Publishing;
use super::{LinkArgs, PublicRelays};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_file};
use crate::base::output::note;
use crate::base::signals;
use crate::publish::api::POLICY_IN_FILE;
use crate::publish::headscale::cli::Cli;
use crate::publish::headscale::local::Config;
use crate::publish::headscale::manager::child::Child;
use crate::publish::headscale::manager::settings::Settings;
use crate::publish::headscale::manager::{Manager, supervision};

/// The exit codes that a shell uses for a program that cannot be run, and as the base for one that a signal has killed.
const NOT_RUN: u8 = 127;
const SIGNALLED: i32 = 128;

struct Link<'a> {
    config: Config,
    /// `None` with `--policy`.
    manager: Option<Manager>,
    publishing: Publishing<'a>,
}

pub(super) async fn run(args: &LinkArgs, program: &OsStr, arguments: &[OsString]) -> Result<(), Failure> {
    let mut stops = signals::receive(&[Signal::TERM, Signal::INT, Signal::QUIT])?;
    let others = signals::receive(&[Signal::HUP, Signal::USR1, Signal::USR2])?;
    let (headscale, link) = prepare(args, program, arguments).await;
    headscale.start().map_err(|error| Failure::Other { code: NOT_RUN, text: format!("{error:#}") })?;

    let run_link = async {
        match link {
            Ok(Some(link)) => drop(AssertUnwindSafe(link.run(&headscale)).catch_unwind().await),
            Ok(None) => {}
            Err(error) => note(&format!("error: Headscale runs without the link, and gets no new maps: {error:#}")),
        }
    };
    let run_to_exit = async {
        // A stop signal also cancels any restart in progress, so no new Headscale process starts after it.
        tokio::select! {
            Some(signal) = stops.next() => headscale.signal(signal),
            () = run_link => {}
        }
        loop {
            tokio::select! {
                Some(signal) = stops.next() => headscale.signal(signal),
                status = headscale.wait() => return status,
            }
        }
    };
    let forward = others.for_each(async |signal| {
        let _serving = headscale.starting.lock().await;
        headscale.signal(signal);
    });
    let status = tokio::select! {
        status = run_to_exit => status?,
        () = forward => headscale.wait().await?,
    };
    match status.code().unwrap_or_else(|| SIGNALLED + status.signal().unwrap_or_default()) {
        0 => Ok(()),
        code => Err(Failure::Other { code: code.try_into().unwrap_or(1), text: String::new() }),
    }
}

/// Prepares Headscale's command and the link. The command is returned even if the link cannot be set up. The link is `None` for a
/// command such as `headscale users list`.
async fn prepare<'a>(
    args: &'a LinkArgs,
    program: &'a OsStr,
    arguments: &[OsString],
) -> (Arc<Child>, anyhow::Result<Option<Link<'a>>>) {
    let child = |variables| Arc::new(Child::new(program.to_owned(), arguments.to_vec(), variables));
    let mut headscale = child(Vec::new());
    let link = async {
        if !arguments.iter().any(|word| word == "serve") {
            note("the link does not run, because the command has no argument `serve`");
            return Ok(None);
        }
        let file = Config::read(args.headscale_config.as_deref().or_else(|| config_option(arguments))).file;
        let mut config = Config::load(&std::path::absolute(file)?).context("--headscale-config")?.with_own_variables();
        config.running.add_release(&Cli { program, config: None }.version().await);
        let mut settings = settings(args, &config)?;
        let managed = child(supervision::variables(&config, &mut settings)?);
        if args.policy.is_some() {
            let prepared = prepare_policy(args, &config, &settings);
            // After a failure, this keeps the map of an earlier manager.
            if settings.copy().exists() {
                headscale = managed;
            }
            prepared?;
            let publishing = Publishing::new(args, program, &config, settings, &[])?;
            return Ok(Some(Link { config, manager: None, publishing }));
        }
        settings.child = Some(Arc::clone(&managed));
        let manager = open(&settings, &config).await;
        // Give Headscale the last stored map even if the link cannot start, as on a full disk.
        if settings.copy().exists() {
            headscale = managed;
        }
        let manager = manager?;
        let publishing = Publishing::new(args, program, &config, settings, &manager.dropped_regions())?;
        Ok(Some(Link { config, manager: Some(manager), publishing }))
    }
    .await;
    (headscale, link)
}

fn settings(args: &LinkArgs, config: &Config) -> anyhow::Result<Settings> {
    let dir = std::path::absolute(args.dir.clone().or_else(|| default_dir(config)).context("pass --dir, with a volume")?)?;
    Ok(Settings {
        config: config.file.clone(),
        metrics_url: args.headscale_metrics.clone().filter(|url| !url.is_empty()),
        drops_public_relays: args.public_relays.is_some_and(|choice| choice != PublicRelays::Keep),
        // The sandboxed publisher may write to `link/`, and read `status/`.
        link_file: dir.join("link/map.yaml"),
        status_file: dir.join("status/status.json"),
        state_file: dir.join("state.json"),
        copy_dir: Some(dir),
        ..Settings::default()
    })
}

/// The default state directory, beside Headscale's Noise key. That key must be on a writable volume, or Headscale would lose its
/// clients whenever the container is replaced.
fn default_dir(config: &Config) -> Option<PathBuf> {
    Some(atomic_file::parent(&config.file).join(config.text("noise.private_key_path")?).with_file_name("causeway"))
}

/// Checks that Headscale can take the map through its policy. If it has no other map, gives it a placeholder to start with.
fn prepare_policy(args: &LinkArgs, config: &Config, settings: &Settings) -> anyhow::Result<()> {
    let has_fallback = args.public_relays == Some(PublicRelays::Fallback);
    ensure!(!has_fallback, "a policy cannot hold a fallback: pass --public-relays keep or drop");
    ensure!(config.running.is_since_0_30, "--policy needs Headscale 0.30 or later");
    // A link that has used the policy must keep running, to tell the fleet that it cannot write.
    let is_first_start = !publishing::policy_key_file(settings).exists();
    ensure!(config.has_policy_in_database() || !is_first_start, POLICY_IN_FILE);
    make_dirs(settings)?;
    // The policy has no regions yet, so clients need the manager's last map.
    if settings.copy().exists() && is_first_start {
        return Ok(());
    }
    if settings.drops_public_relays || !config.has_map() {
        supervision::retire_map(&settings.copy())
    } else {
        remove_file(&settings.copy())
    }
}

fn make_dirs(settings: &Settings) -> anyhow::Result<()> {
    let mut dirs = [&settings.link_file, &settings.status_file].into_iter().map(|file| atomic_file::parent(file));
    dirs.try_for_each(make_private_dir).context("pass --dir, with a writable volume")
}

async fn open(settings: &Settings, config: &Config) -> anyhow::Result<Manager> {
    make_dirs(settings)?;
    let mut manager = Manager::open(settings.clone())?;
    manager.prepare_start(config).await?;
    Ok(manager)
}

/// The value of Headscale's `--config`.
fn config_option(arguments: &[OsString]) -> Option<&Path> {
    let separate = arguments.windows(2).find(|pair| pair[0] == "-c" || pair[0] == "--config").map(|pair| Path::new(&pair[1]));
    let mut words = arguments.iter().filter_map(|word| word.to_str());
    let joined = words.find_map(|word| ["--config=", "-c=", "-c"].iter().find_map(|flag| word.strip_prefix(flag)));
    separate.or(joined.map(Path::new))
}

impl Link<'_> {
    /// Returns when Headscale has exited, other than for a restart.
    async fn run(self, headscale: &Child) {
        let Some(mut manager) = self.manager else {
            tokio::select! {
                _ = headscale.wait() => return,
                never = self.publishing.run() => match never {},
            }
        };
        let starting = headscale.starting.lock().await;
        manager.await_start(&self.config).await;
        drop(starting);
        // Run the manager once before the publisher starts, because the first map depends on the manager's status file.
        manager.step().await;
        let never = CancellationToken::new();
        tokio::select! {
            biased;
            () = manager.run(&never) => {}
            never = self.publishing.run() => match never {},
        }
    }
}
