//! Predicts what other rules would do to the connected clients, by asking their sources.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::Severity;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::policy::Effect;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::timeout;

use super::policy::{Policy, Rules};
use super::rules::Occasion;
use super::watch::{RECHECKS_MAX, applicant, name_of};
use super::{Decision, STRANGER, config};
use crate::dataplane::clients::ClientConnection;

/// Clients for which the sources have not answered by then count as undecided.
const DEADLINE: Duration = Duration::from_secs(10);
const EXAMPLES_MAX: usize = 3;

enum Fate {
    Admitted(NetworkId),
    Refused,
    Undecided,
}

impl Policy {
    pub(crate) async fn preview(&self, config: &config::Admission, clients: &[Arc<ClientConnection>]) -> Effect {
        let (old, new) = (self.rules(), self.build(config, &Arc::default()));
        let opens = new.admits_strangers() && !old.admits_strangers();
        let mut effect = Effect { clients: clients.len() as u64, opens, ..Effect::default() };
        let changed: Vec<_> = new.networks.iter().filter(|network| !network.is_continued).collect();
        if changed.is_empty() && new.digests() == old.digests() {
            return effect;
        }
        let fetches = join_all(changed.iter().map(|network| network.keep_fetching(&|| ()).boxed()).collect::<Vec<_>>());
        let probes = join_all(changed.iter().map(|network| network.faults(STRANGER.key).boxed()).collect::<Vec<_>>());
        let work = async {
            // This also waits for the first list of devices.
            effect.faults = probes.await.concat();
            drop(timeout(DEADLINE, count(&new, clients, &mut effect)).await);
        };
        futures::future::select(pin!(work), pin!(join(fetches, std::future::pending::<()>()))).await;
        effect
    }
}

async fn count(rules: &Rules, clients: &[Arc<ClientConnection>], effect: &mut Effect) {
    let failing = rules.networks.iter().filter(|network| network.findings().any(|finding| finding.severity == Severity::Failure));
    let failing: &Vec<NetworkId> = &failing.map(|network| network.id).collect();
    let (mut waiting, mut asked) = (clients.iter(), FuturesUnordered::new());
    effect.undecided = effect.clients;
    loop {
        for client in waiting.by_ref().take(RECHECKS_MAX - asked.len()) {
            asked.push(async move { (client, fate(rules, failing, client).await) });
        }
        match asked.next().await {
            None => return,
            Some((_, Fate::Undecided)) => continue,
            Some((client, Fate::Admitted(network))) => effect.moved += u64::from(network != client.network),
            Some((client, Fate::Refused)) => {
                effect.refused += 1;
                effect.examples.extend((effect.examples.len() < EXAMPLES_MAX).then(|| name_of(client)));
            }
        }
        effect.undecided -= 1;
        tokio::task::coop::consume_budget().await;
    }
}

/// A network that is `failing` already is asked only about its own clients.
async fn fate(rules: &Rules, failing: &[NetworkId], client: &ClientConnection) -> Fate {
    let (applicant, app_name, mut fate) = (applicant(client), &client.software.app_name, Fate::Refused);
    if rules.bans(&applicant.key) || rules.bans_app(app_name) {
        return fate;
    }
    for network in &rules.networks {
        let is_own = network.id == client.network;
        if !is_own && failing.contains(&network.id) {
            continue;
        }
        match network.judge(applicant, app_name, Occasion::Recheck).await {
            Decision::Allow => return Fate::Admitted(network.id),
            decision if decision.is_refusal() => {}
            Decision::Deny(_) if is_own => return Fate::Undecided,
            Decision::Deny(_) => fate = Fate::Undecided,
        }
    }
    fate
}
