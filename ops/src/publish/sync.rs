//! `causeway derpmap sync`: publishes the fleet's DERP map to Headscale's file or to a tailnet policy.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use causeway_client::Trust;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::Kind;
use causeway_secret_file::atomic_file::{self, Mode};
use clap::{ArgGroup, Args};
use futures::future::OptionFuture;
use serde::Serialize;
use similar::TextDiff;
use tokio::time::{Instant, sleep};

use super::headscale::{self, HEADER, for_headscale};
use super::names::NamePusher;
use super::roots::Roots;
use super::source::Sources;
use super::tailscale::api::Api;
use super::tailscale::policy::{lost_values, regions_of, with_regions};
use super::verify::{Verified, verify};
use crate::base::failure::Failure;
use crate::base::map_file::MapFile;
use crate::base::output::{News, Output, note};
use crate::base::signals::interrupted;
use crate::base::text;
use crate::base::values::parse_duration;
use crate::client::connection::Settings;
use crate::client::token::{LINK_TOKEN_VARIABLE, TokenClient};

// A link stores these options as variables, which an older release ignores.
pub(crate) const FAILOVER_VARIABLE: &str = "CAUSEWAY_LINK_FAILOVER";
pub(crate) const CONFIG_VARIABLE: &str = "CAUSEWAY_HEADSCALE_CONFIG";
pub(crate) const METRICS_VARIABLE: &str = "CAUSEWAY_HEADSCALE_METRICS";
pub(crate) const MANAGER_VARIABLE: &str = "CAUSEWAY_LINK_MANAGER_STATUS";

/// How often a policy that somebody edits at the same time is read again.
const POLICY_ATTEMPTS: usize = 3;

/// How often `--watch` reads the policy while the map does not change, to restore regions that were edited by hand.
const POLICY_RECHECK: Duration = Duration::from_secs(600);

/// Publish the fleet's DERP map to Headscale or Tailscale.
///
/// Takes the map from a node that has a quorum: one of --from, or else any node of the last map. If there is none, the
/// published map stays as it is. With a link token in CAUSEWAY_LINK_TOKEN, it needs neither --from nor a connected node.
///
/// Each changed entry is first verified as a client would. One that answers but fails is held back, and the command exits
/// with 1. One that is unreachable or, without --tls-ca, has an unknown CA is published with a warning.
///
/// --tailscale needs TAILSCALE_API_KEY, or TAILSCALE_OAUTH_CLIENT_ID and TAILSCALE_OAUTH_CLIENT_SECRET. --names needs
/// HEADSCALE_API_KEY, and a connected node or a link token.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("destination").required(true))]
pub(crate) struct SyncArgs {
    /// Write this file, for Headscale's `derp.paths`.
    #[arg(long, value_name = "FILE", group = "destination")]
    pub(crate) headscale: Option<PathBuf>,
    /// Update the fleet's regions in the tailnet policy file.
    #[arg(long, group = "destination")]
    pub(crate) tailscale: bool,
    /// Also push the names of the machines of the Headscale server at this URL to the fleet.
    #[arg(long, value_name = "URL", conflicts_with_all = ["tailscale", "dry_run"])]
    pub(crate) names: Option<String>,
    /// The network that these machines are in.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NETWORK, requires = "names")]
    pub(crate) network: String,
    /// CA certificate (PEM) to verify Headscale with [default: the system's roots].
    #[arg(long, value_name = "FILE", requires = "names")]
    pub(crate) names_ca: Option<PathBuf>,
    /// A node's /derpmap URL, or a map file whose nodes to ask; repeatable [default: the connected node].
    #[arg(long, value_name = "URL|FILE")]
    pub(crate) from: Vec<String>,
    /// CA certificate (PEM) to verify nodes with [default: the system's roots].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Publish changed entries without verifying them.
    #[arg(long)]
    pub(crate) no_verify: bool,
    /// Keep running, and publish every change.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) watch: bool,
    /// How often --watch fetches the map and the names.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration, requires = "watch")]
    pub(crate) interval: Duration,
    /// Print the change as a diff, without making it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Marks this fleet's regions in the policy file; give each fleet of a tailnet its own.
    #[arg(long, value_name = "NAME", default_value = "relay", value_parser = parse_fleet_name, conflicts_with = "headscale")]
    pub(crate) fleet: String,
    /// List the other regions' nodes in each region, where the control server keeps their order; needs a link token.
    #[arg(long, env = FAILOVER_VARIABLE)]
    pub(crate) failover: bool,
    /// Headscale's configuration, for its other maps and its debug page [default: /etc/headscale/config.yaml].
    #[arg(long, value_name = "FILE", env = CONFIG_VARIABLE)]
    pub(crate) headscale_config: Option<PathBuf>,
    /// Headscale's metrics listener, whose debug page shows the served map [default: its `metrics_listen_addr`].
    #[arg(long, value_name = "URL", env = METRICS_VARIABLE)]
    pub(crate) headscale_metrics: Option<reqwest::Url>,
    /// The status file of the manager that `link --manage` has installed.
    #[arg(long, value_name = "FILE", env = MANAGER_VARIABLE, hide = true)]
    pub(crate) manager_status: Option<PathBuf>,
}

fn parse_fleet_name(name: &str) -> Result<String, &'static str> {
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| name.to_owned()).ok_or("expected ASCII letters, digits, `-`, `_` and `.`")
}

enum Destination<'a> {
    Headscale(&'a Path),
    Tailscale(Api),
}

#[derive(Debug, Serialize)]
struct Published {
    destination: String,
    /// With `dry_run`: whether it would change.
    changed: bool,
    dry_run: bool,
    regions: Vec<u64>,
    /// A unified diff; empty if nothing changes.
    diff: String,
}

pub(crate) async fn run(args: &SyncArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let trust = |flag: &str, file: &Option<PathBuf>| {
        file.as_ref().map(Trust::ca_file).transpose().map_err(|error| Failure::Usage(format!("{flag}: {error}")))
    };
    let headscale = |url| headscale::api::Api::from_environment(url, trust("--names-ca", &args.names_ca)?, settings.timeout);
    let token = std::env::var(LINK_TOKEN_VARIABLE).ok().filter(|token| !token.is_empty());
    let token = token.map(|token| TokenClient::new(Kind::Link, &token)).transpose()?;
    let names = args.names.as_deref().map(headscale).transpose()?;
    let names = names.map(|headscale| NamePusher { headscale, network: &args.network, settings, token: token.as_ref() });
    let destination = match &args.headscale {
        Some(file) => Destination::Headscale(file),
        None => Destination::Tailscale(Api::from_environment(settings.timeout)?),
    };
    let roots = match trust("--tls-ca", &args.tls_ca)? {
        Some(ca) => Roots::Given(ca),
        None => Roots::of(settings),
    };
    let sources = Sources::new(&args.from, token.as_ref(), &roots, settings).await?;
    let mut feed = Feed { sources, roots: (!args.no_verify).then_some(&roots) };
    if args.watch {
        // Side by side, so that an outage of Headscale's API does not hold up the map.
        let stop = interrupted()?;
        return tokio::select! {
            () = stop.cancelled() => Ok(()),
            ended = watch(args, feed, &destination, output) => ended,
            Some(never) = OptionFuture::from(names.as_ref().map(|names| names.keep_pushing(args.interval))) => match never {},
        };
    }
    let Verified { map, held_back, warnings } = feed.next(&destination.published(args).await?).await?;
    warnings.iter().for_each(|warning| note(warning));
    let published = destination.publish(&map, args).await?;
    output.one(&published, || if args.dry_run { format!("{}{published}", published.diff) } else { published.to_string() })?;
    if let Some(names) = names {
        note(&names.push().await?);
    }
    if held_back.is_empty() { Ok(()) } else { Err(anyhow::anyhow!(held_back.join("; ")).into()) }
}

/// Supplies maps that are fit to be published.
struct Feed<'a> {
    sources: Sources<'a>,
    /// `None` with `--no-verify`.
    roots: Option<&'a Roots>,
}

impl Feed<'_> {
    async fn next(&mut self, published: &DerpMap) -> Result<Verified, Failure> {
        let map = self.sources.fetch(published).await?;
        let Some(roots) = self.roots else { return Ok(Verified { map, ..Verified::default() }) };
        let verified = verify(roots, map, published).await;
        if verified.map.regions.is_empty() {
            return Err(anyhow::anyhow!("nothing was published: {}", verified.held_back.join("; ")).into());
        }
        Ok(verified)
    }
}

/// Retries every failure, except a usage error before the first success.
async fn watch(
    args: &SyncArgs,
    mut feed: Feed<'_>,
    destination: &Destination<'_>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (mut last, mut failures): (Option<(DerpMap, Instant)>, _) = (None, News::default());
    let recheck = if args.tailscale { POLICY_RECHECK } else { Duration::ZERO };
    let mut remarks = Vec::new();
    loop {
        let round = async {
            let Verified { map, held_back, warnings } = match &last {
                Some((published, _)) => feed.next(published).await?,
                None => feed.next(&destination.published(args).await?).await?,
            };
            let told = std::mem::replace(&mut remarks, [held_back, warnings].concat());
            remarks.iter().filter(|remark| !told.contains(remark)).for_each(|remark| note(remark));
            if last.as_ref().is_some_and(|(published, at)| *published == map && at.elapsed() < recheck) {
                return Ok(None);
            }
            Ok(Some((destination.publish(&map, args).await?, map)))
        };
        match round.await {
            Ok(None) => failures = News::default(),
            Ok(Some((published, map))) => {
                if published.changed || last.is_none() {
                    output.event(&published, || published.to_string())?;
                }
                (last, failures) = (Some((map, Instant::now())), News::default());
            }
            Err(usage @ Failure::Usage(_)) if last.is_none() => return Err(usage),
            Err(failure) => drop(failures.tell(format!("{}; retrying", causeway_proto::text::printable(&failure.to_string())))),
        }
        sleep(args.interval).await;
    }
}

impl Destination<'_> {
    /// The fleet's regions, as they were last published here.
    async fn published(&self, args: &SyncArgs) -> Result<DerpMap, Failure> {
        let map = match self {
            Self::Headscale(file) => {
                let text = read_map(file).ok().filter(|text| text.starts_with(HEADER));
                text.and_then(|text| MapFile { source: &file.to_string_lossy(), bytes: text.as_bytes() }.map().ok())
            }
            Self::Tailscale(api) => regions_of(&api.log_in().await?.policy().await?.text, &args.fleet),
        };
        Ok(map.unwrap_or_default())
    }

    async fn publish(&self, map: &DerpMap, args: &SyncArgs) -> Result<Published, Failure> {
        let (destination, (old, new)) = match self {
            Self::Headscale(file) => (file.display().to_string(), write_file(file, map, args.dry_run)?),
            Self::Tailscale(api) => ("tailnet policy".to_owned(), update_policy(api, map, args).await?),
        };
        let diff = TextDiff::from_lines(&old, &new).unified_diff().header(&destination, &destination).to_string();
        let regions = map.regions.keys().map(|id| id.0).collect();
        Ok(Published { destination, changed: old != new, dry_run: args.dry_run, regions, diff })
    }
}

fn read_map(file: &Path) -> std::io::Result<String> {
    text::read_at_most(file, causeway_proto::limits::DERP_MAP_LEN_MAX)
}

/// Returns the old and the new content.
fn write_file(file: &Path, map: &DerpMap, dry_run: bool) -> Result<(String, String), Failure> {
    let unusable = |why: &dyn std::fmt::Display| Failure::Usage(format!("--headscale {}: {why}", file.display()));
    let old = match read_map(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.map_err(|error| unusable(&error))?,
    };
    if !old.trim().is_empty() && !old.starts_with(HEADER) {
        return Err(unusable(&"was not generated by causeway, and may list other relays: remove it, or choose another file"));
    }
    let new = for_headscale(&serde_json::to_value(map).context("failed to encode the DERP map")?);
    if new != old && !dry_run {
        // A symbolic link stays, and its target is replaced.
        let target = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        // Another user reads the file.
        let written = atomic_file::replace(&target, new.as_bytes(), Mode::Exact(0o644));
        written.map_err(|error| unusable(&format_args!("{error}: its directory must exist and be writable")))?;
    }
    Ok((old, new))
}

/// Returns the old and the new policy.
async fn update_policy(api: &Api, map: &DerpMap, args: &SyncArgs) -> Result<(String, String), Failure> {
    let session = api.log_in().await?;
    for _ in 0..POLICY_ATTEMPTS {
        let policy = session.policy().await?;
        let new = with_regions(&policy.text, &args.fleet, map).map_err(|why| Failure::Usage(format!("tailnet policy: {why}")))?;
        if new != policy.text {
            session.validate(&new).await?;
            if !args.dry_run && !session.replace(&policy, &new).await? {
                continue;
            }
        }
        lost_values(&policy.text, map).iter().for_each(|loss| note(loss));
        return Ok((policy.text, new));
    }
    Err(Failure::Failed(anyhow::anyhow!("the tailnet policy keeps changing, so nothing was published: try again later")))
}

impl std::fmt::Display for Published {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = match (self.changed, self.dry_run) {
            (false, _) => "up to date",
            (true, false) => "updated",
            (true, true) => "not updated (dry run)",
        };
        let regions: Vec<String> = self.regions.iter().map(u64::to_string).collect();
        write!(f, "{}: {state}, regions {}", self.destination, regions.join(", "))
    }
}
