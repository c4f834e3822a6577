//! The relays through which a peer reaches a fleet. Those in a pasted string are only a starting point. Internal to the CLI.

use std::time::Duration;

use causeway_proto::tx3::Place;
use futures::stream::{FuturesUnordered, StreamExt};
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long to wait for a first answer, and for a given relay that is not a node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Relays that answer within this time of the first are equally near.
const TOLERANCE: Duration = Duration::from_millis(30);
/// The most relays that one attempt tries.
const RANKED_MAX: usize = 8;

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
}

impl std::fmt::Debug for Relays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relays").field("given", &self.given).field("learned", &self.learned).finish_non_exhaustive()
    }
}

impl Relays {
    /// `store` is called after each change.
    pub fn new(given: Vec<Place>, learned: Learned, store: impl Fn(&Learned) + Send + Sync + 'static) -> Self {
        Self { given, learned: watch::Sender::new(learned), store: Box::new(store) }
    }

    /// Returns the relays to name in a new address or code: the given ones, unless they are outdated.
    #[must_use]
    pub fn to_publish(&self) -> Vec<Place> {
        let Learned { working, fleet } = self.learned.borrow().clone();
        let is_current = working.as_ref().is_none_or(|working| self.given.contains(working))
            || self.given.iter().all(|given| fleet.contains(given));
        if is_current { self.given.clone() } else { distinct(working.iter().chain(&fleet)) }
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
    pub(super) fn all(&self) -> Vec<Place> {
        let learned = self.learned.borrow();
        distinct(learned.working.iter().chain(&self.given).chain(&learned.fleet))
    }

    /// Orders `places` by how soon `probe` succeeds. Equally near ones are shuffled, which spreads the load.
    ///
    /// A given relay that is not a node is a proxy or load balancer that the operator chose. While one answers, the given relays
    /// come first.
    pub(super) async fn rank<F: Future<Output = bool>>(&self, mut places: Vec<Place>, probe: impl Fn(Place) -> F) -> Vec<Place> {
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
        let (mut proxies_left, mut answered) = (places.iter().filter(|place| is_proxy(place)).count(), Vec::new());
        loop {
            let settles = answered.iter().find(|(place, _)| proxies_left == 0 || self.given.contains(place));
            let until = settles.map_or(deadline, |(_, at)| *at + TOLERANCE);
            let Ok(Some((place, is_up))) = timeout_at(until, probes.next()).await else { break };
            proxies_left -= usize::from(is_proxy(&place));
            answered.extend(is_up.then(|| (place, Instant::now())));
        }
        if answered.iter().any(|(place, _)| is_proxy(place)) {
            answered.retain(|(place, _)| self.given.contains(place));
        }
        places.shuffle(&mut rand::rng());
        places.sort_by_key(|place| match answered.iter().find(|(other, _)| other == place) {
            Some((_, at)) => (false, *at > answered[0].1 + TOLERANCE),
            None => (true, !self.given.contains(place)),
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

    /// Each relay answers after as many milliseconds as its port says.
    #[tokio::test(start_paused = true)]
    async fn the_nearest_relays_share_the_load_unless_a_given_proxy_answers() {
        let places = |ports: &[u16]| ports.iter().map(|port| Place::new(Stack::Relay, "a", *port).expect("valid")).collect();
        let probe = async |place: Place| {
            tokio::time::sleep(Duration::from_millis(place.port().into())).await;
            true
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
