//! The rule that only a change that names a removal undoes it (`policy.md`). No I/O.
//!
//! A deny list shows its removals itself. Those that leave no trace in the policy, such as a key that was deleted from an allow
//! list, are kept in a [`Ledger`]. Each revision is stored with its ledger, so that the two are committed, sealed and backed up
//! together.

mod access;
mod deny_lists;
mod ledger;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::invitations::name_some;
use causeway_rpc::wire::policy::{Content, Draft};
use sha2::{Digest, Sha256};

use super::error::AdminError;
use access::{Access, Client, Service};
pub(super) use ledger::Ledger;

/// Access that has been withdrawn.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Removal {
    /// The ID of the network that it applies to. Empty for all networks.
    network: Arc<str>,
    subject: Subject,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Subject {
    Client(Client),
    /// The whole network was removed or closed.
    Network,
    /// The same, for a network that asked this service. It identifies the network under any ID.
    Service(Service),
    /// A source of this kind was added to the network, and so keeps out clients that it used to admit.
    Source(String),
}

impl Removal {
    /// The name by which an operator undoes it.
    fn name(&self) -> String {
        match &self.subject {
            Subject::Client(client) => client.name(),
            Subject::Network | Subject::Service(_) => format!("network:{}", self.network),
            Subject::Source(kind) => format!("source:{}/{kind}", self.network),
        }
    }

    /// The IDs of the networks in which replacing `old` with `new` undoes this removal. `default` also stands for all networks,
    /// since its deny list applies to all.
    fn undone_in<'a>(&'a self, old: &Access, new: &'a Access) -> Vec<&'a str> {
        // Without `[admission]` each node follows its own file, which may admit anybody.
        if !new.is_known() {
            return vec![DEFAULT_NETWORK];
        }
        let (network, mut ids) = (new.network(&self.network), Vec::new());
        let is_undone_here = match &self.subject {
            Subject::Network => network.is_some(),
            Subject::Service(service) => new.asking(service).is_some(),
            Subject::Source(kind) => network.is_some_and(|network| !network.has_source(kind)),
            Subject::Client(client) if self.network.is_empty() => {
                return Vec::from_iter(new.may_admit_anywhere(client).then_some(DEFAULT_NETWORK));
            }
            Subject::Client(client) => {
                // Another network's service may know the key too, but only a list or an open network shows that it returns.
                if old.listing(client).is_empty() {
                    ids.extend(new.listing(client).iter().map(|id| &**id));
                    ids.extend((new.is_open_to(client) && !old.is_open_to(client)).then_some(DEFAULT_NETWORK));
                }
                network.is_some_and(|network| new.may_admit(network, client))
            }
        };
        ids.extend(is_undone_here.then_some(&*self.network));
        ids
    }
}

/// The removals that replacing `old` with `new` makes, other than those that the deny lists of `new` show.
fn made_by(old: &Access, new: &Access) -> Vec<Removal> {
    let mut made = Vec::new();
    if !new.is_known() {
        return made;
    }
    let mut moved = HashSet::new();
    for (id, after) in new.networks() {
        let before = old.network(id);
        let is_added = |client: &&Client| new.may_admit(after, client) && !before.is_some_and(|before| before.lists(client));
        moved.extend(after.allowed().filter(is_added));
    }
    for (id, before) in old.networks() {
        let after = new.network(id);
        let has_lost_access = |client: &&Client| {
            old.may_admit(before, client) && !after.is_some_and(|after| new.may_admit(after, client)) && !moved.contains(*client)
        };
        let mut subjects: Vec<_> = before.allowed().filter(has_lost_access).cloned().map(Subject::Client).collect();
        match after {
            None => {
                let dropped = before.services.iter().filter(|service| new.asking(service).is_none());
                subjects.extend(dropped.copied().map(Subject::Service).chain([Subject::Network]));
            }
            Some(after) => subjects
                .extend(after.sources().filter(|kind| !before.has_source(kind)).map(|kind| Subject::Source(kind.to_owned()))),
        }
        made.extend(subjects.into_iter().map(|subject| Removal { network: Arc::clone(id), subject }));
    }
    made
}

/// Moves the removals of keys, apps and sources from each network that `new` lacks to the one that takes over its service.
fn follow_services(removals: &mut [Removal], old: &Access, new: &Access) {
    let removed = removals.iter().filter_map(|removal| match &removal.subject {
        Subject::Service(service) => Some((&removal.network, service)),
        _ => None,
    });
    let current = old.networks().flat_map(|(id, network)| network.services.iter().map(move |service| (id, service)));
    let mut successors = HashMap::new();
    for (id, service) in removed.chain(current).filter(|(id, _)| new.network(id).is_none()) {
        let takes_over = |next: &&Arc<str>| old.network(next).is_none_or(|before| !before.services.contains(service));
        successors.extend(new.asking(service).filter(takes_over).map(|next| (Arc::clone(id), next)));
    }
    for removal in removals.iter_mut().filter(|removal| matches!(removal.subject, Subject::Client(_) | Subject::Source(_))) {
        if let Some(&next) = successors.get(&removal.network) {
            removal.network = Arc::clone(next);
        }
    }
}

/// A draft's full content, and its effect on the fleet's removals.
#[derive(Debug)]
#[non_exhaustive]
pub struct Resolution {
    /// The policy that the draft would commit.
    pub content: Content,
    /// The names of the removals that `content` undoes, sorted.
    pub readmitted: Vec<String>,
    /// The keys and apps that were added to the deny lists of `content` to keep them out, sorted.
    pub kept_out: Vec<String>,
    /// The ledger to store with `content`.
    pub(super) ledger: Ledger,
}

impl Resolution {
    /// Compares `content` with the `current` policy and its `ledger`. With `keep_removals`, the keys and apps that `content`
    /// would readmit are added to its deny lists. Takes time linear in the size of the lists.
    pub(super) fn new((current, ledger): (&Content, Ledger), mut content: Content, keep_removals: bool) -> Self {
        let (old, mut new) = (Access::of(current), Access::of(&content));
        let mut removals = ledger.0;
        removals.extend(old.denials());
        follow_services(&mut removals, &old, &new);

        let mut kept_out = BTreeSet::new();
        if keep_removals {
            let mut additions = BTreeMap::<&str, BTreeSet<String>>::new();
            for removal in removals.iter().filter(|removal| matches!(removal.subject, Subject::Client(_))) {
                for network in removal.undone_in(&old, &new) {
                    additions.entry(network).or_default().insert(removal.name());
                }
            }
            if !additions.is_empty()
                && let Some(amended) = deny_lists::extend(&content, &additions)
            {
                kept_out.extend(additions.into_values().flatten());
                (new, content) = (Access::of(&amended), amended);
            }
        }

        let mut readmitted = BTreeSet::new();
        removals.retain(|removal| {
            let is_undone = !removal.undone_in(&old, &new).is_empty();
            readmitted.extend(is_undone.then(|| removal.name()));
            !is_undone
        });
        removals.extend(made_by(&old, &new));
        removals.retain(|removal| !new.shows(removal));
        Self { content, readmitted: Vec::from_iter(readmitted), kept_out: Vec::from_iter(kept_out), ledger: Ledger(removals) }
    }

    /// The value of `Draft.readmission` that names exactly the removals in `readmitted`. Empty if there are none.
    #[must_use]
    pub fn readmission(&self) -> Bytes {
        if self.readmitted.is_empty() {
            return Bytes::new();
        }
        let hash = self.readmitted.iter().fold(Sha256::new(), |hash, name| hash.chain_update(name).chain_update("\n"));
        Bytes::copy_from_slice(&hash.finalize())
    }

    /// Checks that `draft` names the removals that it undoes.
    ///
    /// # Errors
    /// [`AdminError::Refused`], with some of their names.
    pub fn check(&self, draft: &Draft) -> Result<(), AdminError> {
        if self.readmitted.is_empty() || draft.readmission == self.readmission() {
            return Ok(());
        }
        Err(AdminError::Refused(format!(
            "the change would undo removals that it does not name: {}. Only `causeway policy apply --readmit`, or a draft with \
             its plan's `readmission`, undoes them",
            name_some(&self.readmitted)
        )))
    }
}

#[cfg(test)]
mod tests;
