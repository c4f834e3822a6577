//! Measures what each event costs each pair, and compares a fleet with derpers.
//!
//! The rule: a minute after an event, no pair is cut off or on a longer path unless the derpers' pair is too.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::sleep_until;

use super::clients::Pair;
use super::events::State;
use super::{Event, Image, Layout, Relay, Site, holds_within};

/// The time from the end of an event until the pairs are judged.
const MINUTE: Duration = Duration::from_secs(60);
/// The time from the first login until the first event. A client stops measuring the regions after 45 s without traffic.
const WARM_UP: Duration = Duration::from_secs(50);
/// Other clients measure the regions, and may change their home, at least this often.
const NETCHECK_INTERVAL: Duration = Duration::from_secs(26);
/// How long a timed run waits after an event. A client gives up a silent connection after 120 s.
pub const PATIENCE: Duration = Duration::from_secs(150);
/// Round trips that differ by less count as the same path. A detour costs 70 ms or more, except for 20 ms between nyc and sin via fra.
const TOLERANCE: Duration = Duration::from_millis(35);

/// A site and its events.
#[derive(Clone, Debug)]
pub struct Script {
    pub layout: Layout,
    pub events: Vec<Event>,
    /// Whether to start at a random phase of the clients' timers, and to wait beyond the minute for pauses to end and clients to return.
    pub is_timed: bool,
}

/// What followed one event.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub event: Event,
    /// How long the event itself took.
    pub duration: Duration,
    /// The time from the end of the event until all clients were at their own relays, or [`PATIENCE`]. Only in a timed run, and
    /// only if they can reach those relays.
    pub home_after: Option<Duration>,
    /// The number of Headscale restarts.
    pub restarts: usize,
    pub pairs: Vec<PairOutcome>,
}

/// What one pair experienced.
#[derive(Clone, Debug)]
pub struct PairOutcome {
    pub pair: Pair,
    /// The longest pause since the event began. An idle pair starts to ping when the event is complete.
    pub pause: Duration,
    /// The RTT a minute after the event. `None` if the pair was cut off.
    pub round_trip: Option<Duration>,
    /// Where its two clients were connected at the end.
    pub whereabouts: String,
}

impl fmt::Display for PairOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.round_trip {
            Some(time) => write!(f, "{} ms ({})", time.as_millis(), self.whereabouts),
            None => write!(f, "cut off ({})", self.whereabouts),
        }
    }
}

impl Script {
    /// Fails if an event cannot follow those before it.
    pub fn check(&self) -> anyhow::Result<()> {
        let mut state = State::new(self.layout.regions, self.layout.pairs);
        self.events.iter().try_for_each(|event| state.apply(*event))
    }

    /// Plays the events on a new site, whose logs are below `dir`.
    ///
    /// # Errors
    /// The site does not start, or an event fails.
    pub async fn run(&self, image: &Image, dir: &Path, relay: Relay) -> anyhow::Result<Vec<Outcome>> {
        let mut site = Site::start(image, dir, relay, self.layout).await?;
        let phase = if self.is_timed { NETCHECK_INTERVAL.mul_f64(rand::random()) } else { Duration::ZERO };
        sleep_until(((site.first_login + WARM_UP).max(Instant::now()) + phase).into()).await;
        site.until("all clients to be at their own relays before the first event", Site::are_all_home).await?;

        let mut idle_pairs = self.layout.pairs.iter().copied().filter(|pair| pair.is_idle).cycle();
        let mut outcomes = Vec::new();
        for &event in &self.events {
            outcomes.push(self.measure(&mut site, event, idle_pairs.next()).await?);
        }
        Ok(outcomes)
    }

    async fn measure(&self, site: &mut Site<'_>, event: Event, idle_pair: Option<Pair>) -> anyhow::Result<Outcome> {
        let (began, restarts) = (Instant::now(), site.restarts()?);
        site.apply(event).await?;
        let ended = Instant::now();
        if let Some(pair) = idle_pair {
            site.start_pings(pair)?;
        }
        let mut home_after = None;
        if self.is_timed && site.state.lets_clients_home() {
            holds_within(PATIENCE, || site.are_all_home()).await?;
            home_after = Some(ended.elapsed().min(PATIENCE));
        }
        sleep_until((ended + MINUTE).into()).await;
        if self.is_timed {
            holds_within(PATIENCE.saturating_sub(ended.elapsed()), || Ok(site.do_pairs_talk())).await?;
        }

        let mut pairs = Vec::new();
        for (&pair, pings) in &site.pings {
            let (pause, round_trip) = (pings.longest_pause(began), pings.round_trip(ended + MINUTE));
            let whereabouts = format!("{}; {}", site.whereabouts(pair.sender)?, site.whereabouts(pair.receiver)?);
            let outcome = PairOutcome { pair, pause, round_trip, whereabouts };
            site.note(&format!("{}: {outcome}", pair.name))?;
            pairs.push(outcome);
        }
        site.pings.retain(|pair, _| !pair.is_idle);
        Ok(Outcome { event, duration: ended - began, home_after, restarts: site.restarts()? - restarts, pairs })
    }
}

/// Describes each violation of the rule. Both runs must be of the same script.
#[must_use]
pub fn exceptions(fleet: &[Outcome], derpers: &[Outcome]) -> Vec<String> {
    let mut found = Vec::new();
    for (fleet, derpers) in fleet.iter().zip(derpers) {
        for (ours, theirs) in fleet.pairs.iter().zip(&derpers.pairs) {
            let is_worse = theirs.round_trip.is_some_and(|limit| ours.round_trip.is_none_or(|time| time > limit + TOLERANCE));
            if is_worse {
                found.push(format!("after {}, pair \"{}\": causeway {ours}, derper {theirs}", fleet.event, ours.pair.name));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rig::NYC;
    use crate::rig::clients::BUSY;

    fn run(milliseconds: Option<u64>) -> [Outcome; 1] {
        let round_trip = milliseconds.map(Duration::from_millis);
        let pairs = vec![PairOutcome { pair: BUSY, pause: Duration::ZERO, round_trip, whereabouts: String::new() }];
        [Outcome { event: Event::Kill(NYC), duration: Duration::ZERO, home_after: None, restarts: 0, pairs }]
    }

    #[test]
    fn only_a_pair_that_is_worse_off_than_with_derpers_is_an_exception() {
        for (fleet, derpers, expected) in [
            (None, Some(180), 1),
            (Some(460), Some(180), 1),
            (Some(200), Some(180), 0),
            (Some(1), Some(180), 0),
            (Some(460), None, 0),
            (None, None, 0),
        ] {
            assert_eq!(exceptions(&run(fleet), &run(derpers)).len(), expected, "{fleet:?} against {derpers:?}");
        }
    }
}
