//! Assigns a client to the first network that admits it, without letting one network's outage lock out the clients of the others.
//!
//! Networks are asked in order, so a source normally learns only the keys that no earlier network admits. If a named network is
//! slow, the next one is asked without waiting. If the slow one admits the client later, `watch` disconnects the client, which
//! then logs in to the right network. A restricted default network is waited for, so that its clients stay private.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::network::NetworkId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::rules::{NetworkRules, Occasion};
use super::{Applicant, Denial, Denied, Verdict};

/// How long to wait for a named network before the next one is asked as well.
const HEAD_START: Duration = Duration::from_millis(100);

/// How long to wait for a restricted default network, for a client that no network knows. It is the longest time limit of a
/// source, and leaves the other networks 2 s of the login deadline.
const PRIVATE_WAIT: Duration = Duration::from_secs(8);

/// Replaces [`PRIVATE_WAIT`] for a client of another network, whose source knows the key already.
const PRIVATE_WAIT_FOR_OTHERS: Duration = Duration::from_secs(2);

/// What the networks have answered so far.
struct Answers<'a> {
    networks: &'a [Arc<NetworkRules>],
    /// The position of the network that the client is known to belong to.
    previous: Option<usize>,
    /// The verdict of each network. `None`: not asked, or no answer yet.
    verdicts: Vec<Option<Verdict>>,
}

impl Answers<'_> {
    fn position_of(&self, verdict: Verdict) -> Option<usize> {
        self.verdicts.iter().position(|other| *other == Some(verdict))
    }

    /// Whether the client's previous network has answered, and has not refused it. An outage of that network must not move the
    /// client to another one.
    fn stays(&self) -> bool {
        self.previous.and_then(|previous| self.verdicts[previous]).is_some_and(|verdict| !verdict.is_refusal())
    }

    /// The network to assign the client to, once there is no reason to wait for another one. A network that would admit any
    /// stranger gets only its previous clients, and those that no other network approves.
    fn winner(&self) -> Option<usize> {
        let is_unclaimed = || !self.stays() && self.verdicts.iter().all(Option::is_some);
        let unchecked = || self.position_of(Verdict::Unchecked).filter(|index| self.previous == Some(*index) || is_unclaimed());
        self.position_of(Verdict::Approved).or_else(unchecked)
    }

    /// How long to wait for a network before the next one is asked. `None`: until it answers.
    fn patience(&self, index: usize) -> Option<Duration> {
        let network = &self.networks[index];
        match self.previous {
            // The client's previous network can use its stale approval during an outage.
            Some(previous) if previous == index => None,
            None if network.is_private() => Some(PRIVATE_WAIT),
            Some(_) if network.is_private() && !network.has_outage() => Some(PRIVATE_WAIT_FOR_OTHERS),
            // A network that precedes the client's previous one counts only if its answer is available at once.
            Some(previous) if previous > index => Some(Duration::ZERO),
            _ => Some(HEAD_START),
        }
    }

    /// The denial to report. An expiry or an outage of the client's own network comes first. Then comes any other outage, because
    /// that network might have admitted the client.
    fn denial(&self) -> Denied {
        let denials = self.networks.iter().zip(&self.verdicts).enumerate().filter_map(|(index, (network, verdict))| {
            let Some(Verdict::Denied(denial)) = *verdict else { return None };
            let (is_previous, is_outage, is_expiry) =
                (self.previous == Some(index), denial.is_outage(), denial == Denial::Expired);
            let is_particular = is_outage || is_expiry || denial == Denial::Listed || self.networks.len() == 1;
            let rank = [is_previous && is_outage, is_expiry, is_outage, is_particular, is_previous, network.is_private()];
            Some((rank, Denied { denial, network: is_particular.then_some(network.id) }))
        });
        denials.max_by_key(|(rank, _)| *rank).map_or_else(|| Denial::NotListed.into(), |(_, denied)| denied)
    }
}

/// Asks the networks about a client, and returns the one that it is assigned to. `previous` is the network that the client is
/// known to belong to.
pub(super) async fn place(
    networks: &[Arc<NetworkRules>],
    applicant: Applicant,
    app_name: &str,
    previous: Option<NetworkId>,
) -> Result<NetworkId, Denied> {
    let previous = networks.iter().position(|network| Some(network.id) == previous);
    let (mut answers, mut pending) =
        (Answers { networks, previous, verdicts: vec![None; networks.len()] }, FuturesUnordered::new());
    for (index, network) in networks.iter().enumerate() {
        let occasion = if previous > Some(index) { Occasion::Recheck } else { Occasion::Login };
        pending.push(async move { (index, network.judge(applicant, app_name, occasion).await) });
        let patience = answers.patience(index);
        let answered = async {
            while answers.verdicts[index].is_none()
                && answers.winner().is_none()
                && let Some((index, verdict)) = pending.next().await
            {
                answers.verdicts[index] = Some(verdict);
            }
        };
        match patience {
            Some(patience) => drop(timeout(patience, answered).await),
            None => answered.await,
        }
        if answers.stays() || answers.winner().is_some() {
            break;
        }
    }
    while answers.winner().is_none()
        && let Some((index, verdict)) = pending.next().await
    {
        answers.verdicts[index] = Some(verdict);
    }
    let winner = answers.winner().ok_or_else(|| answers.denial())?;
    for (network, verdict) in networks.iter().zip(&answers.verdicts[..winner]) {
        if !verdict.is_some_and(Verdict::is_refusal) {
            network.note_undecided(applicant.key);
        }
    }
    Ok(networks[winner].id)
}
