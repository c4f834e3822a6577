//! Assigns a client to the first network that admits it, without letting one network's outage hold up the clients of the others.
//!
//! Networks are asked in order, so a source normally learns only the keys that no earlier network admits. If a network is slow,
//! the next one is asked without waiting. If the slow one admits the client later, `watch` disconnects the client, which then
//! logs in to the right network.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::network::NetworkId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::rules::{NetworkRules, Occasion};
use super::{Applicant, Decision, Denial, Denied};

/// How long to wait for a network before the next one is asked as well.
const HEAD_START: Duration = Duration::from_millis(100);

/// What the networks have answered so far.
struct Answers<'a> {
    networks: &'a [Arc<NetworkRules>],
    /// The position of the network that the client was last assigned to.
    previous: Option<usize>,
    /// The decision of each network that has been asked. `None`: no answer yet.
    decisions: Vec<Option<Decision>>,
}

impl Answers<'_> {
    fn first_approval(&self) -> Option<usize> {
        self.decisions.iter().position(|decision| *decision == Some(Decision::Allow))
    }

    /// The network to assign the client to, once there is no reason to wait for an earlier one.
    fn winner(&self) -> Option<usize> {
        let winner = self.first_approval()?;
        let is_known_there = self.networks[winner].identifies_clients || self.previous == Some(winner);
        (is_known_there || self.decisions[..winner].iter().all(Option::is_some)).then_some(winner)
    }

    /// The denial to report. An outage takes precedence, because that network might have admitted the client.
    fn denial(&self) -> Denied {
        let denials = self.networks.iter().zip(&self.decisions).filter_map(|(network, decision)| {
            let Some(Decision::Deny(denial)) = *decision else { return None };
            let is_particular = denial.is_outage() || denial == Denial::Listed || self.networks.len() == 1;
            Some(Denied { denial, network: is_particular.then_some(network.id) })
        });
        let most_specific = denials.max_by_key(|denied| (denied.denial.is_outage(), denied.network.is_some()));
        most_specific.unwrap_or_else(|| Denial::NotListed.into())
    }
}

/// Asks the networks about a client, and returns the one that it is assigned to. `previous` is the network that the client was
/// last assigned to.
pub(super) async fn place(
    networks: &[Arc<NetworkRules>],
    applicant: Applicant,
    app_name: &str,
    previous: Option<NetworkId>,
) -> Result<NetworkId, Denied> {
    let previous = networks.iter().position(|network| Some(network.id) == previous);
    let (mut answers, mut pending) = (Answers { networks, previous, decisions: Vec::new() }, FuturesUnordered::new());
    for (index, network) in networks.iter().enumerate() {
        answers.decisions.push(None);
        let occasion = if previous > Some(index) { Occasion::Recheck } else { Occasion::Login };
        pending.push(async move { (index, network.judge(applicant, app_name, occasion).await) });
        let answered = async {
            while answers.decisions[index].is_none()
                && answers.winner().is_none()
                && let Some((index, decision)) = pending.next().await
            {
                answers.decisions[index] = Some(decision);
            }
        };
        match previous {
            // Always wait for the client's previous network, which can use its stale approval during an outage.
            Some(previous) if previous == index => answered.await,
            // Do not wait for a network that precedes the client's previous one: use its answer only if it is available at once.
            Some(previous) if previous > index => drop(timeout(Duration::ZERO, answered).await),
            _ => drop(timeout(HEAD_START, answered).await),
        }
        // An outage of the client's previous network must not move the client to a later one.
        let is_stranded = previous == Some(index) && !answers.decisions[index].is_some_and(Decision::is_refusal);
        if is_stranded || answers.first_approval().is_some() {
            break;
        }
    }
    while answers.winner().is_none()
        && let Some((index, decision)) = pending.next().await
    {
        answers.decisions[index] = Some(decision);
    }
    let winner = answers.winner().ok_or_else(|| answers.denial())?;
    for (network, decision) in networks.iter().zip(&answers.decisions[..winner]) {
        if !decision.is_some_and(Decision::is_refusal) {
            network.note_undecided(applicant.key);
        }
    }
    Ok(networks[winner].id)
}
