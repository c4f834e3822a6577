//! One tailnet: Headscale, the relays and the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::clients::{Client, Connection, Daemon, Pair, clients_of, connections};
use super::events::{Event, State, listed};
use super::headscale::{Config, Headscale};
use super::holds_within;
use super::machine::{Image, Machine};
use super::network::{CITIES, City, FRA, Filter, HEADSCALE, Network};
use super::pings::Pings;
use super::relays::{DERPER_MAP_FILE, LINK_MAP_FILE, Link, Relay, Relays, derper_map};
use crate::cluster::DEADLINE;

const BLIP: Duration = Duration::from_secs(2);
/// In this time the nodes notice that a mesh link is down.
const MESH_TIMEOUT: Duration = Duration::from_secs(12);
/// How long [`Event::Join`] waits for the clients' maps.
const DELIVERY_MAX: Duration = Duration::from_secs(90);

/// What a site has at first.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// How many of fra, nyc and sin have a relay.
    pub regions: usize,
    pub link: Link,
    /// Every host has IPv6 too, and the nodes dial each other by names that have both addresses.
    pub is_dual_stack: bool,
    /// Headscale and the link run on the server of fra's relay.
    pub shares_server: bool,
    pub pairs: &'static [Pair],
    /// Pings cause most of a site's CPU load.
    pub ping_interval: Duration,
}

impl Layout {
    /// The README's three regions, and two pings a second.
    #[must_use]
    pub const fn with(pairs: &'static [Pair]) -> Self {
        Self {
            regions: 3,
            link: Link::Managed,
            is_dual_stack: false,
            shares_server: false,
            pairs,
            ping_interval: Duration::from_millis(500),
        }
    }

    /// The options for `init` or `join`.
    fn options(&self, city: City) -> String {
        let mut options = String::new();
        if self.is_dual_stack {
            options += &format!(" --set advertise.mesh={city}.test:7443");
        }
        if self.shares_server && city == FRA {
            options += &format!(" --set derp.listen={}:443", city.server());
        }
        options
    }
}

/// A running tailnet. Dropping it ends all its processes, and keeps its files.
#[derive(Debug)]
pub struct Site<'a> {
    image: &'a Image,
    dir: &'a Path,
    layout: Layout,
    pub(super) state: State,
    /// When the first client had logged in.
    pub(super) first_login: Instant,
    /// When the last event was complete.
    last_event: Instant,
    starts_at_first: usize,
    firewalls: BTreeMap<Client, Vec<Filter>>,
    pub(super) pings: BTreeMap<Pair, Pings>,
    clients: BTreeMap<Client, Daemon>,
    relays: Relays,
    headscale: Headscale,
    network: Network,
}

impl<'a> Site<'a> {
    /// Returns once every client has the final map and is at its own relay, and the busy pairs talk. All logs are below `dir`.
    ///
    /// # Errors
    /// The machine [cannot run a site](super::is_available), or the site does not reach that state.
    pub async fn start(image: &'a Image, dir: &'a Path, relay: Relay, layout: Layout) -> anyhow::Result<Self> {
        let cities = &CITIES[..layout.regions];
        let mut network = Network::new(layout.is_dual_stack).context("failed to create the network, which needs root")?;
        let control_host = if layout.shares_server {
            network.add_to_server(FRA, HEADSCALE)?;
            FRA.server()
        } else {
            network.attach(FRA, HEADSCALE)?;
            HEADSCALE
        };
        let control = Machine::boot(image, network.host(control_host), dir.join("headscale"))?;
        let mut config = Config::of_site()?;
        if relay == Relay::Derper {
            control.write(DERPER_MAP_FILE, &derper_map(cities, layout.is_dual_stack))?;
            config = config.with_own_map(DERPER_MAP_FILE)?;
        }
        let mut site = Self {
            image,
            dir,
            layout,
            state: State::new(layout.regions, layout.pairs),
            first_login: Instant::now(),
            last_event: Instant::now(),
            starts_at_first: 0,
            firewalls: BTreeMap::new(),
            pings: BTreeMap::new(),
            clients: BTreeMap::new(),
            relays: Relays::new(relay),
            headscale: Headscale::start(control, &config).await?,
            network,
        };
        site.note("Headscale serves")?;
        for &city in cities {
            site.relays.install(city, site.boot(city)?, &layout.options(city)).await?;
        }
        if relay == Relay::Causeway {
            site.relays.link(&site.headscale.machine, layout.link).await?;
            if layout.link == Link::Unmanaged {
                site.headscale.reconfigure(&config.with_own_map(LINK_MAP_FILE)?).await?;
            }
        }
        site.note("the relays serve")?;
        for client in clients_of(layout.pairs) {
            let daemon = Daemon::start(client, &mut site.network, &site.headscale, dir).await?;
            if site.clients.is_empty() {
                site.first_login = Instant::now();
            }
            site.clients.insert(client, daemon);
        }
        site.note("the clients have logged in")?;
        site.settle().await?;
        site.starts_at_first = site.headscale.starts()?;
        site.note("the site is ready")?;
        Ok(site)
    }

    async fn settle(&mut self) -> anyhow::Result<()> {
        // A fleet orders the substitutes once it has measured the distances. Releases up to 0.4.0 never do, and can be judged too.
        holds_within(DEADLINE.saturating_sub(self.first_login.elapsed()), || {
            self.have_map(|servers, expected| servers == expected)
        })
        .await?;
        self.relays.until_formed().await?;
        let is_complete =
            |servers: &[City], expected: &[City]| servers.first() == expected.first() && servers.len() == expected.len();
        self.until("every client to have the whole map", |site| site.have_map(is_complete)).await?;
        for (&client, daemon) in &self.clients {
            self.until(&format!("{client} to choose its own relay"), |site| {
                let is_home = site.is_home(client)?;
                // A busy machine can spoil the first measurement, and an idle client does not repeat it.
                if !is_home {
                    daemon.debug("restun")?;
                }
                Ok(is_home)
            })
            .await?;
        }
        for &pair in self.layout.pairs.iter().filter(|pair| !pair.is_idle) {
            self.start_pings(pair)?;
        }
        self.until("the first answer to each pair's pings", |site| Ok(site.do_pairs_talk())).await
    }

    /// Whether `accepts` holds for every region of every client's map. It gets the region's servers, and those that it should have.
    fn have_map(&self, accepts: impl Fn(&[City], &[City]) -> bool) -> anyhow::Result<bool> {
        let regions = &self.relays.cities;
        let expected = |region: City| {
            let mut servers = regions.clone();
            servers.sort_by_key(|server| region.round_trip_ms(*server));
            if self.relays.kind == Relay::Derper || self.layout.link == Link::Unmanaged {
                servers.truncate(1);
            }
            servers
        };
        for daemon in self.clients.values() {
            if !daemon.servers_in_map(regions)?.iter().zip(regions).all(|(servers, region)| accepts(servers, &expected(*region)))
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns once the event is complete. A relay that it starts then listens.
    ///
    /// # Errors
    /// The event cannot follow the earlier ones, or one of its commands fails.
    pub async fn apply(&mut self, event: Event) -> anyhow::Result<()> {
        self.state.apply(event)?;
        self.note(&format!("{event} begins"))?;
        self.perform(event).await.with_context(|| format!("{event} failed"))?;
        self.last_event = Instant::now();
        self.note(&format!("{event} is complete"))
    }

    async fn perform(&mut self, event: Event) -> anyhow::Result<()> {
        let is_fleet = self.relays.kind == Relay::Causeway;
        match event {
            Event::Drain(city) if is_fleet => self.relays.drain(city)?,
            Event::Undrain(city) if is_fleet => drop(self.relays.causeway(city, "node undrain .")?),
            Event::Kill(city) | Event::Drain(city) => self.relays.kill(city),
            Event::Start(city) | Event::Undrain(city) => self.relays.start(city, self.boot(city)?).await?,
            Event::PowerCut(city) => {
                self.network.block(&Filter::host(city, city.server()))?;
                self.relays.kill(city);
            }
            Event::PowerOn(city) => {
                self.network.unblock(&Filter::host(city, city.server()))?;
                self.relays.start(city, self.boot(city)?).await?;
            }
            Event::Restart(city) => self.relays.restart(city).await?,
            Event::BlockMesh(city) => self.network.block(&Filter::mesh(city))?,
            Event::RestartWithoutMesh(city) => {
                self.network.block(&Filter::mesh(city))?;
                sleep(MESH_TIMEOUT).await;
                self.relays.restart(city).await?;
            }
            Event::UnblockMesh(city) => self.network.unblock(&Filter::mesh(city))?,
            Event::MtuHole(city) => self.network.open_mtu_hole(city)?,
            Event::RepairMtu(city) => self.network.close_mtu_hole(city)?,
            Event::BreakIpv6(city) => self.network.block(&Filter::ipv6(city))?,
            Event::RepairIpv6(city) => self.network.unblock(&Filter::ipv6(city))?,
            Event::BlockPort(city) => self.network.block(&Filter::derp_port(city))?,
            Event::Blip(client) => {
                let loss = Filter::host(client.city, client.address());
                self.network.block(&loss)?;
                self.clients[&client].debug("break-derp-conns")?;
                sleep(BLIP).await;
                self.network.unblock(&loss)?;
            }
            Event::Firewall(client, city) => self.close_firewall(client, |server| server == city)?,
            Event::Confine(client) => self.close_firewall(client, |server| server != client.city)?,
            Event::OpenFirewall(client) => {
                self.firewalls.remove(&client).iter().flatten().try_for_each(|filter| self.network.unblock(filter))?;
            }
            Event::RestartHeadscale => self.headscale.restart().await?,
            Event::Upgrade => self.relays.upgrade(&self.image.next_release(), self.dir).await?,
            Event::Join(city) => {
                self.relays.install(city, self.boot(city)?, &self.layout.options(city)).await?;
                if !is_fleet {
                    self.headscale.machine.write(DERPER_MAP_FILE, &derper_map(&self.relays.cities, self.layout.is_dual_stack))?;
                }
                holds_within(DELIVERY_MAX, || self.have_map(|servers, expected| servers.first() == expected.first())).await?;
            }
        }
        Ok(())
    }

    fn close_firewall(&mut self, client: Client, is_blocked: impl Fn(City) -> bool) -> anyhow::Result<()> {
        let blocked = CITIES.into_iter().filter(|city| is_blocked(*city));
        let filters: Vec<Filter> = blocked.map(|city| Filter::between(client.city, client.address(), city.server())).collect();
        filters.iter().try_for_each(|filter| self.network.block(filter))?;
        self.firewalls.insert(client, filters);
        Ok(())
    }

    fn boot(&self, city: City) -> anyhow::Result<Machine> {
        Machine::boot(self.image, self.network.host(city.server()), self.dir.join(city.to_string()))
    }

    /// Appends a line to the file `timeline`, with the time in UTC.
    pub(super) fn note(&self, text: &str) -> anyhow::Result<()> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs();
        let mut file = File::options().create(true).append(true).open(self.dir.join("timeline"))?;
        Ok(writeln!(file, "{:02}:{:02}:{:02} {text}", now / 3600 % 24, now / 60 % 60, now % 60)?)
    }

    /// Lets an idle pair of the layout talk.
    pub fn start_pings(&mut self, pair: Pair) -> anyhow::Result<()> {
        let [sender, receiver] = [pair.sender, pair.receiver].map(|client| self.network.host(client.address()));
        let pings = Pings::start(sender, receiver, self.clients[&pair.receiver].echo_address, self.layout.ping_interval)?;
        self.pings.insert(pair, pings);
        Ok(())
    }

    /// Whether every pair that pings has exchanged a packet since the last event, and still does.
    #[must_use]
    pub fn do_pairs_talk(&self) -> bool {
        self.pings.values().all(|pings| pings.is_answered_since(self.last_event) && pings.round_trip(Instant::now()).is_some())
    }

    /// The client's connections to relays.
    pub fn connections(&self, client: Client) -> anyhow::Result<BTreeSet<Connection>> {
        connections(self.network.host(client.address()))
    }

    /// The servers at the other end of those connections.
    pub fn servers(&self, client: Client) -> anyhow::Result<BTreeSet<City>> {
        Ok(self.connections(client)?.iter().map(|connection| connection.server).collect())
    }

    /// Whether the client's home is the nearest region, and it is connected to that region's server.
    pub fn is_home(&self, client: Client) -> anyhow::Result<bool> {
        let nearest = self.relays.cities.iter().copied().min_by_key(|city| client.city.round_trip_ms(*city)).unwrap_or(FRA);
        Ok(self.servers(client)?.contains(&nearest) && self.clients[&client].home()? == nearest.to_string())
    }

    /// Whether [`Self::is_home`] holds for all clients.
    pub fn are_all_home(&self) -> anyhow::Result<bool> {
        self.clients.keys().try_fold(true, |all, client| Ok(all && self.is_home(*client)?))
    }

    /// What `causeway status` prints on the city's server, whatever its exit code.
    pub fn status(&self, city: City) -> anyhow::Result<String> {
        self.relays.causeway(city, "status || true")
    }

    /// How often Headscale has restarted since the site was ready.
    pub fn restarts(&self) -> anyhow::Result<usize> {
        Ok(self.headscale.starts()? - self.starts_at_first)
    }

    /// Waits until `condition` holds.
    ///
    /// # Errors
    /// It does not within two minutes. The message [describes](Self::describe) the site.
    pub async fn until(&self, what: &str, condition: impl Fn(&Self) -> anyhow::Result<bool>) -> anyhow::Result<()> {
        let limit = 2 * DEADLINE;
        ensure!(holds_within(limit, || condition(self)).await?, "waited {limit:?} for {what}\n{}", self.describe()?);
        Ok(())
    }

    /// Where the client is, such as `laptop in nyc: home nyc, connected to [fra]`.
    pub(super) fn whereabouts(&self, client: Client) -> anyhow::Result<String> {
        let (home, servers) = (self.clients[&client].home()?, listed(self.servers(client)?));
        Ok(format!("{client} in {}: home {home}, connected to [{servers}]", client.city))
    }

    /// A line for each client, each pair that pings, and Headscale.
    pub fn describe(&self) -> anyhow::Result<String> {
        let mut text = String::new();
        for &client in self.clients.keys() {
            writeln!(text, "  {}", self.whereabouts(client)?)?;
        }
        for (pair, pings) in &self.pings {
            let path = pings.round_trip(Instant::now()).map_or("cut off".to_owned(), |time| format!("{} ms", time.as_millis()));
            writeln!(text, "  {} to {}: {path}", pair.sender, pair.receiver)?;
        }
        write!(text, "  restarts of Headscale: {}", self.restarts()?)?;
        Ok(text)
    }
}
