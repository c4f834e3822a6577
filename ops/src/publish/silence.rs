//! Detects the nodes that have gone silent, as after a power cut.
//!
//! The link probes them itself, so this works without a quorum. The fleet overrules the probes if it knows that a node works or
//! is broken, because the link's own path may differ from that of the clients.

mod probe;

use std::convert::Infallible;
use std::time::Duration;

use causeway_client::Endpoint;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::derpmap::cross_listing::is_substitute;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use self::probe::{HTTPS_TIMEOUT, Reply, Target};
use super::source::Fetched;
use super::verify::nodes;
use crate::base::output::note;
use crate::client::token::TokenClient;

const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// A node is silent after this many probes in a row without a reply.
const MISSES_MIN: u32 = 2;
/// The fleet is asked in every round until a node has missed this many probes, and then once per [`ASK_PERIOD`].
const MISSES_RECENT: u32 = 15;
const ASK_PERIOD: Duration = Duration::from_secs(30);
/// How long a silent node must answer before it gets its place back.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// What the probes of one node amount to.
#[derive(Default)]
struct History {
    misses: u32,
    refuses: bool,
    healthy_since: Option<Instant>,
    is_silent: bool,
}

impl History {
    fn record(&mut self, reply: Reply, is_heard: bool, others_answer: bool, now: Instant) {
        self.refuses = reply == Reply::Refused;
        // If no node answers, the link itself may be offline, and no order would help.
        self.misses = if reply == Reply::None && others_answer { self.misses.saturating_add(1) } else { 0 };
        if reply == Reply::Answered || (self.misses >= MISSES_MIN && is_heard) {
            if now - *self.healthy_since.get_or_insert(now) >= RECOVERY_TIME {
                self.is_silent = false;
            }
        } else {
            self.healthy_since = None;
            self.is_silent |= self.misses >= MISSES_MIN;
        }
    }
}

/// Ends the wait of recovering nodes if clients have no other. A second outage of a node that still counts as silent would not
/// change the map.
fn restore_if_needed(histories: Vec<&mut History>) {
    if histories.iter().all(|history| history.is_silent || history.refuses) {
        for history in histories.into_iter().filter(|history| history.healthy_since.is_some()) {
            history.is_silent = false;
        }
    }
}

/// Probes the nodes of the latest map, and keeps `silent` current.
pub(super) async fn keep_probing(
    fetched: &watch::Sender<Option<Fetched>>,
    fleet: Option<&TokenClient>,
    silent: &watch::Sender<Option<Vec<Endpoint>>>,
) -> Infallible {
    drop(fetched.subscribe().wait_for(Option::is_some).await);
    let mut probed = Vec::new();
    let mut heard = Vec::new();
    let mut asked_at = Instant::now();
    loop {
        let started = Instant::now();
        let mut broken = Vec::new();
        if let Some(fetched) = &*fetched.borrow() {
            broken.clone_from(&fetched.broken);
            follow(&mut probed, &fetched.map);
        }
        let latest_misses = probed.iter().map(|(_, history)| history.misses).filter(|misses| *misses > 0).min();
        let ask = async {
            if latest_misses.is_some_and(|misses| misses < MISSES_RECENT || asked_at.elapsed() >= ASK_PERIOD) {
                heard = heard_by(fleet).await.unwrap_or_default();
                asked_at = started;
            }
        };
        let probe = async |target: &mut Target| match target.probe().await {
            Reply::Answered if broken.contains(&target.entry.name) => Reply::None,
            reply => reply,
        };
        let (replies, ()) = tokio::join!(join_all(probed.iter_mut().map(|(target, _)| probe(target))), ask);

        for ((target, history), reply) in probed.iter_mut().zip(&replies) {
            history.record(*reply, heard.contains(&target.entry.name), replies.contains(&Reply::Answered), Instant::now());
        }
        restore_if_needed(probed.iter_mut().map(|(_, history)| history).collect());
        let is_undecided =
            silent.borrow().is_none() && probed.iter().any(|(_, history)| (1..MISSES_MIN).contains(&history.misses));
        let found: Option<Vec<Endpoint>> =
            Some(probed.iter().filter(|(_, history)| history.is_silent).map(|(target, _)| target.server.clone()).collect());
        if !is_undecided && *silent.borrow() != found {
            let names: Vec<&str> = found.iter().flatten().map(|server| server.name.as_str()).collect();
            if !names.is_empty() {
                note(&format!("these nodes are silent: {}", names.join(", ")));
            } else if silent.borrow().is_some() {
                note("no node is silent any more");
            }
            silent.send_replace(found);
        }
        sleep_until(started + PROBE_PERIOD).await;
    }
}

fn follow(probed: &mut Vec<(Target, History)>, map: &DerpMap) {
    let mut own: Vec<_> = nodes(map).filter(|node| !is_substitute(node)).collect();
    // A single entry has no order.
    if own.len() == 1 {
        own.clear();
    }
    probed.retain(|(target, _)| own.contains(&&target.entry));
    own.retain(|entry| probed.iter().all(|(target, _)| target.entry != **entry));
    probed.extend(own.into_iter().filter_map(Target::new).map(|target| (target, History::default())));
}

/// `None` if the fleet has no quorum, or is unreachable.
async fn heard_by(fleet: Option<&TokenClient>) -> Option<Vec<String>> {
    Some(timeout(HTTPS_TIMEOUT, fleet?.get_map(None)).await.ok()?.ok()?.heard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovering_node_returns_at_once_if_no_other_serves() {
        for (reply, stays_silent) in [(Reply::Answered, true), (Reply::Refused, false), (Reply::None, false)] {
            let mut recovering = History { is_silent: true, ..History::default() };
            let mut other = History::default();
            for _ in 0..MISSES_MIN {
                recovering.record(Reply::Answered, false, true, Instant::now());
                other.record(reply, false, true, Instant::now());
            }
            restore_if_needed(vec![&mut recovering, &mut other]);
            assert_eq!((recovering.is_silent, other.is_silent), (stays_silent, reply == Reply::None));
        }
    }

    /// Probes are 20 s apart: `a`nswered, `r`efused, `n`o reply, none but `h`eard by the fleet, or none from any node (`o`).
    #[test]
    fn a_node_is_silent_after_two_misses_and_until_it_has_been_healthy_for_a_minute() {
        for (probes, expected) in [
            ("ananrrrr", "........"),
            ("nnaaaa", ".SSSS."),
            ("nnaaanaaaraaaa", ".SSSSSSSSSSSS."),
            ("hhhhnhhhh", "....SSSS."),
            ("ooona", "....."),
            ("nnoooooa", ".SSSSSSS"),
        ] {
            let mut history = History::default();
            let mut now = Instant::now();
            let mut states = String::new();
            for probe in probes.chars() {
                let reply = match probe {
                    'a' => Reply::Answered,
                    'r' => Reply::Refused,
                    _ => Reply::None,
                };
                now += Duration::from_secs(20);
                history.record(reply, probe == 'h', probe != 'o', now);
                states.push(if history.is_silent { 'S' } else { '.' });
            }
            assert_eq!(states, expected, "{probes}");
        }
    }
}
