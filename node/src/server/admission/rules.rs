//! The sources of one network, asked in order: all must admit.

mod health;

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::cache::{Cached, Failure, Lifetimes};
use super::config::{AdmissionSection, AdmissionSource};
use super::devices::Devices;
use super::list::{KeyList, ListKind};
use super::metrics::AdmissionMetrics;
use super::tailscaled::Tailscaled;
use super::verify_url::VerifyUrl;
use super::{Applicant, Decision, Denial};
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::networks::SharedRoster;

/// The most keys in [`NetworkRules::undecided`]. The periodic recheck covers any others.
const UNDECIDED_MAX: usize = 131_072;

#[derive(Debug)]
enum Rule {
    /// The kind is the configured source's. It can differ from the list's, because [`KeyList::load`] parses any list as a deny list.
    List(ListKind, Arc<KeyList>),
    VerifyUrl(Cached<VerifyUrl>),
    Tailscaled(Cached<Tailscaled>),
    Devices(Cached<Devices>),
}

/// Why a network is asked about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The client may just have been added to the network, so a list of machines that lacks it is fetched again.
    Login,
    Recheck,
}

/// What sources are built from.
pub(super) struct RuleParts<'a> {
    pub(super) lifetimes: Lifetimes,
    /// Lists that stay configured are kept, because they know more than a file that is invalid just now.
    pub(super) lists_in_use: &'a [Arc<KeyList>],
    pub(super) metrics: &'a AdmissionMetrics,
    pub(super) runtime: &'a Handle,
    pub(super) tasks: &'a Tasks,
}

#[derive(Debug)]
pub(super) struct NetworkRules {
    pub(super) id: NetworkId,
    pub(super) name: String,
    pub(super) definition: Option<AdmissionSection>,
    /// Whether its approval shows that a client is one of its own. An open network approves of anybody.
    pub(super) identifies_clients: bool,
    sources: Vec<Rule>,
    /// Clients that were assigned to a later network before this one had decided.
    undecided: Mutex<HashSet<NodePublic>>,
}

impl NetworkRules {
    pub(super) fn new(
        name: &str,
        (sources, fail_open): (&[AdmissionSource], bool),
        definition: Option<&AdmissionSection>,
        parts: &RuleParts<'_>,
    ) -> Self {
        let identifies = |source: &AdmissionSource| match source {
            AdmissionSource::DenyFile(_) => false,
            AdmissionSource::VerifyUrl { .. } => !fail_open,
            _ => true,
        };
        Self {
            id: NetworkId::of(name),
            name: name.to_owned(),
            definition: definition.cloned(),
            identifies_clients: sources.iter().any(identifies),
            sources: sources.iter().map(|source| Rule::new(source, fail_open, parts)).collect(),
            undecided: Mutex::default(),
        }
    }

    pub(super) fn has_sources(&self) -> bool {
        !self.sources.is_empty()
    }

    pub(super) fn admits_strangers(&self) -> bool {
        self.deny_lists().count() == self.sources.len()
    }

    /// Asks every source in order until one denies. An outage is a denial too, but only if no other source denies.
    pub(super) async fn judge(&self, applicant: Applicant, app_name: &str, occasion: Occasion) -> Decision {
        if self.denies_app(app_name) {
            return Decision::Deny(Denial::Listed);
        }
        let mut decision = Decision::Allow;
        for rule in &self.sources {
            match rule.decide(applicant, occasion).await {
                Decision::Allow => {}
                outage @ Decision::Deny(denial) if denial.is_outage() => {
                    if decision == Decision::Allow {
                        decision = outage;
                    }
                }
                denied @ Decision::Deny(_) => return denied,
            }
        }
        decision
    }

    pub(super) fn lists(&self) -> impl Iterator<Item = &Arc<KeyList>> {
        self.sources.iter().filter_map(|rule| if let Rule::List(_, list) = rule { Some(list) } else { None })
    }

    fn deny_lists(&self) -> impl Iterator<Item = &Arc<KeyList>> {
        self.sources.iter().filter_map(|rule| if let Rule::List(ListKind::Deny, list) = rule { Some(list) } else { None })
    }

    pub(super) fn denies_key(&self, key: &NodePublic) -> bool {
        self.deny_lists().any(|list| list.contains(key))
    }

    pub(super) fn denies_app(&self, app_name: &str) -> bool {
        self.deny_lists().any(|list| list.has_app(app_name))
    }

    /// The names that its sources have. Those with machine IDs come first.
    pub(super) fn rosters(&self) -> Vec<SharedRoster> {
        let of_services = self.sources.iter().filter_map(|rule| match rule {
            Rule::Tailscaled(daemon) => Some(&daemon.source().roster),
            Rule::Devices(api) => Some(&api.source().roster),
            Rule::List(..) | Rule::VerifyUrl(_) => None,
        });
        of_services.chain(self.lists().map(|list| &list.names)).cloned().collect()
    }

    /// Polls the sources that keep a list of machines. Calls `changed` if a decision may differ.
    pub(super) async fn keep_fetching(&self, changed: &(impl Fn() + Sync)) {
        let fetches = self.sources.iter().map(|rule| async move {
            match rule {
                Rule::Tailscaled(daemon) => daemon.source().keep_fetching_names().await,
                Rule::Devices(api) => api.source().keep_fetching(changed).await,
                Rule::List(..) | Rule::VerifyUrl(_) => {}
            }
        });
        join_all(fetches).await;
    }

    /// Probes each source with `key`, and returns why some cannot decide.
    pub(super) async fn faults(&self, key: NodePublic) -> Vec<String> {
        let applicant = Applicant { key, source: IpAddr::V4(Ipv4Addr::LOCALHOST) };
        let faults = join_all(self.sources.iter().map(|rule| rule.fault(applicant))).await.into_iter().flatten();
        faults
            .map(|fault| if self.id == NetworkId::DEFAULT { fault } else { format!("network {}: {fault}", self.name) })
            .collect()
    }

    pub(super) fn note_undecided(&self, key: NodePublic) {
        let mut undecided = self.undecided.lock();
        if undecided.len() < UNDECIDED_MAX {
            undecided.insert(key);
        }
    }

    pub(super) fn note_decided(&self, key: &NodePublic) {
        self.undecided.lock().remove(key);
    }

    /// What `find` returns for the undecided keys. Those for which it returns `None` are forgotten.
    pub(super) fn undecided<T>(&self, find: impl Fn(&NodePublic) -> Option<T>) -> Vec<T> {
        let mut found = Vec::new();
        self.undecided.lock().retain(|key| find(key).map(|item| found.push(item)).is_some());
        found
    }
}

impl Rule {
    fn new(source: &AdmissionSource, fail_open: bool, parts: &RuleParts<'_>) -> Self {
        let (lifetimes, metrics, runtime, tasks) =
            (parts.lifetimes, parts.metrics.clone(), parts.runtime.clone(), parts.tasks.clone());
        let list = |kind, list: &Arc<KeyList>| {
            let same = parts.lists_in_use.iter().find(|used| (used.kind(), used.path()) == (list.kind(), list.path()));
            Self::List(kind, Arc::clone(same.unwrap_or(list)))
        };
        match source {
            AdmissionSource::AllowFile(file) => list(ListKind::Allow, file),
            AdmissionSource::DenyFile(file) => list(ListKind::Deny, file),
            AdmissionSource::VerifyUrl { url, tls } => Self::VerifyUrl(Cached::new(
                VerifyUrl::new(url.clone(), fail_open, Arc::clone(tls), runtime, tasks),
                lifetimes,
                metrics,
            )),
            AdmissionSource::Tailscaled(socket) => {
                Self::Tailscaled(Cached::new(Tailscaled::new(socket.clone(), runtime, tasks), lifetimes, metrics))
            }
            AdmissionSource::TailscaleApi(api) => {
                // The device list is the cache of approvals.
                let denials_only = Lifetimes { allow: Duration::ZERO, stale: Duration::ZERO, ..lifetimes };
                Self::Devices(Cached::new(Devices::new(api.clone(), lifetimes, runtime, tasks), denials_only, metrics))
            }
        }
    }

    async fn decide(&self, applicant: Applicant, occasion: Occasion) -> Decision {
        match self {
            Self::List(kind, list) => match (kind, list.contains(&applicant.key)) {
                (ListKind::Allow, true) | (ListKind::Deny, false) => Decision::Allow,
                (ListKind::Allow, false) => Decision::Deny(Denial::NotListed),
                (ListKind::Deny, true) => Decision::Deny(Denial::Listed),
            },
            Self::VerifyUrl(source) => source.decide(applicant).await,
            Self::Tailscaled(source) => source.decide(applicant.anywhere()).await,
            Self::Devices(api) => match (api.source().decide_by_list(&applicant.key), occasion) {
                (Decision::Deny(_), Occasion::Login) => api.decide(applicant.anywhere()).await,
                (decision, _) => decision,
            },
        }
    }

    /// Why it cannot decide at the moment.
    async fn fault(&self, applicant: Applicant) -> Option<String> {
        let (label, answer) = match self {
            Self::List(_, list) => {
                let list = Arc::clone(list);
                // It may be long. A task that is cut short at the end of the process has found nothing.
                return tokio::task::spawn_blocking(move || list.fault()).await.ok()?.map(|fault| fault.to_string());
            }
            Self::VerifyUrl(source) => (source.label(), source.ask(applicant).await),
            Self::Tailscaled(source) => (source.label(), source.ask(applicant.anywhere()).await),
            Self::Devices(source) => (source.label(), source.ask(applicant.anywhere()).await),
        };
        let Err(Failure { why, .. }) = answer else { return None };
        Some(format!("admission by {label}: {why}"))
    }
}
