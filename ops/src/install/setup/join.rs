//! Implements `causeway join`: adds this machine to a fleet with a join token.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow};
use causeway_client::is_private;
use causeway_proto::time::unix_us;
use causeway_rpc::v1::NodeRecord;
use causeway_rpc::wire::tokens::{Join, Offer, Use, request};
use futures::future::try_join_all;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::change::listener;
use super::check::apply_overrides;
use super::installation::Installation;
use super::options::{Certificate, Options, PublicPorts, require_policy, set_host};
use super::progress::Step;
use super::snapshot::Snapshot;
use super::verify::{self, Relay, Run, await_fleet};
use super::{addresses, hairpin, ipv6, own_port, regions, replace};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::values::OwnPort;
use crate::client::api::Operator;
use crate::client::token::TokenClient;
use crate::install::config::{Config, key};

/// The prefix of the recorded command. The fleet's ID follows it.
pub(super) const ORIGIN: &str = "causeway join, for the fleet ";
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct Request {
    pub(crate) fleet: TokenClient,
    pub(crate) node: Options,
    /// A standalone node may discard its own fleet.
    pub(crate) accepts_loss: bool,
    pub(crate) is_dry_run: bool,
    /// How long to retry while the fleet has no leader.
    pub(crate) timeout: Duration,
}

/// A node that is about to join. Only [`Self::join`] uses up the token or changes a file.
pub(crate) struct Candidate<'a> {
    request: &'a Request,
    pub(crate) config: Config,
    wanted: Use,
    /// The steps that bring the new node into each linked network's DERP map. Set by [`Self::check`].
    pub(crate) next_steps: Vec<String>,
}

impl<'a> Candidate<'a> {
    /// Prepares the node's configuration. Returns `None` if the node is already a member of the fleet.
    pub(crate) async fn new(request: &'a Request, installation: &mut Installation) -> Result<Option<Self>, Failure> {
        let node = &request.node;
        let mut wanted = Use::default();
        let mut config = if let Some(config) = installation.existing.clone() {
            if is_member(request, installation, &config).await? {
                return Ok(None);
            }
            wanted.node = config.get(key::NAME).unwrap_or_default();
            wanted.host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
            wanted.region_code = node.region.clone().or_else(|| config.get(key::REGION_CODE)).unwrap_or_default();
            wanted.region_id = config.get(key::REGION_ID).unwrap_or_default();
            config
        } else {
            wanted.node = node.name.clone().unwrap_or_default();
            wanted.host.clone_from(&node.host);
            // The code may be empty, because the fleet knows the region of a server that was a member before.
            wanted.region_code = node.region_code().unwrap_or_default();
            own_port::new_config(node)?
        };
        if let Some(id) = node.region_id {
            wanted.region_id = id;
        }
        apply_overrides(&mut config, &node.set)?;
        Ok(Some(Self { request, config, wanted, next_steps: Vec::new() }))
    }

    /// Runs every check, and returns the configuration that the node will get, unless another machine takes the offered name or
    /// region ID first.
    pub(crate) async fn check(&mut self, installation: &mut Installation) -> Result<String, Failure> {
        let offer = replace::await_fence(|| check_from_fleet(self.request, &self.wanted, &self.config)).await?;
        let place = offer.place.clone().unwrap_or_default();
        if place.region_code.is_empty() {
            return Err(Failure::Usage("--region is missing: give a code such as nyc".to_owned()));
        }
        try_join_all(offer.seeds.iter().map(|seed| check_seed(seed))).await?;
        if !place.replaces.is_empty() {
            replace::confirm(&self.request.node, self.request.is_dry_run, installation, &place).await?;
            self.wanted.clone_from(&place);
        }
        check_region_id(self.request.node.region_id, &offer)?;
        if !offer.inherited.is_empty() {
            note(&one_line(&format!("as {}, this node gets {}", place.node, offer.inherited.join(", and "))));
        }
        self.wanted.host = place.host;
        self.wanted.region_code = place.region_code;
        if installation.existing.is_none() {
            set_host(&mut self.config, &self.wanted.host);
            let leads_here = async |address, config: &Config| leads_here(self.request, &self.wanted, address, config).await;
            addresses::publish(&mut self.config, &self.request.node, leads_here).await?;
            ipv6::publish(&mut self.config, &self.request.node, leads_here).await;
        }
        let text = self.render(&offer, installation)?;
        if !offer.has_policy {
            note("warning: the fleet has no policy, and admits everybody");
        }
        self.next_steps = offer.next_steps;
        Ok(text)
    }

    /// Installs the checked node, and restores the machine unless the fleet admits it.
    pub(crate) async fn join(self, installation: &mut Installation, stop: &CancellationToken) -> Result<(), Failure> {
        let snapshot = Snapshot::take(installation).await?;
        let join = async {
            let redeem = ask(self.request, Join { redeem: true, ..describe(self.request, &self.wanted, &self.config) });
            let offer = stop.run_until_cancelled(redeem).await.context("interrupted")??;
            check_region_id(self.request.node.region_id, &offer)?;
            let text = self.render(&offer, installation)?;
            let plan = installation.plan_new_member(&text, &offer.mesh_keys);
            // Ignore interruptions from here on: a rollback could remove a node that the fleet has just admitted.
            let mut operator = installation.install(&plan).await?;
            let _step =
                Step::begin(&installation.host.socket, "`join` is waiting for the fleet to admit this node: see its output");
            let record = NodeRecord {
                name: offer.place.unwrap_or_default().node,
                ..operator.node_status().await?.node.unwrap_or_default()
            };
            await_admission(self.request, &mut operator, &record).await
        };
        let joined = join.await;
        snapshot.settle(installation, Some(joined)).await
    }

    fn render(&self, offer: &Offer, installation: &mut Installation) -> Result<String, Failure> {
        let place = offer.place.clone().unwrap_or_default();
        let mut config = self.config.clone();
        config.remove(key::STANDALONE);
        config.set(key::NAME, &place.node);
        match &offer.region {
            Some(region) => config.set_region(region),
            None if config.get(key::REGION_CODE).as_ref() == Some(&place.region_code) => {
                config.set(key::REGION_ID, place.region_id)
            }
            None => config.set_region(&regions::region(place.region_id, &place.region_code)),
        }
        self.request.node.name_region(&mut config);
        if let Some(region) = &offer.region
            && config.get(key::REGION_NAME).unwrap_or_default() != region.name
        {
            return Err(Failure::Usage(
                "--region-name: the region has another name already: omit it, and rename the region later".to_owned(),
            ));
        }
        config.explain(key::DISCOVERY_STATIC, offer.seeds.clone(), "needed only until it has joined");
        if offer.has_policy {
            require_policy(&mut config);
        } else {
            config.explain(key::ADMISSION_OPEN, true, "as the fleet's other nodes, until it has a policy");
        }
        installation.render(config, &self.request.node.set, &format!("{ORIGIN}{}", offer.fleet_id))
    }
}

/// Uses the token for the running node `record`, and waits until that is in the fleet.
async fn await_admission(request: &Request, operator: &mut Operator, record: &NodeRecord) -> Result<(), Failure> {
    let approved = request.fleet.approve(record, true, request.timeout).await;
    // An open fleet admits the node even if the approval has failed.
    let admitted = await_fleet(operator, |id| request.fleet.ticket.is_of_fleet(id)).await;
    match (admitted, approved) {
        (Err(Failure::Failed(_)), Err(refused)) => Err(refused),
        (admitted, _) => admitted,
    }
}

/// Starts an installed node, and has the fleet admit it if it is outside: its data directory was emptied, or an earlier run was
/// killed. Returns whether it was outside.
pub(crate) async fn return_if_outside(request: &Request, installation: &mut Installation) -> Result<bool, Failure> {
    let mut operator = installation.start().await?;
    let status = operator.node_status().await?;
    if !status.fleet_id.is_empty() {
        return Ok(false);
    }
    await_admission(request, &mut operator, &status.node.unwrap_or_default()).await.map(|()| true)
}

/// Starts a member unless it runs, and waits until it works for clients.
pub(crate) async fn verify(installation: &mut Installation, is_new: bool, wait: Duration) -> Result<Relay, Failure> {
    let mut operator = installation.start().await?;
    let step = is_new.then(|| Step::begin(&installation.host.socket, "`join` is checking that clients can connect"));
    let run = if is_new { Run::NewOrChanged } else { Run::Unchanged };
    let verified = verify::verify_with(&mut operator, run, wait, &[], step.as_ref()).await;
    let remedy = "The node has joined. Fix this, and run the command again to check it.";
    let relay = verified.map_err(|failure| anyhow!("{failure}\n{remedy}"))?;
    replace::await_eviction(&mut operator).await?;
    Ok(relay)
}

/// Whether the installed node is in the token's fleet. If it is not, fails unless it may leave its own.
async fn is_member(request: &Request, installation: &mut Installation, config: &Config) -> Result<bool, Failure> {
    let Request { fleet, node, .. } = request;
    if replace::is_evicted_unawares(fleet, installation).await {
        note("the fleet has evicted this node, so it joins with a new identity");
        installation.is_evicted = true;
    }
    if installation.has_left() {
        return check_options(node, installation, config).map(|()| false);
    }
    if installation.origin().is_some_and(|origin| origin.strip_prefix(ORIGIN).is_some_and(|id| fleet.ticket.is_of_fleet(id))) {
        return Ok(true);
    }
    let is_standalone = config.get(key::STANDALONE) == Some(true);
    let may_start = is_standalone && request.accepts_loss && !request.is_dry_run;
    let operator = if may_start { Some(installation.start().await?) } else { installation.host.operator().await };
    let status = match operator {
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
    check_options(node, installation, config)?;
    if !request.accepts_loss && !request.is_dry_run {
        return Err(anyhow!(
            "this standalone node would restart and take the fleet's policy. It keeps its name, certificate and usage records, and \
             loses its own mesh key, policy, tokens and invitations, and its region ID if that is taken. If you may need them, run \
             `causeway cluster backup FILE` first. To proceed, add --accept-loss"
        )
        .into());
    }
    Ok(false)
}

fn check_options(node: &Options, installation: &Installation, config: &Config) -> Result<(), Failure> {
    let changes_listener = node.port.is_some_and(|port| port != PublicPorts::of(config).derp)
        || node.own_port.is_some_and(|port| port != own_port::of(config).map_or(OwnPort::None, OwnPort::At))
        || ![Certificate::Automatic, listener::source(config)].contains(&node.certificate);
    let changes_dns = node.has_dynamic_dns && config.get(key::PROBER_CHECK_ADDRESSES) != Some(false);
    let changes_host = !node.host.is_empty() && config.get(key::ADVERTISE_HOST_NAME).as_ref() != Some(&node.host);
    let changes_name = node.name.is_some() && config.get(key::NAME) != node.name;
    if changes_listener || changes_dns || changes_host || changes_name {
        return Err(Failure::Usage(format!(
            "the installed node keeps its name, address and certificate, so pass only --region, --region-id or --set. To start over, {}",
            installation.removal()
        )));
    }
    Ok(())
}

fn check_region_id(wanted: Option<u64>, offer: &Offer) -> Result<(), Failure> {
    let Use { region_id, region_code, .. } = offer.place.clone().unwrap_or_default();
    match wanted {
        Some(id) if id != region_id => Err(Failure::Usage(format!(
            "--region-id {id}: the fleet uses it for another region, or has {region_code} under another ID; omit it to get {region_id}"
        ))),
        _ => Ok(()),
    }
}

/// Whether `address` leads to this machine. The fleet can test that from outside a NAT, but may lack the address family, so a
/// public address is first tested locally.
async fn leads_here(request: &Request, wanted: &Use, address: IpAddr, config: &Config) -> bool {
    if !is_private(address) && hairpin::leads_here(address, request.node.is_proxied(), config).await {
        return true;
    }
    // Omit the node's name, because an earlier attempt may have reserved it together with the host name.
    let wanted = Use { host: address.to_string(), node: String::new(), ..wanted.clone() };
    !unmapped_ports(config).is_empty() && check_from_fleet(request, &wanted, config).await.is_ok()
}

/// The TCP ports that others dial as they are bound. A port mapping is checked once the node runs.
fn unmapped_ports(config: &Config) -> Vec<u16> {
    let PublicPorts { derp, mesh, .. } = PublicPorts::of(config);
    let ports = [(mesh, key::ADVERTISE_MESH.name), (derp, key::ADVERTISE_DERP_PORT.name)];
    ports.into_iter().filter(|(port, mapping)| *port != 0 && !config.contains(mapping)).map(|(port, _)| port).collect()
}

/// The description of this server that every join request contains.
fn describe(request: &Request, wanted: &Use, config: &Config) -> Join {
    let PublicPorts { derp, mesh, .. } = PublicPorts::of(config);
    let is_mesh_mapped = config.get(key::ADVERTISE_MESH).is_some_and(|address| address != format!("{}:{mesh}", wanted.host));
    Join {
        wanted: Some(wanted.clone()),
        derp_port: derp.into(),
        mesh_port: if is_mesh_mapped { 0 } else { mesh.into() },
        region_id_is_hint: request.node.region_id.is_none(),
        will_approve: true,
        ..Join::default()
    }
}

/// Has the fleet check the token and the clock, and dial this machine.
async fn check_from_fleet(request: &Request, wanted: &Use, config: &Config) -> Result<Offer, Failure> {
    let is_proxied = request.node.certificate == Certificate::Proxy;
    let derp = PublicPorts::of(config).derp;
    let own = unmapped_ports(config);
    let mut listeners = Vec::new();
    for port in &own {
        let addresses: [SocketAddr; 2] = [(Ipv6Addr::UNSPECIFIED, *port).into(), (Ipv4Addr::UNSPECIFIED, *port).into()];
        // A failure to bind is ignored, because an installed standalone node already listens on the port.
        listeners.extend(TcpListener::bind(&addresses[..]).await.map(|listener| (port, listener)));
    }
    let ports = own.iter().copied().chain(is_proxied.then_some(derp)).map(u32::from).collect();
    let offer = ask(request, Join { ports, ..describe(request, wanted, config) }).await?;
    for (port, listener) in listeners {
        if timeout(DIAL_TIMEOUT, listener.accept()).await.is_err() {
            let host = offer.place.unwrap_or_default().host;
            if wanted.host.is_empty() {
                return Err(Failure::Usage(format!(
                    "the fleet sees this server at {host}, but port {port} there leads to another server, as behind a NAT or a reverse \
                     proxy that sends no X-Forwarded-For: give this server's name or address after the token"
                )));
            }
            return Err(Failure::Usage(format!(
                "port {port} of {host} leads to another server: HOST must be this server's name or address"
            )));
        }
    }
    Ok(offer)
}

async fn ask(Request { fleet, timeout, .. }: &Request, join: Join) -> Result<Offer, Failure> {
    let offer = match fleet
        .write(*timeout, || request::Kind::Join(Join { clock_us: unix_us(SystemTime::now()), ..join.clone() }))
        .await
    {
        Err(Failure::Unreachable(why)) => {
            return Err(Failure::Unreachable(format!(
                "{why}. If the token's servers are lost, run `causeway token join` on one that remains"
            )));
        }
        answer => answer?.offer,
    };
    Ok(offer
        .filter(|offer| fleet.ticket.is_of_fleet(&offer.fleet_id))
        .context("the answer is from another fleet than the token")?)
}

async fn check_seed(seed: &str) -> Result<(), Failure> {
    let dialled =
        timeout(DIAL_TIMEOUT, causeway_dial::connect(seed)).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    let closed = |error| format!("this machine cannot reach the mesh port {seed} ({error}): open it in that server's firewalls");
    dialled.map(drop).map_err(|error| Failure::Unreachable(closed(error)))
}
