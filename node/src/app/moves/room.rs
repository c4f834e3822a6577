//! Checks whether the nearest other nodes have room for this node's clients, and admit them. No I/O.

use super::facts::{Facts, Offer, nearest};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Shortage {
    #[error("clients cannot use any of the nodes that would take over ({failing})")]
    AllFailing { failing: String },
    #[error("this node cannot tell whether the nodes that would take over work ({unknown})")]
    Unknown { unknown: String },
    /// `failing` names the nodes whose room does not count, if there are any.
    #[error("the node has {clients} clients, but the nodes that they would move to have capacity for {room}")]
    Capacity { clients: u64, room: u64, failing: Option<String> },
    #[error("the node has {clients} clients of network {network}, whose admission fails at {refusing}")]
    Admission { network: String, clients: u64, refusing: String },
    /// Only this node admits new clients of the network. This applies even if none is connected now.
    #[error(
        "while this node is out of service, new clients of network {network} are refused, because its admission fails at \
         {refusing} (see `causeway status`)"
    )]
    Stranded { network: String, refusing: String },
}

impl Shortage {
    /// The refusal of a drain, with the remedy. `maintenance` describes the other nodes that are out of service.
    pub(super) fn refusal(&self, maintenance: &[String]) -> String {
        match self {
            Self::AllFailing { .. } => format!(
                "{self}: repair one (`causeway status` shows the cause within a minute, unless their admission rules differ from \
                 this node's), or accept the outage (--even-if-crowded)"
            ),
            Self::Unknown { .. } => {
                format!("{self}: repair the mesh (see `causeway status`), or accept a possible outage (--even-if-crowded)")
            }
            Self::Capacity { failing, .. } => {
                let remedy = match (maintenance, failing) {
                    ([], None) => "add a node, raise `limits.connections` on the others".to_owned(),
                    ([], Some(failing)) => format!("repair those that clients cannot use ({failing}; see `causeway status`)"),
                    (others, _) => format!("{}; wait until that has ended", others.join(", and ")),
                };
                format!("{self}: {remedy}, or accept that some are refused (--even-if-crowded)")
            }
            Self::Admission { .. } => {
                format!(
                    "{self}: repair that (see `causeway status`), or accept that its clients may be cut off (--even-if-crowded)"
                )
            }
            Self::Stranded { .. } => self.to_string(),
        }
    }
}

/// Why the clients that are connected now could not all move.
pub(super) fn shortage(facts: &Facts) -> Option<Shortage> {
    let (failing, working) = failing_and_working(facts);
    let cause = if failing.iter().any(|offer| offer.is_admission_failing) { ": admission fails for new clients" } else { "" };
    let failing = (!failing.is_empty()).then(|| names(&failing) + cause);
    if let Some(failing) = failing.clone().filter(|_| working.is_empty() && !facts.is_failing) {
        return Some(Shortage::AllFailing { failing });
    }
    if working.is_empty() && !facts.unknown.is_empty() {
        return Some(Shortage::Unknown { unknown: facts.unknown.join(", ") });
    }
    let (clients, room) = (facts.networks.iter().map(|network| network.clients).sum(), total_room(&working));
    if room < clients {
        return Some(Shortage::Capacity { clients, room, failing });
    }
    facts.networks.iter().find_map(|network| {
        let (refusing, admitting): (Vec<&Offer>, Vec<&Offer>) =
            working.iter().partition(|offer| offer.refused.contains(&network.id));
        (total_room(&admitting) < network.clients).then(|| Shortage::Admission {
            network: network.name.clone(),
            clients: network.clients,
            refusing: names(&refusing),
        })
    })
}

/// The networks whose new clients only this node admits.
pub(super) fn stranded(facts: &Facts) -> Vec<Shortage> {
    let (_, mut serving) = failing_and_working(facts);
    serving.retain(|offer| offer.room > 0);
    let mut stranded = Vec::new();
    for network in facts.networks.iter().filter(|network| !network.is_closed) {
        if !serving.is_empty() && serving.iter().all(|offer| offer.refused.contains(&network.id)) {
            stranded.push(Shortage::Stranded { network: network.name.clone(), refusing: names(&serving) });
        }
    }
    stranded
}

fn failing_and_working(facts: &Facts) -> (Vec<&Offer>, Vec<&Offer>) {
    // If admission is failing on this node too, the peer's failure leaves new clients no worse off.
    let is_failing = |offer: &&Offer| offer.is_listener_failing || (offer.is_admission_failing && facts.admits_new);
    nearest(&facts.offers, |offer| &offer.peer).into_iter().partition(is_failing)
}

fn total_room(offers: &[&Offer]) -> u64 {
    offers.iter().map(|offer| offer.room).fold(0, u64::saturating_add)
}

fn names(offers: &[&Offer]) -> String {
    offers.iter().map(|offer| offer.peer.name.as_str()).collect::<Vec<_>>().join(", ")
}
