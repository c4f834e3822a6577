//! Diagnoses why a client cannot connect, from its login state, its refusals and the fleet's health.

use std::collections::BTreeMap;

use causeway_proto::checks::Code;
use causeway_rpc::health::{FleetState, LinkState, Served, Server};
use causeway_rpc::wire::monitor::{Health, MapLink, Refusal};

use super::answer::{Answer, Cause};
use crate::base::output::timestamp;
use crate::client::machines::{LastSeen, Login, Unanswered};

const CHECK_MACHINE: &str = "Check that the machine is awake and online, with Tailscale switched on. If it is, `tailscale netcheck` there shows which relays it knows and reaches.";

pub(super) struct Evidence<'a> {
    /// Empty if unknown.
    pub(super) network: &'a str,
    pub(super) is_connected: bool,
    pub(super) login: &'a Login,
    pub(super) last_seen: Option<&'a LastSeen>,
    pub(super) refusals: &'a [Refusal],
    pub(super) unanswered: &'a [Unanswered],
    pub(super) health: &'a Health,
}

impl Evidence<'_> {
    /// The reasons why the client cannot connect. Empty only for a client that is connected.
    pub(super) fn obstacles(&self) -> Vec<Answer> {
        let mut answers = Vec::new();
        if let Login::ExpiredIn(server) = self.login {
            answers.push(Answer::new(
                Cause::Expired,
                &format!("Its login has expired in {server}, so it cannot reach other machines."),
                "Log in again on the machine: in the Tailscale app, or with `tailscale up --force-reauth` and its usual flags. \
                 That can take a minute to show here.",
            ));
        }
        let refusals = self.refused();
        // For a machine that used to connect, this explains the refusals too.
        if *self.login == Login::Unlisted && (refusals.is_empty() || self.last_seen.is_some()) {
            answers.push(Answer::new(
                Cause::Unlisted,
                "Headscale does not list this key: the machine was deleted there, or has logged in again with another key.",
                "Look it up with `headscale nodes list`. A new machine can take 30 s to show here.",
            ));
        }
        answers.extend(refusals);
        if !self.is_connected {
            if answers.is_empty() {
                answers.push(self.absent());
            }
            // No map lists a working relay while none works.
            let has_relay = self.health.findings.iter().any(|finding| finding.code() == Some(Code::MapWithoutRelay));
            let is_refused = !self.refusals.is_empty();
            answers.extend(self.links().filter(|link| has_relay || !is_refused || !link.no_working_entry).find_map(outdated_map));
        }
        answers
    }

    /// A caveat if the fleet cannot tell whether the machine's login has expired. An expired machine can then stay
    /// connected.
    pub(super) fn doubt_about_login(&self) -> Option<Answer> {
        // A machine that Headscale does not know has no login that could expire.
        let is_unregistered = !self.is_connected && self.refusals.iter().any(|refusal| refusal.reason == "url_denied");
        if is_unregistered || self.links().any(|link| link.server() == Server::Tailscale) {
            return None;
        }
        let is_followed = self.links().any(|link| link.state() == LinkState::Alive);
        let has_stopped = self.links().any(|link| matches!(link.state(), LinkState::Dead | LinkState::Finished));
        let message = if has_stopped && !is_followed {
            "No `causeway link` is reporting for its network, so an expiry or a new login may be missing here."
        } else if *self.login == Login::Unknown {
            "No `causeway link` has recently reported whether its login has expired."
        } else {
            return None;
        };
        Some(Answer::new(
            Cause::ExpiryUnknown,
            message,
            "If it cannot connect, look it up on the control server: `headscale nodes list`.",
        ))
    }

    fn links(&self) -> impl Iterator<Item = &MapLink> {
        self.health.map_links.iter().filter(|link| self.network.is_empty() || link.network == self.network)
    }

    /// One answer for each reason of refusal. A refusal is ignored if the client connected later, unless it is still being
    /// refused.
    fn refused(&self) -> Vec<Answer> {
        let mut nodes: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
        for refusal in self.refusals {
            let has_connected = self.is_connected || self.last_seen.is_some_and(|seen| seen.at_us > refusal.last_us);
            // An expiry is already reported. With Tailscale's API as the admission source, its refusal is `not_listed`.
            let is_for_expiry = match (self.login, &*refusal.reason) {
                (Login::ExpiredIn(_), "expired" | "not_listed") => true,
                // The machine has been renewed since.
                (Login::Valid, "expired") => self.is_connected,
                _ => false,
            };
            if (refusal.retrying || !has_connected) && !is_for_expiry {
                nodes.entry((&refusal.reason, &refusal.cause)).or_default().push(&refusal.node);
            }
        }
        let answer = |((reason, cause), nodes): ((&str, &str), Vec<&str>)| {
            let doubts = if matches!(reason, "not_listed" | "listed") { self.doubtful_lines(&nodes) } else { String::new() };
            let next_step = format!("{doubts}{}", after_refusal(reason));
            Answer::new(Cause::Refused, &format!("It was refused by {}: {cause}.", nodes.join(", ")), &next_step)
        };
        nodes.into_iter().map(answer).collect()
    }

    /// Describes the lines in these nodes' key lists that may be comments. Empty if there are none.
    fn doubtful_lines(&self, nodes: &[&str]) -> String {
        let findings = self.health.findings.iter().filter(|finding| finding.code() == Some(Code::KeyListDoubtful));
        let findings: Vec<_> = findings.filter(|finding| nodes.contains(&&*finding.node)).collect();
        // Show one node's findings only, because the nodes usually have the same lists.
        let of_one_node = findings.iter().filter(|finding| finding.node == findings[0].node);
        let messages: Vec<&str> = of_one_node.map(|finding| &*finding.message).collect();
        if messages.is_empty() {
            return String::new();
        }
        format!("Check whether its key is on a doubtful line ({}). If not: ", messages.join("; "))
    }

    fn absent(&self) -> Answer {
        if let Some(nodes) = Unanswered::list(self.unanswered) {
            let message = format!("It is not connected to any node that answered, but these did not: {nodes}.");
            return Answer::new(Cause::NodeUnanswered, &message, "Run `causeway status`.");
        }
        let next_step = if self.last_seen.is_some_and(|seen| seen.reason == "not_admitted") {
            "Check that it has not been deleted from its control server (`headscale nodes list`), or blocked by a key list."
                .to_owned()
        } else if self.health.state() == FleetState::Healthy {
            CHECK_MACHINE.to_owned()
        } else {
            format!("Run `causeway status` first: the fleet's state is `{}`. {CHECK_MACHINE}", self.health.state)
        };
        match self.last_seen {
            Some(seen) => Answer::new(
                Cause::Disconnected,
                &format!("It has not been connected since {} UTC: {}.", timestamp(seen.at_us), seen.why()),
                &next_step,
            ),
            None => Answer::new(
                Cause::NeverSeen,
                "It has never been seen here with this key: it is offline, uses other relays, or cannot reach these.",
                &next_step,
            ),
        }
    }
}

fn after_refusal(reason: &str) -> &'static str {
    match reason {
        "not_listed" => {
            "Add its key to `allow_file`, outside any comment (for a policy, then run `causeway policy apply`), or approve the machine in Tailscale."
        }
        "listed" | "denied_app_name" => {
            "To admit it, remove it from `deny_file` (for a policy, then run `causeway policy apply`)."
        }
        "url_denied" => {
            "If `headscale nodes list` lacks the machine, log in again on it. Otherwise check that `verify_url` names that Headscale."
        }
        "expired" => "Log in again on the machine, unless it has been renewed since. The client retries by itself.",
        "daemon_unknown" => "Log in again on the machine, or change the tailnet's ACLs.",
        "network_full" => "Raise `connections` of its network, in the policy or in the node's configuration.",
        _ => "Run `causeway status`. The client retries by itself.",
    }
}

fn outdated_map(link: &MapLink) -> Option<Answer> {
    let problem = if link.no_working_entry {
        "its control server's map has no working relay of this fleet"
    } else if link.served() == Served::Behind {
        "its control server serves an older map than the fleet's"
    } else if link.state() == LinkState::Dead {
        "it has stopped fetching the map"
    } else {
        return None;
    };
    let message =
        format!("The link of network `{}` is behind, so the machine may not know these relays: {problem}.", link.network);
    Some(Answer::new(Cause::MapOutdated, &message, "Take the step that `causeway status` names for this network."))
}

/// Why the fleet may not know a machine's name.
pub(super) fn unknown_name(links: &[MapLink]) -> &'static str {
    if links.iter().any(|link| link.state() == LinkState::Dead) {
        "A `causeway link` has stopped, so new machines are missing: run `causeway status`"
    } else if links.iter().any(|link| link.state() == LinkState::Alive) {
        "If the control server does not list the machine either (`headscale nodes list`), log in on the machine. \
         Otherwise wait 30 s, then check that `causeway link` logs \"pushed the names\""
    } else {
        "The fleet learns Headscale's names only while `causeway link` runs; `tailscale status --json` on the machine shows its key"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes(login: &Login, network: &str, state: &str, served: &str) -> Vec<Cause> {
        let link = MapLink { network: network.into(), state: state.into(), served: served.into(), ..MapLink::default() };
        let health = &Health { map_links: vec![link], ..Health::default() };
        let evidence =
            Evidence { network: "home", is_connected: false, login, last_seen: None, refusals: &[], unanswered: &[], health };
        evidence.obstacles().into_iter().chain(evidence.doubt_about_login()).map(|answer| answer.cause).collect()
    }

    #[test]
    fn only_the_link_of_its_own_network_explains_an_absence() {
        assert_eq!(causes(&Login::Valid, "home", "alive", "current"), [Cause::NeverSeen]);
        assert_eq!(causes(&Login::Valid, "home", "alive", "behind"), [Cause::NeverSeen, Cause::MapOutdated]);
        assert_eq!(causes(&Login::Valid, "acme", "dead", "behind"), [Cause::NeverSeen]);
    }

    #[test]
    fn an_expiry_from_a_link_that_has_stopped_is_doubted() {
        let expired = Login::ExpiredIn("Headscale".to_owned());
        assert_eq!(causes(&expired, "home", "alive", "current"), [Cause::Expired]);
        assert_eq!(causes(&expired, "home", "finished", "current"), [Cause::Expired, Cause::ExpiryUnknown]);
    }
}
