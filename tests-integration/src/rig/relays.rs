//! The relays of a site: a fleet from the README's commands, or derpers with a handwritten map. All admit only Headscale's clients.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::machine::{CERTIFICATE, KEY, Machine, retried};
use super::network::{City, FRA, ipv6_of};
use super::{headscale, holds_within};
use crate::cluster::{DEADLINE, wait_for};

pub(super) const DERPER_MAP_FILE: &str = "/etc/headscale/derp.yaml";
pub(super) const LINK_MAP_FILE: &str = "/var/lib/causeway-link/default.yaml";
const LOG: &str = "relay";
/// The last message of `init` and `join` on a machine without systemd has this word.
const INSTALLED: &str = "foreground";
/// The same for `link`.
const LINKED: &str = "Ctrl-C";
/// A relay may keep its port closed on purpose. What counts is whether clients suffer, so the site goes on after this time.
const LISTEN_MAX: Duration = Duration::from_secs(30);

/// Follows a command in the background, and restarts the relay for each line that is written to /var/restart.
const SUPERVISE: &str = r#"
    [ -p /var/restart ] || mkfifo /var/restart
    exec 3<>/var/restart
    while read -r line <&3; do
        kill $!
        wait
        echo "supervisor: restarting"
        sh -e /var/start &
    done
"#;
const RESTARTING: &str = "supervisor: restarting";

/// The steps of the systemd unit.
const START_NODE: &str = r#"
    read -r program </var/program
    ! "$program" --config /etc/causeway/causewayd.toml --is-evicted
    chown -R root /etc/causeway
    exec "$program" --config /etc/causeway/causewayd.toml
"#;

/// How a fleet's map reaches Headscale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// `link --manage`: clients get a failover map.
    Managed,
    /// Each region lists only its own node.
    Unmanaged,
}

/// The kind of a site's relays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relay {
    Causeway,
    Derper,
}

impl Relay {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Causeway => "causeway",
            Self::Derper => "derper",
        }
    }
}

#[derive(Debug)]
pub(super) struct Relays {
    pub(super) kind: Relay,
    /// The cities that have a relay, including those whose relay is not running.
    pub(super) cities: Vec<City>,
    servers: BTreeMap<City, Machine>,
}

impl Relays {
    pub(super) const fn new(kind: Relay) -> Self {
        Self { kind, cities: Vec::new(), servers: BTreeMap::new() }
    }

    /// `options` are for `init` or `join`.
    pub(super) async fn install(&mut self, city: City, machine: Machine, options: &str) -> anyhow::Result<()> {
        let (address, url) = (city.server(), headscale::url());
        self.cities.push(city);
        if self.kind == Relay::Derper {
            machine.run(&format!("ln -s {CERTIFICATE} /etc/ssl/{address}.crt; ln -s {KEY} /etc/ssl/{address}.key"))?;
            let options = format!("-hostname {address} -certmode manual -certdir /etc/ssl -verify-client-url {url}/verify");
            machine.write("/var/start", &format!("exec derper {options}"))?;
            return self.start(city, machine).await;
        }
        machine.write("/var/program", "causewayd\n")?;
        machine.write("/var/start", START_NODE)?;
        let command = if city == FRA {
            format!("init {address} --headscale {url}")
        } else {
            format!("join {}", self.token("cwj1:").await?)
        };
        let command = retried(&format!("causeway {command} --region {city}{options}"), LOG, INSTALLED);
        machine.start(LOG, &format!("{command} & {SUPERVISE}"))?;
        machine.until_logged(LOG, INSTALLED).await?;
        self.servers.insert(city, machine);
        Ok(())
    }

    /// Starts the relay that is installed on `machine`.
    pub(super) async fn start(&mut self, city: City, machine: Machine) -> anyhow::Result<()> {
        machine.start(LOG, &format!("sh -e /var/start & {SUPERVISE}"))?;
        self.servers.insert(city, machine);
        self.until_listening(city).await
    }

    pub(super) fn kill(&mut self, city: City) {
        self.servers.remove(&city);
    }

    pub(super) async fn restart(&self, city: City) -> anyhow::Result<()> {
        let server = &self.servers[&city];
        let before = server.times_logged(LOG, RESTARTING)?;
        server.run("echo >/var/restart")?;
        let has_exited = async || Ok((server.times_logged(LOG, RESTARTING)? > before).then_some(()));
        wait_for(&format!("the relay in {city} to exit"), DEADLINE, has_exited).await?;
        self.until_listening(city).await
    }

    async fn until_listening(&self, city: City) -> anyhow::Result<()> {
        holds_within(LISTEN_MAX, || Ok(!self.servers[&city].run("ss -Hltn sport = :443")?.is_empty())).await.map(drop)
    }

    /// Runs `causeway ARGUMENTS` on the city's server.
    pub(super) fn causeway(&self, city: City, arguments: &str) -> anyhow::Result<String> {
        self.servers[&city].run(&format!("causeway {arguments}"))
    }

    /// Drains a node of a fleet. On a busy machine, a probe of the other nodes can time out, so a refusal is retried once.
    pub(super) fn drain(&self, city: City) -> anyhow::Result<()> {
        let drain = || self.causeway(city, "node drain . --wait 1m");
        drain().or_else(|_| drain()).map(drop)
    }

    /// Rolls out `program`, with an installation that takes four seconds. The machines' files are in `dir`.
    pub(super) async fn upgrade(&self, program: &Path, dir: &Path) -> anyhow::Result<()> {
        if self.kind == Relay::Derper {
            for &city in &self.cities {
                self.restart(city).await?;
            }
            return Ok(());
        }
        let program = program.display();
        let install = format!("sleep 4; cd {}/${{0%-1}}/var; echo {program} >program; echo >restart", dir.display());
        let rollout = format!("rollout --wait 1m --to $({program} --version | cut -d' ' -f2) -- sh -c '{install}' {{node}}");
        self.causeway(FRA, &format!("{rollout} 2>/var/log/rollout.log")).map(drop)
    }

    /// Links the fleet to the Headscale on `control`.
    pub(super) async fn link(&self, control: &Machine, link: Link) -> anyhow::Result<()> {
        let token = self.token("cwl1:").await?;
        let command = match link {
            Link::Managed => {
                format!("causeway link {token} --manage --public-relays drop --restart-command {}", headscale::RESTART)
            }
            Link::Unmanaged => format!("causeway link {token}"),
        };
        control.start("link", &retried(&command, "link", LINKED))?;
        control.until_logged("link", LINKED).await.map(drop)
    }

    /// Waits until a fleet has its final voters.
    pub(super) async fn until_formed(&self) -> anyhow::Result<()> {
        if self.kind == Relay::Derper {
            return Ok(());
        }
        let voters = if self.servers.len() < 3 { 1 } else { 3 };
        let has_voters = holds_within(2 * DEADLINE, || {
            let status: Value = serde_json::from_str(&self.causeway(FRA, "-o json cluster status || true")?)?;
            Ok(status["voters"].as_array().map(Vec::len) == Some(voters))
        });
        ensure!(has_voters.await?, "the fleet does not get its {voters} voters");
        Ok(())
    }

    /// One of the tokens that `init` has printed.
    async fn token(&self, prefix: &str) -> anyhow::Result<String> {
        let printed = self.servers[&FRA].until_logged(LOG, INSTALLED).await?;
        Ok(printed.split_whitespace().find(|word| word.starts_with(prefix)).context("`init` printed no token")?.to_owned())
    }
}

/// Headscale's map file for a derper in each of the cities.
pub(super) fn derper_map(cities: &[City], is_dual_stack: bool) -> String {
    let region = |city: &City| {
        let id = city.region_id();
        let ipv6 = if is_dual_stack { ipv6_of(city.server()).to_string() } else { "none".to_owned() };
        let node =
            json!({"name": city.to_string(), "regionid": id, "hostname": city.server(), "ipv4": city.server(), "ipv6": ipv6});
        format!("  {id}: {}\n", json!({"regionid": id, "regioncode": city.to_string(), "nodes": [node]}))
    };
    format!("regions:\n{}", cities.iter().map(region).collect::<String>())
}
