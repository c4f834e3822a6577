//! Detects the nodes that do not work for clients, as after a power cut.
//!
//! `causeway link` probes the nodes itself, so this works without a quorum. Its network path may differ from that of the clients,
//! so the fleet overrules the probes if it knows that a node works or is broken. The exception is the direct port (`--own-port`)
//! of a relay behind a reverse proxy, because the fleet probes only the proxy.
//!
//! In turn, `causeway link` reports which nodes answer it, so that the fleet does not mark them as broken because of a fault
//! between the servers.

mod probe;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use causeway_client::Endpoint;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::NetworkClients;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use self::probe::{HTTPS_TIMEOUT, Reply, Target};
use super::fault::{Fault, Symptom};
use super::fleet::{Fleet, may_use};
use super::map::{Entry, Map, Region};
use crate::base::output::note;
use crate::client::token::TokenClient;

const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// An outage begins after this many probes in a row that are neither answered nor refused.
const MISSES_MIN: u32 = 2;
/// The number of failed probes that begins an outage if a node was down, and now accepts connections without answering.
/// It is probably starting.
const FAILURES_WHILE_STARTING: u32 = 4;
/// The same for a node that has announced its shutdown. Docker and proxies accept connections while it starts again.
const MISSES_WHILE_RESTARTING: u32 = 12;
/// The fleet is asked in every round until a node has missed this many probes, and then once per [`ASK_PERIOD`].
const MISSES_RECENT: u32 = 15;
const ASK_PERIOD: Duration = Duration::from_secs(30);
/// After a silence, the fleet's verdict on a node lags for up to this many probes: its admission sources must first pass their tests again.
const VERDICT_LAG: u32 = 20;

/// The combined result of the probes of all nodes.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Probed {
    pub(super) faults: Vec<Fault>,
    /// The names of the nodes that answer the probes, whatever the fleet reports about them.
    pub(super) answering: Vec<String>,
}

/// The state derived from the probes of one node. No I/O.
pub(super) struct History {
    misses: u32,
    /// The probes in a row that were accepted, and then failed.
    failures: u32,
    /// The node's current symptom. `None` if it works.
    symptom: Option<Symptom>,
    /// The regions affected by the current outage, which lasts until the node answers a probe.
    regions: Option<BTreeSet<RegionId>>,
    /// The number of the current or the next outage. It is 1 until the node has answered, so that `causeway link` renames no
    /// entry again after its own restart.
    number: u32,
    /// The number of consecutive probes that got no response at all.
    silences: u32,
    /// What is left of [`VERDICT_LAG`].
    verdict_lag: u32,
    /// The node has announced its shutdown, and has answered no probe since.
    is_restarting: bool,
}

/// One round of probes.
pub(super) struct Round<'a> {
    pub(super) fleet: &'a Fleet,
    /// The fleet has answered the latest request.
    pub(super) is_fresh: bool,
    pub(super) published: &'a Map,
    /// Whether any node has answered. If none has, `causeway link` itself may be offline, and no map would help.
    pub(super) has_answer: bool,
}

impl History {
    /// A node that has not been probed yet is treated like one that refuses connections, so it keeps its position in the map.
    pub(super) const fn new() -> Self {
        Self {
            misses: 0,
            failures: 0,
            symptom: Some(Symptom::Refusing),
            regions: None,
            number: 1,
            silences: 0,
            verdict_lag: 0,
            is_restarting: false,
        }
    }

    /// Combines a probe's reply with the fleet's verdict: it counts as failed if the fleet reports the node as broken. An
    /// outdated verdict may prolong an outage, but never starts one.
    fn with_verdict(&mut self, reply: Reply, is_broken: bool) -> Reply {
        self.silences = if reply == Err(Symptom::Silent) { self.silences.saturating_add(1) } else { 0 };
        self.verdict_lag = if self.silences >= MISSES_MIN { VERDICT_LAG } else { self.verdict_lag.saturating_sub(1) };
        let is_outdated = reply.is_ok() && self.verdict_lag > 0 && self.symptom != Some(Symptom::Failing);
        if is_broken && !is_outdated && reply != Err(Symptom::Refusing) { Err(Symptom::Failing) } else { reply }
    }

    /// Returns the node's fault, if it has one.
    pub(super) fn record(&mut self, entry: &Entry, reply: Reply, round: &Round<'_>) -> Option<Fault> {
        let (name, server) = (&entry.relay, entry.server()?);
        let is_heard = round.fleet.heard.contains(name);
        self.failures = if reply == Err(Symptom::Failing) { self.failures.saturating_add(1) } else { 0 };
        let was_down = matches!(self.symptom, Some(Symptom::Refusing | Symptom::Silent));
        let failures_min = if was_down { FAILURES_WHILE_STARTING } else { MISSES_MIN };
        let is_miss = matches!(reply, Err(Symptom::Silent | Symptom::Failing)) && round.has_answer;
        self.misses = if is_miss { self.misses.saturating_add(1) } else { 0 };
        self.is_restarting = reply.is_err() && (self.is_restarting || round.fleet.shut_down.contains(name));
        match reply {
            Ok(()) => {
                (self.symptom, self.regions) = (None, None);
                self.number = last_outage(round.published, &server).saturating_add(1);
            }
            Err(Symptom::Refusing) => self.symptom = Some(Symptom::Refusing),
            Err(_) if self.misses < MISSES_MIN => {}
            Err(_) if self.is_restarting && self.misses < MISSES_WHILE_RESTARTING => self.symptom = Some(Symptom::Refusing),
            Err(_) if is_heard && round.is_fresh && round.fleet.map.proxy_of(name).is_none() => self.symptom = None,
            // A single probe can look as if it was accepted, when the node stops or returns during it.
            Err(Symptom::Failing) if self.failures < failures_min => {}
            Err(symptom) => {
                self.symptom = Some(symptom);
                self.regions.get_or_insert_with(|| {
                    let mut clients = round.fleet.clients_of(name);
                    // Assume that the node had clients if the fleet's last answer, which may be half a minute old, says that it
                    // accepted them.
                    clients.as_first_entry |= is_heard;
                    used_regions(round.published, &server, &clients)
                });
            }
        }
        Some(Fault {
            symptom: self.symptom?,
            is_unlisted: round.fleet.map.own_entries().all(|listed| listed.relay != *name),
            regions: self.regions.clone().unwrap_or_default(),
            number: self.number,
            name: name.clone(),
            server,
        })
    }
}

/// The regions of `published` through which `clients` may be connected to `server`.
fn used_regions(published: &Map, server: &Endpoint, clients: &NetworkClients) -> BTreeSet<RegionId> {
    let is_used = |region: &Region, entry: &Entry| entry.server().as_ref() == Some(server) && may_use(clients, region, entry);
    published
        .regions
        .values()
        .filter(|region| region.entries.iter().any(|entry| is_used(region, entry)))
        .map(Region::id)
        .collect()
}

fn last_outage(published: &Map, server: &Endpoint) -> u32 {
    let renamed = published.entries().filter(|entry| entry.outage() > 0);
    renamed.filter(|entry| entry.server().as_ref() == Some(server)).map(Entry::outage).max().unwrap_or(0)
}

/// Probes the nodes of the latest map, and keeps `outcome` current.
pub(super) async fn keep_probing(
    fleet: &watch::Sender<Option<Fleet>>,
    published: &watch::Sender<Map>,
    token: Option<&TokenClient>,
    outcome: &watch::Sender<Option<Probed>>,
) -> Infallible {
    drop(fleet.subscribe().wait_for(Option::is_some).await);
    let mut probed: Vec<(Target, History)> = Vec::new();
    let mut is_fresh = false;
    let mut asked_at = Instant::now();
    loop {
        let started = Instant::now();
        if let Some(fleet) = &*fleet.borrow() {
            follow(&mut probed, fleet, &published.borrow());
        }
        let latest_misses = probed.iter().map(|(_, history)| history.misses).filter(|misses| *misses > 0).min();
        let ask = async {
            if latest_misses.is_some_and(|misses| misses < MISSES_RECENT || asked_at.elapsed() >= ASK_PERIOD) {
                is_fresh = refresh(fleet, token).await;
                asked_at = started;
            }
        };
        let (mut replies, ()) = tokio::join!(join_all(probed.iter_mut().map(|(target, _)| target.probe())), ask);

        let answering =
            probed.iter().filter(|(target, _)| target.misses < MISSES_MIN).map(|(target, _)| target.entry.relay.clone());
        let mut found = Probed { answering: answering.collect(), faults: Vec::new() };
        // With a single relay, report no fault, because no change to the map would help its clients.
        if let Some(fleet) = fleet.borrow().as_ref().filter(|_| probed.len() > 1) {
            for ((target, history), reply) in probed.iter_mut().zip(&mut replies) {
                *reply = history.with_verdict(*reply, fleet.broken.contains(&target.entry.relay));
            }
            let round = Round { fleet, is_fresh, published: &published.borrow(), has_answer: replies.contains(&Ok(())) };
            for ((target, history), reply) in probed.iter_mut().zip(replies) {
                found.faults.extend(history.record(&target.entry, reply, &round));
            }
        }
        if outcome.borrow().as_ref() != Some(&found) {
            let before = outcome.send_replace(Some(found.clone()));
            log_changes(&before.unwrap_or_default().faults, &found.faults);
        }
        sleep_until(started + PROBE_PERIOD).await;
    }
}

fn follow(probed: &mut Vec<(Target, History)>, fleet: &Fleet, published: &Map) {
    let mut own: Vec<&Entry> = fleet.map.own_entries().chain(fleet.unlisted(published)).collect();
    probed.retain(|(target, _)| own.iter().any(|entry| entry.is_same_as(&target.entry)));
    own.retain(|entry| probed.iter().all(|(target, _)| !target.entry.is_same_as(entry)));
    probed.extend(own.into_iter().filter_map(Target::new).map(|target| (target, History::new())));
}

/// Updates what the fleet knows about its nodes. Returns `false` if it has no quorum, or is unreachable.
async fn refresh(fleet: &watch::Sender<Option<Fleet>>, token: Option<&TokenClient>) -> bool {
    let Some(token) = token else { return false };
    let Ok(Ok(answer)) = timeout(HTTPS_TIMEOUT, token.get_map(None)).await else { return false };
    let latest = DerpMap::from_json(&answer.map).map(|map| Map::parse(&map)).unwrap_or_default();
    fleet.send_if_modified(|fleet| {
        if let Some(fleet) = fleet {
            (fleet.heard, fleet.broken, fleet.relays) = (answer.heard, answer.broken, answer.relays);
            fleet.shut_down = answer.shut_down;
            fleet.forget_moved(&latest);
        }
        false
    });
    true
}

fn log_changes(before: &[Fault], now: &[Fault]) {
    for fault in now.iter().filter(|fault| before.iter().all(|old| (&old.name, old.symptom) != (&fault.name, fault.symptom))) {
        match fault.symptom {
            Symptom::Refusing => {}
            Symptom::Silent => note(&format!("node {} does not answer", fault.name)),
            Symptom::Failing => note(&format!("node {} accepts connections, but fails its clients", fault.name)),
        }
    }
    for old in before.iter().filter(|old| old.symptom != Symptom::Refusing && now.iter().all(|fault| fault.name != old.name)) {
        note(&format!("the outage of node {} has ended", old.name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::map;

    #[test]
    fn the_fleet_does_not_vouch_for_an_own_port() {
        for (listed, expected) in [("a b", None), ("a b a@proxy", Some(Symptom::Silent))] {
            let fleet = Fleet { map: map(listed), heard: vec!["a".to_owned()], ..Fleet::default() };
            let entry = fleet.map.entries().next().expect("an entry");
            let round = Round { fleet: &fleet, is_fresh: true, published: &fleet.map, has_answer: true };
            let mut history = History::new();
            let faults = [Ok(()), Err(Symptom::Silent), Err(Symptom::Silent)].map(|reply| history.record(entry, reply, &round));
            assert_eq!(faults[2].as_ref().map(|fault| fault.symptom), expected, "{listed}");
        }
    }

    #[test]
    fn the_fleet_does_not_vouch_for_a_former_address() {
        let mut fleet = Fleet { map: map("a b"), heard: vec!["a".to_owned(), "b".to_owned()], ..Fleet::default() };
        let mut latest = map("a b");
        latest.regions.values_mut().for_each(|region| region.entries[0].node.ipv4 = "192.0.2.1".to_owned());
        fleet.forget_moved(&latest);
        assert_eq!(fleet.heard, ["b"]);
    }

    /// Probes are `a`nswered, `r`efused, `s`ilent, `f`ailing, silent but `h`eard by the fleet, silent at every node (`o`), or failing after a
    /// planned shut`d`own. In
    /// capitals, the fleet calls the node broken.
    #[test]
    fn an_outage_begins_after_two_misses_and_ends_with_an_answer() {
        let map = map("a b");
        let entry = map.entries().next().expect("an entry");
        for (probes, expected) in [
            ("asasrra", "....RR."),
            ("assa", "..S."),
            ("affsra", "..FSR."),
            ("afssfa", "..SSS."),
            ("arfffa", ".RRRR."),
            ("arffffa", ".RRRRF."),
            ("ahhhsh", "....S."),
            ("ahhff", "....F"),
            ("aooosa", "......"),
            ("adddfffffa", "..RRRRRRR."),
            ("addfffffffffffa", "..RRRRRRRRRRFF."),
            ("ssooa", "RSSS."),
            ("aAAa", "..F."),
            ("asAAa", "...F."),
            ("assAAAAa", "..S....."),
            ("aooAAAa", "......."),
            ("aSSSAAa", "..FFFF."),
            ("assaaaaaaaaaaaaaaaaaaAAAa", "..S....................F."),
        ] {
            let mut history = History::new();
            let mut states = String::new();
            for probe in probes.chars() {
                let reply = match probe.to_ascii_lowercase() {
                    'a' => Ok(()),
                    'r' => Err(Symptom::Refusing),
                    'f' | 'd' => Err(Symptom::Failing),
                    _ => Err(Symptom::Silent),
                };
                let [heard, shut_down] = ['h', 'd'].map(|letter| Vec::from_iter((probe == letter).then(|| "a".to_owned())));
                let fleet = Fleet { heard, shut_down, ..Fleet::default() };
                let round = Round { fleet: &fleet, is_fresh: true, published: &map, has_answer: probe != 'o' };
                let reply = history.with_verdict(reply, probe.is_uppercase());
                states.push(match history.record(entry, reply, &round).map(|fault| fault.symptom) {
                    None => '.',
                    Some(Symptom::Refusing) => 'R',
                    Some(Symptom::Silent) => 'S',
                    Some(Symptom::Failing) => 'F',
                });
            }
            assert_eq!(states, expected, "{probes}");
        }
    }
}
