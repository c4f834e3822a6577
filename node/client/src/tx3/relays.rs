//! Tracks and ranks the relays through which a peer reaches a fleet. Internal to the CLI.
//!
//! The relays in an address or invitation are only a starting point: the peer learns the others from the fleet.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use causeway_proto::tunnel::ticket::RELAYS_MAX;
use causeway_proto::tx3::Place;
use causeway_proto::tx3::status::{Condition, Status};
use futures::stream::{FuturesUnordered, StreamExt};
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::sync::lock;

/// How long a ranking waits for the first answer, and for a given relay that is a proxy or load balancer rather than a node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Relays that answer within this time of the first are equally near.
const TOLERANCE: Duration = Duration::from_millis(30);
/// The most relays that one attempt tries.
const RANKED_MAX: usize = 8;
/// How long to wait for a better relay after one with a fault has answered.
const DETOUR_MAX: Duration = Duration::from_secs(1);
/// How long a relay's fault must last before a peer looks for another.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The interval between further searches.
pub(super) const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// When a target's invitation expires, according to its relay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// The target has not registered yet, or its relay reports no expiry.
    #[default]
    Unknown,
    /// It lasts until it is revoked.
    Never,
    /// At this time, in Unix microseconds.
    AtUs(u64),
}

/// What a peer knows about the state of its relays. This changes too fast to be stored.
#[derive(Default)]
struct Conditions {
    /// Each relay's condition, according to the relay at which the peer is registered.
    listed: HashMap<Place, Condition>,
    /// Whether the relay at which the peer is registered is cut off from the fleet, so that `listed` is unreliable.
    is_cut_off: bool,
    /// The condition that each relay reported about itself in the last ranking, or `None` if its probe failed.
    probed: HashMap<Place, Option<Condition>>,
    /// The condition of the relay in use, as last shown to the user.
    reported: Condition,
}

impl Conditions {
    /// The condition of `place`, or `None` if that relay should not be listed in an address for other peers.
    fn usable(&self, place: &Place, is_node: bool) -> Option<Condition> {
        let is_online = self.probed.values().any(Option::is_some);
        match (self.listed.get(place), self.probed.get(place)) {
            (Some(listed), _) if !self.is_cut_off => (!listed.is_closed && !listed.is_cut_off).then_some(*listed),
            (_, Some(probed)) if is_online => *probed,
            _ => (is_node && !self.is_cut_off).then(Condition::default),
        }
    }
}

/// A successful probe.
struct Answer {
    place: Place,
    condition: Condition,
    at: Instant,
}

/// What a peer has found out about its relays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Learned {
    /// The relay that worked last.
    pub working: Option<Place>,
    /// The fleet's nodes.
    pub fleet: Vec<Place>,
}

/// The relays that a peer was given, and those that it learns.
pub struct Relays {
    given: Vec<Place>,
    learned: watch::Sender<Learned>,
    store: Box<dyn Fn(&Learned) + Send + Sync>,
    conditions: Mutex<Conditions>,
    expiry: watch::Sender<Expiry>,
    announce: fn(&str),
}

impl std::fmt::Debug for Relays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relays").field("given", &self.given).field("learned", &self.learned).finish_non_exhaustive()
    }
}

impl Relays {
    /// Creates the set from the `given` relays and what was `learned` earlier. `store` is called after each change of the latter.
    pub fn new(given: Vec<Place>, learned: Learned, store: impl Fn(&Learned) + Send + Sync + 'static) -> Self {
        Self {
            given,
            learned: watch::Sender::new(learned),
            store: Box::new(store),
            conditions: Mutex::default(),
            expiry: watch::Sender::default(),
            announce: |_| {},
        }
    }

    /// Sets how messages are shown to the user.
    #[must_use]
    pub fn announcing(self, announce: fn(&str)) -> Self {
        Self { announce, ..self }
    }

    /// Follows the expiry of the invitation with which the peer registers.
    #[must_use]
    pub fn expiry(&self) -> watch::Receiver<Expiry> {
        self.expiry.subscribe()
    }

    /// Returns the relay that worked last.
    #[must_use]
    pub fn working(&self) -> Option<Place> {
        self.learned.borrow().working.clone()
    }

    /// Returns the relays to list in a new address or code: the one in use and others that work, or the given ones if a proxy is
    /// in use.
    ///
    /// Their order does not depend on the one in use, so that a restart prints the same address.
    #[must_use]
    pub fn to_publish(&self) -> Vec<Place> {
        let Learned { working: Some(working), fleet } = self.learned.borrow().clone() else { return self.given.clone() };
        if self.given.contains(&working) && !fleet.contains(&working) {
            return self.given.clone();
        }
        let conditions = lock(&self.conditions);
        let mut places = Vec::new();
        let mut throttled = Vec::new();
        for place in distinct(self.given.iter().chain(&fleet)) {
            match conditions.usable(&place, fleet.contains(&place)) {
                Some(condition) if condition.is_throttled => throttled.push(place),
                Some(_) => places.push(place),
                None => {}
            }
        }
        // A slow fallback is better than none.
        if places.len() < 2 {
            places.append(&mut throttled);
        }
        places.truncate(RELAYS_MAX);
        if !places.contains(&working) {
            places.insert(0, working);
            places.truncate(RELAYS_MAX);
        }
        places
    }

    /// Records what the relay in use has sent.
    pub(super) fn set_status(&self, fleet: Vec<Place>, status: Option<&Status>) {
        let listed = status.iter().flat_map(|status| &status.listed).copied();
        let mut conditions = lock(&self.conditions);
        conditions.listed = fleet.iter().cloned().zip(listed).collect();
        conditions.is_cut_off = status.is_some_and(|status| status.own.is_cut_off);
        drop(conditions);
        self.set_fleet(fleet);
        let expiry = status.map_or(Expiry::Unknown, |status| status.expires_at_us.map_or(Expiry::Never, Expiry::AtUs));
        self.expiry.send_if_modified(|known| std::mem::replace(known, expiry) != expiry);
    }

    /// The condition of `place`, if it has answered in the last ranking.
    pub(super) fn probed(&self, place: &Place) -> Option<Condition> {
        *lock(&self.conditions).probed.get(place)?
    }

    /// Whether the relay in use is throttled.
    pub(super) fn is_throttled(&self) -> bool {
        lock(&self.conditions).reported.is_throttled
    }

    /// Shows the condition of the relay at which a target stays, if that has changed.
    pub(super) fn report(&self, place: &Place, condition: Condition) {
        if std::mem::replace(&mut lock(&self.conditions).reported, condition) != condition {
            let end = if condition.is_good() { " again" } else { "; no better relay was found" };
            (self.announce)(&format!("the relay {place} {condition}{end}"));
        }
    }

    /// Like [`Self::report`], but only for throttling, which is the only fault that affects a connection once it is established.
    pub(super) fn report_throttle(&self, place: &Place, condition: Condition) {
        if condition.is_throttled {
            self.report(place, condition);
        } else {
            lock(&self.conditions).reported = Condition::default();
        }
    }

    pub(super) fn report_move(&self, from: &Place, condition: Condition, to: &Place) {
        lock(&self.conditions).reported = Condition::default();
        (self.announce)(&format!("moved to the relay {to}: {from} {condition}"));
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Learned> {
        self.learned.subscribe()
    }

    pub(crate) fn set_fleet(&self, fleet: Vec<Place>) {
        if !fleet.is_empty() {
            self.update(|learned| learned.fleet = fleet);
        }
    }

    pub(super) fn set_working(&self, place: &Place) {
        self.update(|learned| learned.working = Some(place.clone()));
    }

    fn update(&self, change: impl FnOnce(&mut Learned)) {
        self.learned.send_if_modified(|learned| {
            let before = learned.clone();
            change(learned);
            (*learned != before).then(|| (self.store)(learned)).is_some()
        });
    }

    /// Every known relay, starting with the one that is most likely to work.
    #[must_use]
    pub fn all(&self) -> Vec<Place> {
        let learned = self.learned.borrow();
        distinct(learned.working.iter().chain(&self.given).chain(&learned.fleet))
    }

    /// Orders `places` by the condition that `probe` returns, and then by response time. Equal ones are shuffled, which spreads
    /// the load.
    ///
    /// A given relay that is not a node is a proxy or load balancer that the operator chose. While one answers, the given relays
    /// come before others in the same condition.
    pub(super) async fn rank<F: Future<Output = Option<Condition>>>(
        &self,
        mut places: Vec<Place>,
        probe: impl Fn(Place) -> F,
    ) -> Vec<Place> {
        if places.len() < 2 {
            return places;
        }
        let (fleet, deadline) = (self.learned.borrow().fleet.clone(), Instant::now() + PROBE_TIMEOUT);
        let is_proxy = |place: &Place| self.given.contains(place) && !fleet.contains(place);
        let mut probes = FuturesUnordered::new();
        for place in places.clone() {
            let answer = probe(place.clone());
            probes.push(async move { (place, answer.await) });
        }
        let mut proxies_left = places.iter().filter(|place| is_proxy(place)).count();
        let mut answers: Vec<Answer> = Vec::new();
        let mut probed = HashMap::new();
        loop {
            let until = answers
                .iter()
                .filter(|answer| proxies_left == 0 || self.given.contains(&answer.place))
                .map(|answer| answer.at + if answer.condition.is_good() { TOLERANCE } else { DETOUR_MAX })
                .min();
            let Ok(Some((place, condition))) = timeout_at(until.unwrap_or(deadline), probes.next()).await else { break };
            proxies_left -= usize::from(is_proxy(&place));
            probed.insert(place.clone(), condition);
            if let Some(condition) = condition {
                answers.push(Answer { place, condition, at: Instant::now() });
            }
        }
        lock(&self.conditions).probed = probed;
        let has_proxy = answers.iter().any(|answer| is_proxy(&answer.place));
        let class = |answer: &Answer| (answer.condition, has_proxy && !self.given.contains(&answer.place));
        let is_far =
            |answer: &Answer| answers.iter().any(|other| class(other) == class(answer) && other.at + TOLERANCE < answer.at);
        places.shuffle(&mut rand::rng());
        places.sort_by_key(|place| match answers.iter().find(|answer| answer.place == *place) {
            Some(answer) => (false, Some(class(answer)), is_far(answer)),
            None => (true, None, !self.given.contains(place)),
        });
        places.truncate(RANKED_MAX);
        places
    }
}

fn distinct<'a>(places: impl Iterator<Item = &'a Place>) -> Vec<Place> {
    let mut seen = std::collections::HashSet::new();
    places.filter(|place| seen.insert(*place)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use causeway_proto::tx3::Stack;

    use super::*;

    const GOOD: u8 = 0;
    const THROTTLED: u8 = 2;
    const CUT_OFF: u8 = 4;
    const CLOSED: u8 = 8;

    fn places(ports: &[u16]) -> Vec<Place> {
        ports.iter().map(|port| Place::new(Stack::Relay, "a", *port).expect("valid")).collect()
    }

    #[test]
    fn the_relay_in_use_is_published_with_others_that_work() {
        for (given, working, listed, expected) in [
            (1, 1, &[GOOD; 3][..], &[1, 2, 3][..]),
            (1, 3, &[GOOD; 3], &[1, 2, 3]),
            (1, 6, &[GOOD; 6], &[6, 1, 2, 3]),
            (1, 5, &[CUT_OFF, CLOSED, THROTTLED, GOOD, GOOD], &[4, 5]),
            (1, 2, &[THROTTLED, GOOD], &[2, 1]),
            // A node that has left, and a proxy.
            (9, 2, &[GOOD; 2], &[1, 2]),
            (9, 9, &[GOOD; 2], &[9]),
        ] {
            let relays = Relays::new(places(&[given]), Learned::default(), |_| {});
            let status = Status { listed: listed.iter().copied().map(Condition::from_byte).collect(), ..Status::default() };
            relays.set_working(&places(&[working])[0]);
            relays.set_status(places(&[1, 2, 3, 4, 5, 6][..listed.len()]), Some(&status));
            assert_eq!(relays.to_publish(), places(expected), "{listed:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_far_relay_beats_a_near_one_with_a_fault() {
        let probe = async |place: Place| {
            tokio::time::sleep(Duration::from_millis(place.port().into())).await;
            Some(Condition { is_cut_off: place.port() == 1, is_throttled: place.port() == 2, ..Condition::default() })
        };
        let relays = Relays::new(places(&[60_000, 1, 2, 900]), Learned::default(), |_| {});
        assert_eq!(relays.rank(relays.all(), probe).await, places(&[900, 2, 1, 60_000]));
    }

    /// Each relay answers after as many milliseconds as its port says.
    #[tokio::test(start_paused = true)]
    async fn the_nearest_relays_share_the_load_unless_a_given_proxy_answers() {
        let probe = async |place: Place| {
            tokio::time::sleep(Duration::from_millis(place.port().into())).await;
            Some(Condition::default())
        };
        for (given, expected) in [(&[300][..], &[10, 20][..]), (&[900, 500], &[500]), (&[60_000], &[10, 20])] {
            let relays = Relays::new(places(given), Learned { working: None, fleet: places(&[300, 20, 10]) }, |_| {});
            let mut chosen = BTreeSet::new();
            for _ in 0..64 {
                chosen.insert(relays.rank(relays.all(), probe).await[0].port());
            }
            assert!(chosen.iter().eq(expected), "{given:?}: {chosen:?}");
        }
    }
}
