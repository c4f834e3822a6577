//! What can happen to a site, and in which order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::discriminant;

use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::clients::{ALL_PAIRS, CLIENTS, Client, DESK, LAPTOP, NAS, Pair, clients_of};
use super::network::{CITIES, City, FRA, NYC, SIN};

/// A fault, a repair or an operator's step. A city stands for its relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// SIGKILL. The server refuses connections.
    Kill(City),
    Start(City),
    /// The server falls silent.
    PowerCut(City),
    PowerOn(City),
    /// SIGTERM, and a start once the relay has exited.
    Restart(City),
    /// `causeway node drain`. A derper is stopped instead.
    Drain(City),
    Undrain(City),
    BlockMesh(City),
    /// Blocks the mesh port, and restarts the relay once the fleet has noticed.
    RestartWithoutMesh(City),
    UnblockMesh(City),
    /// The path between the server and the other servers drops packets over 1,400 bytes.
    MtuHole(City),
    RepairMtu(City),
    /// That path drops IPv6. It needs a dual-stack site.
    BreakIpv6(City),
    RepairIpv6(City),
    /// A firewall drops all packets to the DERP port, also those of open connections.
    BlockPort(City),
    /// The client loses all packets for 2 s while it redials.
    Blip(Client),
    /// The client's firewall drops its packets to and from one relay.
    Firewall(Client, City),
    /// The client's firewall does that for the relays of all other cities.
    Confine(Client),
    OpenFirewall(Client),
    RestartHeadscale,
    /// A rollout to all nodes. Derpers restart in turn.
    Upgrade,
    /// A new region. The event lasts until all clients have it in their maps, or for 90 s.
    Join(City),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&match self {
            Self::Kill(city) => format!("kill:{city}"),
            Self::Start(city) => format!("start:{city}"),
            Self::PowerCut(city) => format!("power-cut:{city}"),
            Self::PowerOn(city) => format!("power-on:{city}"),
            Self::Restart(city) => format!("restart:{city}"),
            Self::Drain(city) => format!("drain:{city}"),
            Self::Undrain(city) => format!("undrain:{city}"),
            Self::BlockMesh(city) => format!("block-mesh:{city}"),
            Self::RestartWithoutMesh(city) => format!("restart-without-mesh:{city}"),
            Self::UnblockMesh(city) => format!("unblock-mesh:{city}"),
            Self::MtuHole(city) => format!("mtu-hole:{city}"),
            Self::RepairMtu(city) => format!("repair-mtu:{city}"),
            Self::BreakIpv6(city) => format!("break-ipv6:{city}"),
            Self::RepairIpv6(city) => format!("repair-ipv6:{city}"),
            Self::BlockPort(city) => format!("block-port:{city}"),
            Self::Blip(client) => format!("blip:{client}"),
            Self::Firewall(client, city) => format!("firewall:{client}:{city}"),
            Self::Confine(client) => format!("confine:{client}"),
            Self::OpenFirewall(client) => format!("open-firewall:{client}"),
            Self::RestartHeadscale => "restart-headscale".to_owned(),
            Self::Upgrade => "upgrade".to_owned(),
            Self::Join(city) => format!("join:{city}"),
        })
    }
}

impl Event {
    /// The event that is displayed as `name`, such as `kill:nyc`.
    ///
    /// # Errors
    /// There is none.
    pub fn named(name: &str) -> anyhow::Result<Self> {
        Self::all().into_iter().find(|event| event.to_string() == name).with_context(|| {
            let mut examples = Self::all();
            examples.dedup_by_key(|event| discriminant(event));
            let (cities, clients) = (listed(CITIES), listed(CLIENTS));
            format!(
                "unknown event {name:?}: expected one like {}, with the cities {cities} and the clients {clients}",
                listed(&examples)
            )
        })
    }

    /// Two or three events for a site with three regions and [`ALL_PAIRS`]. About half of the later ones repair an earlier one.
    #[must_use]
    pub fn generate(seed: u64) -> Vec<Self> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut state = State::new(CITIES.len(), ALL_PAIRS);
        let mut events = Vec::new();
        let count = random.random_range(2..=3);
        while events.len() < count {
            let repairs: Vec<Self> = Self::all().into_iter().filter(|event| event.is_repair() && state.allows(*event)).collect();
            let repair = repairs.choose(&mut random).filter(|_| random.random_bool(0.6));
            let event = repair.copied().unwrap_or_else(|| Self::random_fault(&mut random));
            if state.apply(event).is_ok() {
                events.push(event);
            }
        }
        events
    }

    fn random_fault(random: &mut StdRng) -> Self {
        // Most clients are in New York.
        let city = [NYC, NYC, FRA, SIN][random.random_range(0..4)];
        let client = [LAPTOP, NAS, DESK][random.random_range(0..3)];
        match random.random_range(0..26) {
            0..3 => Self::Kill(city),
            3..7 => Self::PowerCut(city),
            7..9 => Self::Restart(city),
            9..11 => Self::Drain(city),
            11 => Self::BlockMesh(city),
            12..14 => Self::RestartWithoutMesh(city),
            14..16 => Self::Blip(client),
            16..18 => Self::Firewall(client, city),
            18 => Self::RestartHeadscale,
            19 => Self::Upgrade,
            20..23 => Self::MtuHole(city),
            _ => Self::BreakIpv6(city),
        }
    }

    const fn is_repair(self) -> bool {
        matches!(
            self,
            Self::Start(_)
                | Self::PowerOn(_)
                | Self::Undrain(_)
                | Self::UnblockMesh(_)
                | Self::RepairMtu(_)
                | Self::RepairIpv6(_)
                | Self::OpenFirewall(_)
        )
    }

    fn all() -> Vec<Self> {
        let of_relays = [
            Self::Kill,
            Self::Start,
            Self::PowerCut,
            Self::PowerOn,
            Self::Restart,
            Self::Drain,
            Self::Undrain,
            Self::BlockMesh,
            Self::RestartWithoutMesh,
            Self::UnblockMesh,
            Self::MtuHole,
            Self::RepairMtu,
            Self::BreakIpv6,
            Self::RepairIpv6,
            Self::BlockPort,
            Self::Join,
        ];
        let mut all: Vec<Self> = of_relays.iter().flat_map(|event| CITIES.map(event)).collect();
        all.extend([Self::Blip, Self::Confine, Self::OpenFirewall].iter().flat_map(|event| CLIENTS.map(event)));
        all.extend(CLIENTS.iter().flat_map(|client| CITIES.map(|city| Self::Firewall(*client, city))));
        all.extend([Self::RestartHeadscale, Self::Upgrade]);
        all
    }
}

/// Joins the items with commas.
pub(super) fn listed<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayState {
    Absent,
    Serving,
    Killed,
    PoweredOff,
    Drained,
    Blocked,
}

/// What the events so far have done to a site.
#[derive(Clone, Debug)]
pub(super) struct State {
    relays: BTreeMap<City, RelayState>,
    without_mesh: BTreeSet<City>,
    with_mtu_hole: BTreeSet<City>,
    without_ipv6: BTreeSet<City>,
    clients: BTreeSet<Client>,
    firewalled: BTreeSet<Client>,
    is_upgraded: bool,
}

impl State {
    pub(super) fn new(regions: usize, pairs: &[Pair]) -> Self {
        let state = |index| if index < regions { RelayState::Serving } else { RelayState::Absent };
        Self {
            relays: CITIES.into_iter().enumerate().map(|(index, city)| (city, state(index))).collect(),
            without_mesh: BTreeSet::new(),
            with_mtu_hole: BTreeSet::new(),
            without_ipv6: BTreeSet::new(),
            clients: clients_of(pairs),
            firewalled: BTreeSet::new(),
            is_upgraded: false,
        }
    }

    /// Whether every client can reach its own relay.
    pub(super) fn lets_clients_home(&self) -> bool {
        self.firewalled.is_empty() && self.relays.values().all(|state| matches!(state, RelayState::Serving | RelayState::Absent))
    }

    /// Records the event, or fails and changes nothing if it cannot happen now.
    pub(super) fn apply(&mut self, event: Event) -> anyhow::Result<()> {
        *self = self.clone().after(event).with_context(|| format!("{event} cannot happen at this point"))?;
        Ok(())
    }

    fn allows(&self, event: Event) -> bool {
        self.clone().after(event).is_ok()
    }

    fn after(mut self, event: Event) -> anyhow::Result<Self> {
        use RelayState::{Absent, Blocked, Drained, Killed, PoweredOff, Serving};

        if matches!(event, Event::Drain(_) | Event::Upgrade | Event::Join(_)) {
            let is_healthy = [&self.without_mesh, &self.with_mtu_hole, &self.without_ipv6].iter().all(|cities| cities.is_empty())
                && self.relays.values().all(|state| matches!(state, Serving | Absent));
            ensure!(is_healthy, "it needs a healthy fleet");
        }
        match event {
            Event::Kill(city) => self.change(city, Serving, Killed)?,
            Event::Start(city) => self.change(city, Killed, Serving)?,
            Event::PowerCut(city) => self.change(city, Serving, PoweredOff)?,
            Event::PowerOn(city) => self.change(city, PoweredOff, Serving)?,
            Event::Restart(city) => self.change(city, Serving, Serving)?,
            Event::Drain(city) => self.change(city, Serving, Drained)?,
            Event::Undrain(city) => self.change(city, Drained, Serving)?,
            Event::Join(city) => self.change(city, Absent, Serving)?,
            Event::BlockMesh(city) | Event::RestartWithoutMesh(city) => {
                self.change(city, Serving, Serving)?;
                ensure!(self.without_mesh.insert(city), "the mesh port is already blocked");
            }
            Event::UnblockMesh(city) => ensure!(self.without_mesh.remove(&city), "the mesh port is not blocked"),
            Event::MtuHole(city) => ensure!(self.with_mtu_hole.insert(city), "it already has an MTU hole"),
            Event::RepairMtu(city) => ensure!(self.with_mtu_hole.remove(&city), "it has no MTU hole"),
            Event::BreakIpv6(city) => ensure!(self.without_ipv6.insert(city), "its IPv6 is already broken"),
            Event::RepairIpv6(city) => ensure!(self.without_ipv6.remove(&city), "its IPv6 is not broken"),
            Event::BlockPort(city) => self.change(city, Serving, Blocked)?,
            Event::Blip(client) => ensure!(self.clients.contains(&client), "the site has no such client"),
            Event::Firewall(client, _) | Event::Confine(client) => {
                ensure!(self.clients.contains(&client), "the site has no such client");
                ensure!(self.firewalled.insert(client), "the client already has a firewall");
            }
            Event::OpenFirewall(client) => ensure!(self.firewalled.remove(&client), "the client has no firewall"),
            Event::RestartHeadscale => {}
            Event::Upgrade => ensure!(!std::mem::replace(&mut self.is_upgraded, true), "the fleet is already upgraded"),
        }
        ensure!(self.relays.values().any(|state| *state == Serving), "no relay would be left");
        Ok(self)
    }

    fn change(&mut self, city: City, from: RelayState, to: RelayState) -> anyhow::Result<()> {
        let state = self.relays[&city];
        ensure!(state == from, "the relay is {state:?}, but must be {from:?}");
        self.relays.insert(city, to);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn play(names: &[&str]) -> anyhow::Result<()> {
        let mut state = State::new(3, ALL_PAIRS);
        names.iter().try_for_each(|name| state.apply(Event::named(name)?))
    }

    #[test]
    fn every_event_has_its_own_name() -> anyhow::Result<()> {
        for event in Event::all() {
            assert_eq!(Event::named(&event.to_string())?, event);
        }
        Ok(())
    }

    #[test]
    fn an_impossible_list_is_refused_with_the_reason() {
        for (names, reason) in [
            (&["kill:ams"][..], "expected one like kill:fra, start:fra"),
            (&["start:nyc"], "start:nyc cannot happen at this point: the relay is Serving"),
            (&["power-cut:nyc", "start:nyc"], "the relay is PoweredOff"),
            (&["block-mesh:sin", "drain:nyc"], "a healthy fleet"),
            (&["kill:fra", "kill:nyc", "kill:sin"], "no relay would be left"),
        ] {
            let error = format!("{:#}", play(names).expect_err(reason));
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn seeds_give_repeatable_and_possible_lists_with_every_fault_and_repair() -> anyhow::Result<()> {
        let mut kinds = HashSet::new();
        for seed in 0..200 {
            let events = Event::generate(seed);
            assert_eq!(events, Event::generate(seed));
            let mut state = State::new(3, ALL_PAIRS);
            events.iter().try_for_each(|event| state.apply(*event))?;
            kinds.extend(events.iter().map(discriminant));
        }
        let mut missing = Event::all();
        missing.retain(|event| {
            !kinds.contains(&discriminant(event)) && !matches!(event, Event::Join(_) | Event::Confine(_) | Event::BlockPort(_))
        });
        assert_eq!(missing, []);
        Ok(())
    }
}
