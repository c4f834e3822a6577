//! The relays of a site: a fleet from the README's commands, or derpers with a handwritten map. All admit only Headscale's clients.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use serde_json::{Value, json};

use super::headscale;
use super::machine::{CERTIFICATE, KEY, Machine};
use super::network::{City, FRA};

pub(super) const DERPER_MAP_FILE: &str = "/etc/headscale/derp.yaml";
pub(super) const LINK_MAP_FILE: &str = "/var/lib/causeway-link/default.yaml";
const LOG: &str = "relay";
/// The last message of `init` and `join` on a machine without systemd has this word.
const INSTALLED: &str = "foreground";

/// Waits for the path of a program, and then restarts the node with it, by the steps of the systemd unit.
const AWAIT_UPGRADE: &str = r#"
    mkfifo /var/upgrade
    read -r program </var/upgrade
    kill $!
    wait
    ! "$program" --config /etc/causeway/causewayd.toml --is-evicted
    chown -R root /etc/causeway
    exec "$program" --config /etc/causeway/causewayd.toml
"#;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Link {
    /// Clients get a failover map.
    Managed,
    /// Each region lists only its own node.
    Unmanaged,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Relay {
    Causeway,
    Derper,
}

impl Relay {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Causeway => "causeway",
            Self::Derper => "derper",
        }
    }
}

pub(super) struct Relays {
    pub(super) kind: Relay,
    servers: BTreeMap<City, Machine>,
}

impl Relays {
    pub(super) const fn new(kind: Relay) -> Self {
        Self { kind, servers: BTreeMap::new() }
    }

    pub(super) fn cities(&self) -> Vec<City> {
        self.servers.keys().copied().collect()
    }

    pub(super) async fn install(&mut self, city: City, machine: Machine) -> anyhow::Result<()> {
        let address = city.server();
        if self.kind == Relay::Derper {
            machine.run(&format!("ln -s {CERTIFICATE} /etc/ssl/{address}.crt; ln -s {KEY} /etc/ssl/{address}.key"))?;
            return self.start(city, machine);
        }
        let command = if city == FRA {
            format!("init {address} --headscale {}", headscale::url())
        } else {
            format!("join {}", self.token("cwj1:").await?)
        };
        machine.start(LOG, &format!("causeway {command} --region {} & {AWAIT_UPGRADE}", city.code))?;
        machine.until_logged(LOG, INSTALLED).await?;
        self.servers.insert(city, machine);
        Ok(())
    }

    /// Starts the relay that is installed on `machine`.
    pub(super) fn start(&mut self, city: City, machine: Machine) -> anyhow::Result<()> {
        let command = match self.kind {
            Relay::Causeway => "causewayd --config /etc/causeway/causewayd.toml".to_owned(),
            Relay::Derper => format!(
                "derper -hostname {} -certmode manual -certdir /etc/ssl -verify-client-url {}/verify",
                city.server(),
                headscale::url()
            ),
        };
        machine.start(LOG, &command)?;
        self.servers.insert(city, machine);
        Ok(())
    }

    /// Rolls out `program`, with an installation that takes four seconds. The machines' files are in `dir`.
    pub(super) fn upgrade(&self, program: &Path, dir: &Path) -> anyhow::Result<()> {
        let program = program.display();
        let install = format!("sleep 4; echo {program} >{}/${{0%-1}}/var/upgrade", dir.display());
        let rollout =
            format!("causeway rollout --wait 1m --to $({program} --version | cut -d' ' -f2) -- sh -c '{install}' {{node}}");
        self.servers[&FRA].run(&format!("{rollout} 2>/var/log/rollout.log")).map(drop)
    }

    pub(super) fn kill(&mut self, city: City) {
        self.servers.remove(&city);
    }

    /// Links the fleet to the Headscale on `control`, and waits until the fleet has its final voters.
    pub(super) async fn link(&self, control: &Machine, link: Link) -> anyhow::Result<()> {
        let token = self.token("cwl1:").await?;
        let command = match link {
            Link::Managed => {
                format!("causeway link {token} --manage --public-relays drop --restart-command {}", headscale::RESTART)
            }
            Link::Unmanaged => format!("causeway link {token}"),
        };
        control.start("link", &command)?;
        control.until_logged("link", "Ctrl-C").await?;
        let voters = if self.servers.len() < 3 { 1 } else { 3 };
        wait_for("the fleet's voters", 2 * DEADLINE, async || {
            let status: Value = serde_json::from_str(&self.servers[&FRA].run("causeway -o json cluster status || true")?)?;
            Ok((status["voters"].as_array().map(Vec::len) == Some(voters)).then_some(()))
        })
        .await
    }

    /// One of the tokens that `init` has printed.
    async fn token(&self, prefix: &str) -> anyhow::Result<String> {
        let printed = self.servers[&FRA].until_logged(LOG, INSTALLED).await?;
        Ok(printed.split_whitespace().find(|word| word.starts_with(prefix)).context("`init` printed no token")?.to_owned())
    }
}

/// Headscale's map file for a derper in each of the cities.
pub(super) fn derper_map(cities: &[City]) -> String {
    let region = |city: &City| {
        let id = city.region_id();
        let node = json!({"name": city.code, "regionid": id, "hostname": city.server(), "ipv4": city.server(), "ipv6": "none"});
        format!("  {id}: {}\n", json!({"regionid": id, "regioncode": city.code, "nodes": [node]}))
    };
    format!("regions:\n{}", cities.iter().map(region).collect::<String>())
}
