//! `causeway join`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::Kind;
use causeway_rpc::wire::tokens::{Join, Offer, Use, request};
use futures::future::try_join_all;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use toml_edit::{Item, Value};

use super::init::print_dry_run;
use crate::base::failure::Failure;
use crate::base::files::{remove_file, write_atomically};
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::cli::args::JoinArgs;
use crate::client::api::Operator;
use crate::client::token::TokenClient;
use crate::install::host::eviction;
use crate::install::setup::config::Config;
use crate::install::setup::{Installation, Snapshot, regions, verify};

/// Followed by the fleet's ID.
const ORIGIN: &str = "causeway join, for the fleet ";
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(args: &JoinArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let fleet = TokenClient::new(Kind::Join, &args.token)?;
    let (mut installation, stop) = (Installation::open(args.node.dir.as_deref(), args.node.dry_run)?, interrupted()?);
    let plan = stop.run_until_cancelled(Plan::make(args, &fleet, &mut installation)).await.context("interrupted")??;
    if args.node.dry_run {
        let existing = || installation.existing.unwrap_or_default().0.to_string();
        return print_dry_run(&plan.map_or_else(existing, |plan| plan.text), output);
    }
    match plan {
        Some(plan) => plan.carry_out(args, &fleet, &mut installation, &stop).await?,
        None => note(&format!("this node is in the fleet already, so {} stays as it is", installation.file.display())),
    }
    let check = async {
        let verified = verify(&mut installation.start().await?, false, args.node.wait).await;
        let remedy = "The node has joined. Fix this, and run the command again to check it.";
        Ok(verified.map_err(|failure| anyhow!("{failure}\n{remedy}"))?)
    };
    let relay = stop.run_until_cancelled(check).await;
    if let Some(relay) = installation.tolerate(relay)? {
        let next = "`causeway link` publishes it within a minute, and `causeway status` shows the whole fleet.";
        output.event(&relay, || format!("{relay}\n\n{next}"))?;
    }
    installation.finish(&stop).await
}

/// A join that has passed every check, and has not used the token yet.
struct Plan {
    config: Config,
    wanted: Use,
    /// The configuration, unless another machine takes its place first.
    text: String,
}

impl Plan {
    /// `None` if the node is a member already.
    async fn make(args: &JoinArgs, fleet: &TokenClient, installation: &mut Installation) -> Result<Option<Self>, Failure> {
        let host = args.host.clone().unwrap_or_default();
        let (mut config, wanted) = if let Some(config) = installation.existing.clone() {
            if is_member(args, fleet, installation, &config).await? {
                return Ok(None);
            }
            let [node, host, code] = ["name", "advertise.host_name", "region.code"].map(|key| config.text(key).to_owned());
            let (region_code, region_id) = (args.node.region.clone().unwrap_or(code), config.number("region.id").unwrap_or(0));
            (config, Use { node, host, region_code, region_id, ..Use::default() })
        } else {
            let region_code = args.node.region.clone().or_else(|| regions::guess(&host));
            let region_code =
                region_code.ok_or_else(|| Failure::Usage("--region is missing: give a code such as nyc".to_owned()))?;
            (
                Config::new(&host, &args.node)?,
                Use { node: args.node.name.clone().unwrap_or_default(), host, region_code, ..Use::default() },
            )
        };
        config.set_all(&args.node.set).await?;
        config.print_proxy_block(args.node.proxy, args.host.as_deref().unwrap_or("this server"));

        let offer = check_from_fleet(fleet, &wanted, &config, args.node.proxy.is_some()).await?;
        try_join_all(offer.seeds.iter().map(|seed| check_seed(seed))).await?;

        let wanted = Use { host: offer.place.clone().unwrap_or_default().host, ..wanted };
        if installation.existing.is_none() {
            config.set_host(&wanted.host);
        }
        let text = render(config.clone(), &offer, args, installation).await?;
        if !offer.has_policy {
            note("warning: the fleet has no policy, and admits everybody");
        }
        Ok(Some(Self { config, wanted, text }))
    }

    async fn carry_out(
        self,
        args: &JoinArgs,
        fleet: &TokenClient,
        installation: &mut Installation,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let snapshot = Snapshot::take(installation).await?;
        let join = async {
            let redeem = ask(fleet, Join { wanted: Some(self.wanted), redeem: true, ..Join::default() });
            let offer = stop.run_until_cancelled(redeem).await.context("interrupted")??;
            let text = render(self.config, &offer, args, installation).await?;
            if installation.existing.is_some() {
                // The node discards its old fleet when it starts (`recovery.md`).
                write_atomically(&installation.data_dir.join(eviction::REJOIN_FILE), "", 0o644)?;
                remove_file(&installation.data_dir.join("policy"))?;
            }
            installation.write(&text, &offer.mesh_keys)?;
            note(&format!("wrote {}; starting the node", installation.file.display()));
            // An interruption from here on could remove a node that the fleet has just admitted.
            await_fleet(&mut installation.start().await?, |id| id == offer.fleet_id).await
        };
        let joined = join.await;
        snapshot.settle(installation, Some(joined)).await
    }
}

/// Whether the installed node is in the token's fleet. If it is not, fails unless it may leave its own.
async fn is_member(
    args: &JoinArgs,
    fleet: &TokenClient,
    installation: &mut Installation,
    config: &Config,
) -> Result<bool, Failure> {
    if installation.has_left() {
        return check_options(args, installation, config).map(|()| false);
    }
    if installation.origin().is_some_and(|origin| origin.strip_prefix(ORIGIN).is_some_and(|id| fleet.ticket.is_of_fleet(id))) {
        return Ok(true);
    }
    let is_standalone = config.get("standalone").and_then(Item::as_bool) == Some(true);
    let may_start = is_standalone && args.accept_loss && !args.node.dry_run;
    let status = match if may_start { Some(installation.start().await?) } else { installation.operator().await } {
        Some(mut operator) => operator.cluster_status().await?,
        None => Default::default(),
    };
    if fleet.ticket.is_of_fleet(&status.fleet_id) {
        return Ok(true);
    }
    if !is_standalone || status.nodes.len() > 1 {
        let (file, removal) = (installation.file.display(), installation.removal());
        return Err(
            anyhow!("{file} belongs to a node of another fleet: first run `causeway node leave` there, then {removal}").into()
        );
    }
    check_options(args, installation, config)?;
    if !args.accept_loss && !args.node.dry_run {
        return Err(anyhow!(
            "this standalone node would restart and take the fleet's policy. It keeps its name, certificate and usage records, and \
             loses its own policy, tokens and invitations, and its region ID if that is taken. To proceed, add --accept-loss"
        )
        .into());
    }
    Ok(false)
}

fn check_options(JoinArgs { host, node, .. }: &JoinArgs, installation: &Installation, config: &Config) -> Result<(), Failure> {
    let differs = |given: &Option<String>, key| given.as_ref().is_some_and(|given| given != config.text(key));
    let sets_listener = node.port.is_some() || node.proxy.is_some() || node.self_signed || node.cert_file.is_some();
    if sets_listener || differs(host, "advertise.host_name") || differs(&node.name, "name") {
        return Err(Failure::Usage(format!(
            "the installed node keeps its name, address and certificate, so pass only --region or --set. To start over, {}",
            installation.removal()
        )));
    }
    Ok(())
}

/// Has the fleet check the token and the clock, and dial this machine.
async fn check_from_fleet(fleet: &TokenClient, wanted: &Use, config: &Config, is_proxied: bool) -> Result<Offer, Failure> {
    let [derp, _, mesh] = config.ports();
    // A port mapping is checked once the node runs.
    let own = [(mesh, "advertise.mesh"), (derp, "advertise.derp_port")].into_iter().filter(|(_, key)| config.get(key).is_none());
    let own: Vec<u16> = own.map(|(port, _)| port).filter(|port| *port != 0).collect();
    let mut listeners = Vec::new();
    for port in &own {
        let addresses: [SocketAddr; 2] = [(Ipv6Addr::UNSPECIFIED, *port).into(), (Ipv4Addr::UNSPECIFIED, *port).into()];
        // A standalone node has the port already.
        listeners.extend(TcpListener::bind(&addresses[..]).await.map(|listener| (port, listener)));
    }
    let ports = own.iter().copied().chain(is_proxied.then_some(derp)).map(u32::from).collect();
    let offer = ask(fleet, Join { wanted: Some(wanted.clone()), ports, ..Join::default() }).await?;
    for (port, listener) in listeners {
        if timeout(DIAL_TIMEOUT, listener.accept()).await.is_err() {
            let host = offer.place.unwrap_or_default().host;
            return Err(Failure::Usage(format!(
                "port {port} of {host} leads to another server: HOST must be this server's name or address"
            )));
        }
    }
    Ok(offer)
}

async fn ask(fleet: &TokenClient, join: Join) -> Result<Offer, Failure> {
    let now_us = || whole_us(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let offer = fleet.call(|| request::Kind::Join(Join { clock_us: now_us(), ..join.clone() })).await?.offer;
    Ok(offer
        .filter(|offer| fleet.ticket.is_of_fleet(&offer.fleet_id))
        .context("the answer is from another fleet than the token")?)
}

async fn check_seed(seed: &str) -> Result<(), Failure> {
    let dialled =
        timeout(DIAL_TIMEOUT, TcpStream::connect(seed)).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    let closed = |error| format!("this machine cannot reach the mesh port {seed} ({error}): open it in that server's firewalls");
    dialled.map(drop).map_err(|error| Failure::Unreachable(closed(error)))
}

async fn render(mut config: Config, offer: &Offer, args: &JoinArgs, installation: &mut Installation) -> Result<String, Failure> {
    let place = offer.place.clone().unwrap_or_default();
    config.0.remove("standalone");
    config.set("name", &place.node);
    match &offer.region {
        Some(region) => config.set_region(region),
        None if config.text("region.code") == place.region_code => {
            config.set("region.id", i64::try_from(place.region_id).unwrap_or(0))
        }
        None => config.set_region(&regions::region(place.region_id, &place.region_code)),
    }
    config.explain("discovery.static", offer.seeds.iter().collect::<Value>(), "needed only until it has joined");
    config.require_policy(offer.has_policy);
    installation.render(config, &args.node.set, &format!("{ORIGIN}{}", offer.fleet_id)).await
}

/// Waits until the connected node follows a leader, in a fleet whose ID `is_wanted`.
pub(super) async fn await_fleet(operator: &mut Operator, is_wanted: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    loop {
        let status = operator.cluster_status().await?;
        if !status.fleet_id.is_empty() && is_wanted(&status.fleet_id) && status.leader != 0 {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(anyhow!("the node is not in a working fleet: {}", status.problems.join("; ")).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}
