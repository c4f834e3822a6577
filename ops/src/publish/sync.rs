//! `causeway derpmap sync`: publishes the fleet's DERP map to Headscale's file or to a tailnet policy.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_client::Trust;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::Kind;
use clap::{ArgGroup, Args};
use futures::future::OptionFuture;

use super::api::{Api, KEY_VARIABLE};
use super::control_server::{ControlServer, LocalSettings};
use super::destination::{Destination, Tailnet};
use super::feed::Feed;
use super::headscale::manager::supervision::{aliases_expire_in, retire_map};
use super::headscale::unmanaged::Unmanaged;
use super::headscale_url::HeadscaleUrl;
use super::job::Job;
use super::names::NamePusher;
use super::policy::observed::Observed;
use super::policy::text::DEFAULT_FLEET;
use super::public_regions::PublicRegions;
use super::public_regions::public_map::PublicMap;
use super::publisher::Publisher;
use super::roots::Roots;
use super::source::Sources;
use super::{headscale, watch};
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::base::values::parse_duration;
use crate::client::connection::Settings;
use crate::client::token::{LINK_TOKEN_VARIABLE, TokenClient};

// `causeway link` stores these options as environment variables, which an older release ignores.
pub(crate) const FAILOVER_VARIABLE: &str = "CAUSEWAY_LINK_FAILOVER";
pub(crate) const CONFIG_VARIABLE: &str = "CAUSEWAY_HEADSCALE_CONFIG";
pub(crate) const METRICS_VARIABLE: &str = "CAUSEWAY_HEADSCALE_METRICS";
pub(crate) const MANAGER_VARIABLE: &str = "CAUSEWAY_LINK_MANAGER_STATUS";
pub(crate) const PUBLIC_MAP_VARIABLE: &str = "CAUSEWAY_LINK_PUBLIC_MAP";
pub(crate) const NO_FAULT_RESTARTS_VARIABLE: &str = "CAUSEWAY_LINK_NO_FAULT_RESTARTS";
pub(crate) const FORMER_MAP_VARIABLE: &str = "CAUSEWAY_LINK_FORMER_MAP";
/// Unlike the other variables, `causeway link` does not store this one.
pub(crate) const DROPPED_REGIONS_VARIABLE: &str = "CAUSEWAY_LINK_DROPPED_REGIONS";

/// Publish the fleet's DERP map to Headscale or Tailscale.
///
/// Takes the map from a node that has a quorum: one of --from, or else any node of the last map. If there is none, the
/// published map stays as it is. With a link token in CAUSEWAY_LINK_TOKEN, it needs neither --from nor a connected node.
///
/// Each changed entry is first verified as a client would. One that answers but fails is held back, and the command exits
/// with 1. One that is unreachable or, without --tls-ca, has an unknown CA is published with a warning.
///
/// --tailscale needs TAILSCALE_API_KEY, or TAILSCALE_OAUTH_CLIENT_ID and TAILSCALE_OAUTH_CLIENT_SECRET. --policy and
/// --names need HEADSCALE_API_KEY. --names also needs a connected node or a link token.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("destination").required(true))]
pub(crate) struct SyncArgs {
    /// Write this file, for Headscale's `derp.paths`.
    #[arg(long, value_name = "FILE", group = "destination")]
    pub(crate) headscale: Option<PathBuf>,
    /// Update the fleet's regions in the tailnet policy file.
    #[arg(long, group = "destination")]
    pub(crate) tailscale: bool,
    /// Update the fleet's regions in the policy of the Headscale server at this URL; needs 0.30 and `policy.mode: database`.
    #[arg(long, value_name = "URL", group = "destination")]
    pub(crate) policy: Option<String>,
    /// Also push the names of the machines of the Headscale server at this URL to the fleet.
    #[arg(long, value_name = "URL", conflicts_with_all = ["tailscale", "dry_run"])]
    pub(crate) names: Option<String>,
    /// The network that these machines are in.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NETWORK, requires = "names")]
    pub(crate) network: String,
    /// CA certificate (PEM) to verify Headscale with [default: the system's roots].
    #[arg(long, value_name = "FILE", conflicts_with = "tailscale")]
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
    /// How often --watch fetches the map, and the names (those at least every 30 s).
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration, requires = "watch")]
    pub(crate) interval: Duration,
    /// Print the change as a diff, without making it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Marks this fleet's regions in the policy file; give each fleet of a tailnet its own.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_FLEET, value_parser = parse_fleet_name, conflicts_with = "headscale")]
    pub(crate) fleet: String,
    /// List the other regions' nodes in each region, where the control server keeps their order.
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
    /// With a manager: copy the public relays of this map, as a fallback.
    #[arg(long, value_name = "URL", env = PUBLIC_MAP_VARIABLE, hide = true)]
    pub(crate) public_map: Option<reqwest::Url>,
    /// With a manager: keep these IDs in the map, because Headscale is about to lose their regions.
    #[arg(long, value_name = "IDS", env = DROPPED_REGIONS_VARIABLE, value_delimiter = ',', hide = true)]
    pub(crate) dropped_regions: Vec<u64>,
    /// With a manager: do not change the map for a relay that is silent or fails.
    #[arg(long, env = NO_FAULT_RESTARTS_VARIABLE, hide = true)]
    pub(crate) no_fault_restarts: bool,
    /// With --policy and --watch: empty this earlier map of the link once its aliases have expired.
    #[arg(long, value_name = "FILE", env = FORMER_MAP_VARIABLE, hide = true)]
    pub(crate) former_map: Option<PathBuf>,
}

fn parse_fleet_name(name: &str) -> Result<String, &'static str> {
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| name.to_owned()).ok_or("expected ASCII letters, digits, `-`, `_` and `.`")
}

pub(crate) async fn run(args: &SyncArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let trust = |flag: &str, file: &Option<PathBuf>| {
        file.as_ref().map(Trust::ca_file).transpose().map_err(|error| Failure::Usage(format!("{flag}: {error}")))
    };
    let key = zeroize::Zeroizing::new(std::env::var(KEY_VARIABLE).unwrap_or_default());
    let headscale = |url| Api::headscale(url, &key, trust("--names-ca", &args.names_ca)?, settings.timeout);
    let policy = args.policy.as_deref().map(|url| headscale(HeadscaleUrl::parse("--policy", url)?)).transpose()?;
    let token = std::env::var(LINK_TOKEN_VARIABLE).ok().filter(|token| !token.is_empty());
    let token = token.map(|token| TokenClient::new(Kind::Link, &token)).transpose()?;
    // The service of `causeway link` must keep publishing the map after its machine's address has changed.
    let parse = if token.is_some() { HeadscaleUrl::parse } else { HeadscaleUrl::checked };
    let names = args.names.as_deref().map(|url| headscale(parse("--names", url)?)).transpose()?;
    let names = names.map(|headscale| NamePusher { headscale, network: &args.network, settings, token: token.as_ref() });
    let roots = match trust("--tls-ca", &args.tls_ca)? {
        Some(ca) => Roots::Given(ca),
        None => Roots::of(settings),
    };
    let link = token.as_ref().filter(|_| args.from.is_empty());
    let public_map = args.public_map.clone().filter(|_| args.manager_status.is_some()).map(PublicMap::new);
    let mut publisher = publisher(args, policy, link.is_some(), public_map.as_ref(), settings)?;
    let sources = Sources::new(&args.from, link, &roots, settings).await?;
    let mut feed = Feed { sources, roots: (!args.no_verify).then_some(&roots), is_link: link.is_some() };
    if args.watch {
        // Run these concurrently, so that an outage of Headscale's API does not delay the map.
        let stop = interrupted()?;
        let pushing = Job::default();
        let push = names.as_ref().map(|names| names.keep_pushing(args.interval, &pushing));
        let former_map = args.former_map.as_deref().filter(|_| args.policy.is_some());
        return tokio::select! {
            () = stop.cancelled() => Ok(()),
            failure = watch::run(feed, publisher, link, args.interval, &pushing, output) => Err(failure),
            Some(never) = OptionFuture::from(push) => match never {},
            Some(never) = OptionFuture::from(public_map.as_ref().map(PublicMap::keep_refreshing)) => match never {},
            Some(never) = OptionFuture::from(former_map.map(retire_when_due)) => match never {},
        };
    }
    if let Some(public_map) = &public_map {
        public_map.refresh().await;
    }
    publisher.load().await?;
    let fleet = feed.next(publisher.published(), None).await?;
    let plan = publisher.plan(&fleet, &[]);
    fleet.warnings.iter().chain(&plan.warnings).for_each(|warning| note(warning));
    let published = publisher.publish(&plan, &[], args.dry_run).await?;
    output.one(&published, || if args.dry_run { format!("{}{published}", published.diff) } else { published.to_string() })?;
    if let Some(link) = link
        && !args.dry_run
        && let Err(failure) = link.get_map(Some(publisher.report(Duration::ZERO, plan.problems(), None))).await
    {
        note(&format!("warning: the fleet has no report of this map: {failure}"));
    }
    if let Some(names) = names {
        note(&names.push().await?);
    }
    if plan.held_back.is_empty() { Ok(()) } else { Err(anyhow::anyhow!(plan.held_back.join("; ")).into()) }
}

async fn retire_when_due(map: &Path) -> Infallible {
    while let Some(left) = aliases_expire_in(map) {
        tokio::time::sleep(left).await;
        if let Err(error) = retire_map(map) {
            note(&format!("warning: {error:#}"));
            break;
        }
    }
    std::future::pending().await
}

fn publisher<'a>(
    args: &'a SyncArgs,
    policy: Option<Api>,
    is_link: bool,
    public_map: Option<&'a PublicMap>,
    settings: &Settings,
) -> Result<Publisher<'a>, Failure> {
    let Some(file) = &args.headscale else {
        let local = LocalSettings { file: args.headscale_config.as_deref(), ..LocalSettings::default() };
        let (api, server) = match policy {
            Some(api) => (api, ControlServer::HeadscalePolicy(local)),
            None => (Api::tailscale(settings.timeout)?, ControlServer::Tailscale),
        };
        let tailnet = Tailnet { api, fleet: &args.fleet, skips_conflicts: is_link && args.watch, observed: Observed::default() };
        return Ok(Publisher::new(Destination::Policy(Box::new(tailnet)), server, args.failover));
    };
    // `causeway link` has already checked the file as root. Its service must start even without access to the file, or during an
    // edit.
    if let Some(config) = &args.headscale_config
        && !is_link
    {
        headscale::local::Config::load(config).map_err(|error| Failure::Usage(format!("--headscale-config: {error:#}")))?;
    }
    let server = match &args.manager_status {
        Some(status_file) => ControlServer::managed(status_file),
        None => {
            let headscale = Unmanaged::new(file, args.headscale_config.as_deref(), args.headscale_metrics.as_ref(), is_link);
            ControlServer::Unmanaged(Box::new(headscale))
        }
    };
    let mut publisher = Publisher::new(Destination::Headscale(file), server, args.failover);
    if args.manager_status.is_some() {
        let mut public_regions = PublicRegions::open(file, public_map, &args.dropped_regions);
        public_regions.is_attended = !args.watch;
        publisher.public_regions = Some(public_regions);
        publisher.forbids_fault_restarts = args.no_fault_restarts;
    }
    Ok(publisher)
}
