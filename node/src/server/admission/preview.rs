//! Predicts which connected clients a proposed admission configuration would refuse or move to another network, by querying its
//! sources.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::Severity;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::policy::{CountedKeys, Effect};
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::timeout;

use super::policy::{Policy, Rules};
use super::rules::{NetworkRules, Occasion};
use super::watch::{RECHECKS_MAX, applicant, name_of};
use super::{STRANGER, Verdict, config};
use crate::dataplane::clients::ClientConnection;

/// Time limit for querying the sources. Clients without an answer by then count as undecided.
const DEADLINE: Duration = Duration::from_secs(10);
const EXAMPLES_MAX: usize = 3;

enum Fate {
    Admitted(NetworkId),
    Refused,
    Undecided,
}

/// The clients by predicted outcome. Each client is identified by [`id_of`] and counts once, however many connections it has.
#[derive(Default)]
struct Tally {
    clients: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    moved: BTreeSet<u64>,
    /// Maps connection IDs to client IDs. Connections are tracked separately, because a source may decide by address.
    undecided: BTreeMap<u64, u64>,
    examples: Vec<String>,
}

impl Tally {
    fn into_effect(self) -> Effect {
        let sets = [self.clients, self.refused, self.moved, self.undecided.into_values().collect()];
        let [clients, refused, moved, undecided] = sets.map(Vec::from_iter);
        Effect {
            clients: clients.len() as u64,
            refused: refused.len() as u64,
            moved: moved.len() as u64,
            undecided: undecided.len() as u64,
            examples: self.examples,
            keys: Some(CountedKeys { clients, refused, moved, undecided }),
            ..Effect::default()
        }
    }
}

/// The first eight bytes of the client's key.
fn id_of(client: &ClientConnection) -> u64 {
    u64::from_be_bytes(client.facts().key.as_bytes().as_chunks().0[0])
}

impl Policy {
    pub(crate) async fn preview(&self, config: &config::Admission, clients: &[Arc<ClientConnection>]) -> Effect {
        let (old, new) = (self.rules(), self.build(config, &Arc::default()));
        let opens = new.admits_strangers() && !old.admits_strangers();
        let (mut tally, mut faults) =
            (Tally { clients: clients.iter().map(|client| id_of(client)).collect(), ..Tally::default() }, Vec::new());
        let changed: Vec<_> = new.networks.iter().filter(|network| !network.is_continued).collect();
        if changed.is_empty() && new.digests() == old.digests() {
            return Effect { opens, ..tally.into_effect() };
        }
        let fetches = join_all(changed.iter().map(|network| network.keep_fetching(&|| ()).boxed()).collect::<Vec<_>>());
        let probes = join_all(changed.iter().map(|network| network.faults(STRANGER.key).boxed()).collect::<Vec<_>>());
        let work = async {
            // The probes also wait for the first device list from Tailscale's API.
            faults = probes.await.concat();
            drop(timeout(DEADLINE, count(&old, &new, clients, &mut tally)).await);
        };
        futures::future::select(pin!(work), pin!(join(fetches, std::future::pending::<()>()))).await;
        Effect { opens, faults, ..tally.into_effect() }
    }
}

async fn count(old: &Rules, rules: &Rules, clients: &[Arc<ClientConnection>], tally: &mut Tally) {
    let failing = rules.networks.iter().filter(|network| network.findings().any(|finding| finding.severity == Severity::Failure));
    let failing: &Vec<NetworkId> = &failing.map(|network| network.id).collect();
    let (mut waiting, mut asked) = (clients.iter(), FuturesUnordered::new());
    tally.undecided = clients.iter().map(|client| (client.id(), id_of(client))).collect();
    loop {
        for client in waiting.by_ref().take(RECHECKS_MAX - asked.len()) {
            asked.push(async move { (client, fate(old, rules, failing, client).await) });
        }
        let Some((client, fate)) = asked.next().await else { return };
        match fate {
            Fate::Undecided => continue,
            Fate::Admitted(network) if network == client.network => {}
            Fate::Admitted(_) => {
                tally.moved.insert(id_of(client));
            }
            Fate::Refused => {
                if tally.refused.insert(id_of(client)) && tally.examples.len() < EXAMPLES_MAX {
                    tally.examples.push(name_of(client));
                }
            }
        }
        tally.undecided.remove(&client.id());
        tokio::task::coop::consume_budget().await;
    }
}

/// Predicts the outcome for one client. A network in `failing` is asked only about its own clients.
async fn fate(old: &Rules, rules: &Rules, failing: &[NetworkId], client: &ClientConnection) -> Fate {
    let (applicant, app_name, mut fate) = (applicant(client), &client.software.app_name, Fate::Refused);
    if rules.bans(&applicant.key) || rules.bans_app(app_name) {
        return fate;
    }
    let private = old.private().filter(|default| default.id == client.network);
    for network in &rules.networks {
        let is_own = network.id == client.network;
        if !is_own && failing.contains(&network.id) {
            continue;
        }
        // The proposal may never be applied, so it must not reveal the default network's clients.
        if !is_own && private.is_some_and(|default| has_other_url(network, default)) {
            if network.is_known_to_admit(&applicant.key) {
                return Fate::Admitted(network.id);
            }
            continue;
        }
        match network.judge(applicant, app_name, Occasion::Recheck).await {
            Verdict::Unchecked if !is_own => fate = Fate::Admitted(network.id),
            Verdict::Approved | Verdict::Unchecked => return Fate::Admitted(network.id),
            verdict if verdict.is_refusal() => {}
            Verdict::Denied(_) if is_own => return Fate::Undecided,
            Verdict::Denied(_) => fate = Fate::Undecided,
        }
    }
    fate
}

/// Whether `network` sends keys to a URL that `default` does not use.
fn has_other_url(network: &NetworkRules, default: &NetworkRules) -> bool {
    network.urls().any(|url| default.urls().all(|own| own.url() != url.url()))
}
