//! One tailnet: Headscale, the relays and the clients.

use std::path::Path;

use anyhow::Context as _;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::programs::output_of;
use causeway_tests_integration::tailscaled::Tailscaled;
use serde_json::Value;

use super::headscale;
use super::machine::{Image, Machine, ROOTS};
use super::network::{City, FRA, HEADSCALE, Network};
use super::pings::Pings;
use super::relays::{DERPER_MAP_FILE, LINK_MAP_FILE, Link, Relay, Relays, derper_map};

pub(super) struct Site<'a> {
    image: &'a Image,
    dir: &'a Path,
    control: Machine,
    auth_key: String,
    has_failover_map: bool,
    pub(super) relays: Relays,
    pub(super) network: Network,
}

impl<'a> Site<'a> {
    /// With a relay in each of the `cities`. The machines' files are in `dir`.
    pub(super) async fn start(
        image: &'a Image,
        dir: &'a Path,
        relay: Relay,
        link: Link,
        cities: &[City],
        sender: City,
    ) -> anyhow::Result<Self> {
        let network = Network::new([FRA, sender]).context("failed to create the network, which needs root")?;
        let control = Machine::boot(image, network.host(HEADSCALE), dir.join("headscale"))?;
        let mut config = headscale::stock_config(&image.headscale_config)?;
        if relay == Relay::Derper {
            control.write(DERPER_MAP_FILE, &derper_map(cities))?;
            config = headscale::with_own_map(&config, DERPER_MAP_FILE)?;
        }
        let auth_key = headscale::start(&control, &config).await?;
        let has_failover_map = relay == Relay::Causeway && link == Link::Managed;
        let mut site = Self { image, dir, control, auth_key, has_failover_map, relays: Relays::new(relay), network };
        for &city in cities {
            site.add_region(city).await?;
        }
        if relay == Relay::Causeway {
            site.relays.link(&site.control, link).await?;
        }
        if link == Link::Unmanaged {
            site.control.write(headscale::CONFIG, &headscale::with_own_map(&config, LINK_MAP_FILE)?)?;
            site.control.run(headscale::RESTART)?;
        }
        Ok(site)
    }

    pub(super) async fn add_region(&mut self, city: City) -> anyhow::Result<()> {
        self.relays.install(city, self.boot(city)?).await?;
        if self.relays.kind == Relay::Derper {
            self.control.write(DERPER_MAP_FILE, &derper_map(&self.relays.cities()))?;
        }
        Ok(())
    }

    /// Starts a relay that was killed.
    pub(super) fn restart(&mut self, city: City) -> anyhow::Result<()> {
        self.relays.start(city, self.boot(city)?)
    }

    fn boot(&self, city: City) -> anyhow::Result<Machine> {
        Machine::boot(self.image, self.network.host(city.server()), self.dir.join(city.code))
    }

    /// Starts the city's client, and waits until it has the whole map and has chosen its home.
    pub(super) async fn log_in(&self, city: City) -> anyhow::Result<Client> {
        let up = ["--login-server", &headscale::url(), "--auth-key", &self.auth_key, "--hostname", city.code];
        let daemon =
            Tailscaled::start(self.network.host(city.client()), "tailscale0", Some(&self.control.path(ROOTS)), &up).await?;
        let home = if self.relays.cities().contains(&city) { city } else { FRA };
        let client = Client { city, home, daemon };
        let entries = if self.has_failover_map { self.relays.cities().len() } else { 1 };
        wait_for(&format!("the client in {} to be at its relay, with {entries} entries", city.code), 2 * DEADLINE, async || {
            Ok((self.is_home(&client)? && client.entries(home)? == entries).then_some(()))
        })
        .await?;
        Ok(client)
    }

    /// Whether the client's home is the expected region, and it is connected to that region's server.
    pub(super) fn is_home(&self, client: &Client) -> anyhow::Result<bool> {
        let mut sockets = self.network.host(client.city.client()).command("ss");
        sockets.args(["-Htn", "state", "established", "dst", &format!("{}:443", client.home.server())]);
        Ok(!output_of(&mut sockets)?.is_empty() && client.ask(&["status", "--json"])?["Self"]["Relay"] == client.home.code)
    }

    /// Starts pinging once each client knows the other's home.
    pub(super) async fn ping(&self, sender: &Client, receiver: &Client) -> anyhow::Result<Pings> {
        for (client, peer) in [(sender, receiver), (receiver, sender)] {
            client.daemon.until(&["status", "--json"], &format!("\"Relay\": \"{}\"", peer.home.code)).await?;
        }
        let address = receiver.daemon.until(&["ip", "-4"], "100.").await?.trim().parse()?;
        Pings::start(self.network.host(sender.city.client()), self.network.host(receiver.city.client()), address)
    }
}

pub(super) struct Client {
    city: City,
    /// Its own city, if that has a relay.
    home: City,
    daemon: Tailscaled,
}

impl Client {
    /// Whether its map has the city's region, with that city's server first.
    pub(super) fn knows(&self, city: City) -> anyhow::Result<bool> {
        Ok(self.nodes(city)?[0]["HostName"] == city.server().to_string())
    }

    fn entries(&self, city: City) -> anyhow::Result<usize> {
        Ok(self.nodes(city)?.as_array().map_or(0, Vec::len))
    }

    fn nodes(&self, city: City) -> anyhow::Result<Value> {
        Ok(self.ask(&["debug", "derp-map"])?["Regions"][city.region_id().to_string()]["Nodes"].clone())
    }

    fn ask(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&output_of(&mut self.daemon.command(arguments))?)?)
    }
}
