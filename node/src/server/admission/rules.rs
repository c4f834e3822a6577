//! The admission sources of one network. They are asked in order, and all of them must admit a client.

mod health;

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::approvals::{Approvals, SourceAnswers};
use super::cache::{Cached, Lifetimes};
use super::config::{AdmissionSource, Definition};
use super::devices::Devices;
use super::list::{KeyList, ListKind};
use super::metrics::AdmissionMetrics;
use super::source::Failure;
use super::tailscaled::Tailscaled;
use super::verify_url::VerifyUrl;
use super::{Applicant, Decision, Denial, Verdict, digest};
use crate::base::config::Problem;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::tasks::{Tasks, spawn_blocking};
use crate::dataplane::networks::{LinkReport, NetworkSettings, Networks, SharedRoster};

/// The most keys in [`NetworkRules::undecided`]. The periodic recheck covers any others.
const UNDECIDED_MAX: usize = 131_072;

/// How long a client counts as a member of the network that last admitted it, and how often that is recorded.
const MEMBERSHIP_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
const MEMBERSHIP_RENEWAL: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug)]
enum Rule {
    /// A key list, and whether it is configured to allow or to deny. The list's own kind can differ, because [`KeyList::load`]
    /// parses any file as a deny list.
    List(ListKind, Arc<KeyList>),
    VerifyUrl(Cached<VerifyUrl>),
    Tailscaled(Cached<Tailscaled>),
    Devices(Cached<Devices>),
}

/// Why a network is asked about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The client is logging in. It may just have been added to the network, so a device list that lacks it is fetched again.
    Login,
    Recheck,
}

/// The settings and shared state from which a network's sources are built.
pub(super) struct RuleParts<'a> {
    pub(super) lifetimes: Lifetimes,
    /// Lists that stay configured are reused, because they hold the last valid contents of a file that may be invalid now.
    pub(super) lists_in_use: &'a [Arc<KeyList>],
    /// The current networks. One whose settings are unchanged keeps its admission services and their caches.
    pub(super) networks_in_use: &'a [Arc<NetworkRules>],
    pub(super) approvals: &'a Arc<Approvals>,
    pub(super) networks: &'a Arc<Networks>,
    pub(super) has_named_networks: bool,
    pub(super) metrics: &'a AdmissionMetrics,
    pub(super) runtime: &'a Handle,
    pub(super) tasks: &'a Tasks,
}

#[derive(Debug)]
pub(super) struct NetworkRules {
    pub(super) id: NetworkId,
    pub(super) name: String,
    pub(super) peers: Vec<String>,
    definition: Option<Definition>,
    /// Whether this network reuses the services of the previous rules.
    pub(super) is_continued: bool,
    /// Whether some source refuses strangers even during an outage.
    fails_closed: bool,
    sources: Vec<Rule>,
    /// Holds the reports of the links.
    networks: Arc<Networks>,
    /// Clients that were assigned to a later network before this one had decided.
    undecided: Mutex<HashSet<NodePublic>>,
    /// The keys that this network has admitted and not refused since. These records outlast approvals, but do not admit a client.
    /// They keep a client from moving to another network during an outage, so a lone network has none.
    members: Option<SourceAnswers>,
    /// For each later network that admits clients of this one, the name of one such client.
    pub(super) overlaps: Mutex<BTreeMap<String, String>>,
}

impl NetworkRules {
    pub(super) fn new(
        settings: &NetworkSettings,
        (sources, fail_open): (&[AdmissionSource], bool),
        definition: Option<&Definition>,
        parts: &RuleParts<'_>,
    ) -> Self {
        let id = NetworkId::of(&settings.key);
        let serves = |old: &Self| old.definition.as_ref().zip(definition).is_some_and(|(old, new)| old.serves(new));
        let old = parts.networks_in_use.iter().find(|old| old.id == id && serves(old));
        let rule = |source| {
            let kept = old.and_then(|old| old.sources.iter().find(|rule| rule.is_service_of(source)));
            kept.cloned().unwrap_or_else(|| Rule::new(source, fail_open, &settings.key, parts))
        };
        let (sources, definition) = match old.filter(|_| definition.is_some_and(|new| !new.unusable.is_empty())) {
            // Keep the working sources rather than replace them with ones whose file is unusable.
            Some(old) => (old.sources.clone(), old.definition.clone()),
            None => (sources.iter().map(rule).collect(), definition.cloned()),
        };
        let fails_closed = |rule: &Rule| match rule {
            Rule::List(kind, _) => *kind == ListKind::Allow,
            Rule::VerifyUrl(_) => !fail_open,
            Rule::Tailscaled(_) | Rule::Devices(_) => true,
        };
        Self {
            id,
            name: settings.name.clone(),
            peers: settings.peers.clone(),
            definition,
            is_continued: old.is_some(),
            fails_closed: sources.iter().any(fails_closed),
            sources,
            networks: Arc::clone(parts.networks),
            undecided: Mutex::default(),
            members: parts.has_named_networks.then(|| parts.approvals.of(&["members", &settings.key], MEMBERSHIP_LIFETIME)),
            overlaps: Mutex::default(),
        }
    }

    /// The unusable file, if any, that keeps this network from admitting clients.
    fn unusable_file(&self) -> Option<&Problem> {
        self.definition.as_ref()?.unusable.first()
    }

    pub(super) fn has_sources(&self) -> bool {
        !self.sources.is_empty() || self.unusable_file().is_some()
    }

    pub(super) fn admits_strangers(&self) -> bool {
        self.deny_lists().count() == self.sources.len() && self.unusable_file().is_none()
    }

    /// Whether this is the default network, and a source other than a deny list restricts it. It is then asked first, and its
    /// clients are kept from the sources of other networks.
    pub(super) fn is_private(&self) -> bool {
        self.id == NetworkId::DEFAULT && !self.admits_strangers()
    }

    /// A digest that is equal on nodes that admit the same clients to this network. Paths and credentials may differ.
    pub(super) fn digest(&self) -> u64 {
        let url = self.definition.as_ref().and_then(|definition| definition.section.verify_url.split('?').next());
        let sources = self.sources.iter().map(|rule| match rule {
            Rule::List(ListKind::Deny, list) => list.digest().wrapping_neg(),
            Rule::List(ListKind::Allow, list) => digest([list.digest().to_be_bytes()]),
            Rule::VerifyUrl(_) => digest(url),
            Rule::Tailscaled(daemon) => digest([daemon.label()]),
            Rule::Devices(api) => digest([api.label()]),
        });
        sources.chain(self.peers.iter().map(|peer| digest([peer]))).fold(self.id.0.into(), u64::wrapping_add)
    }

    /// Whether this network has admitted the client, on any node, and not refused it since.
    pub(super) fn has_member(&self, applicant: Applicant) -> bool {
        self.members.as_ref().is_some_and(|members| members.approval(applicant.anywhere()).is_some())
    }

    /// Whether anything shows that the client belongs to this network, without asking a service. The link's last list counts even
    /// if it is old, because a link cannot confirm it while Headscale is down.
    pub(super) fn knows(&self, applicant: Applicant) -> bool {
        self.has_member(applicant)
            || self.sources.iter().any(|rule| rule.has_approved(&applicant.key))
            || self.was_reported(&applicant.key) == Some(true)
    }

    fn was_reported(&self, key: &NodePublic) -> Option<bool> {
        self.networks.get(self.id)?.was_reported(key)
    }

    /// Whether every source is known to admit the key, without asking a service. The link's list stands in for a service.
    pub(super) fn is_known_to_admit(&self, key: &NodePublic) -> bool {
        let is_reported = self.link_report().is_some_and(|report| report.machines.contains_key(key));
        let admits = |rule: &Rule| match rule {
            Rule::List(ListKind::Deny, list) => !list.contains(key),
            Rule::List(ListKind::Allow, _) | Rule::Devices(_) => rule.has_approved(key),
            Rule::VerifyUrl(_) | Rule::Tailscaled(_) => is_reported || rule.has_approved(key),
        };
        !self.admits_strangers() && self.unusable_file().is_none() && !self.has_expired(key) && self.sources.iter().all(admits)
    }

    /// The list of this network's link, while the link keeps confirming it.
    pub(super) fn link_report(&self) -> Option<LinkReport> {
        self.networks.get(self.id)?.link_report()
    }

    fn has_expired(&self, key: &NodePublic) -> bool {
        self.link_report().is_some_and(|report| report.has_expired(key, wall_clock_us()))
    }

    /// Decides on a client, and records its membership.
    pub(super) async fn judge(&self, applicant: Applicant, app_name: &str, occasion: Occasion) -> Verdict {
        let (verdict, member) = (self.ask_sources(applicant, app_name, occasion).await, applicant.anywhere());
        let Some(members) = &self.members else { return verdict };
        match (verdict, members.approval(member)) {
            (Verdict::Approved, age) if age.is_none_or(|age| age > MEMBERSHIP_RENEWAL) => members.approve(member),
            (_, Some(_)) if verdict.is_refusal() => members.deny(member.key),
            _ => {}
        }
        verdict
    }

    /// Asks every source in order until one denies. An outage is a denial too, but only if no other source denies.
    async fn ask_sources(&self, applicant: Applicant, app_name: &str, occasion: Occasion) -> Verdict {
        if self.denies_app(app_name) {
            return Verdict::Denied(Denial::Listed);
        }
        // Headscale's `/verify` still approves a machine whose login has expired.
        if self.has_expired(&applicant.key) {
            return Verdict::Denied(Denial::Expired);
        }
        let mut verdict = self.unusable_file().map_or(Verdict::Unchecked, |_| Verdict::Denied(Denial::UrlUnreachable));
        for rule in &self.sources {
            match (verdict, rule.judge(applicant, occasion).await) {
                (_, refusal) if refusal.is_refusal() => return refusal,
                (Verdict::Denied(_), _) | (_, Verdict::Unchecked) => {}
                (_, other) => verdict = other,
            }
        }
        verdict
    }

    /// The clients that the network's services have approved, and that `is_wanted` selects.
    pub(super) fn approved(&self, is_wanted: impl Fn(&NodePublic) -> bool) -> Vec<Applicant> {
        self.sources.iter().filter_map(Rule::cached_answers).flat_map(|answers| answers.approved(&is_wanted)).collect()
    }

    /// Asks the network's services about a client, although their approvals may be cached. Returns `None` if none denies it and
    /// one fails to decide.
    pub(super) async fn reconsider(&self, applicant: Applicant) -> Option<Decision> {
        let mut decision = Some(Decision::Allow);
        for rule in &self.sources {
            let answer = match rule {
                Rule::VerifyUrl(url) => url.reconsider(applicant).await,
                Rule::Tailscaled(daemon) => daemon.reconsider(applicant.anywhere()).await,
                Rule::List(..) | Rule::Devices(_) => continue,
            };
            match answer {
                Ok(Decision::Allow) => {}
                Ok(denied) => return Some(denied),
                Err(_) => decision = None,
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

    /// The machine names that the sources know. Rosters with machine IDs come first.
    pub(super) fn rosters(&self) -> Vec<SharedRoster> {
        let of_services = self.sources.iter().filter_map(|rule| match rule {
            Rule::Tailscaled(daemon) => Some(&daemon.source().roster),
            Rule::Devices(api) => Some(&api.source().names),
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
            .chain(self.unusable_file().map(Problem::to_string))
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

    /// Applies `find` to each undecided key and returns the results. Keys for which it returns `None` are forgotten.
    pub(super) fn undecided<T>(&self, find: impl Fn(&NodePublic) -> Option<T>) -> Vec<T> {
        let mut found = Vec::new();
        self.undecided.lock().retain(|key| find(key).map(|item| found.push(item)).is_some());
        found
    }
}

impl Rule {
    const fn is_service_of(&self, source: &AdmissionSource) -> bool {
        matches!(
            (self, source),
            (Self::VerifyUrl(_), AdmissionSource::VerifyUrl { .. })
                | (Self::Tailscaled(_), AdmissionSource::Tailscaled(_))
                | (Self::Devices(_), AdmissionSource::TailscaleApi(_))
        )
    }

    fn new(source: &AdmissionSource, fail_open: bool, network: &str, parts: &RuleParts<'_>) -> Self {
        let (lifetimes, metrics, runtime, tasks) =
            (parts.lifetimes, parts.metrics.clone(), parts.runtime.clone(), parts.tasks.clone());
        let list = |kind, list: &Arc<KeyList>| {
            let same = parts.lists_in_use.iter().find(|used| used.is_same_file(list));
            Self::List(kind, Arc::clone(same.unwrap_or(list)))
        };
        let stored = |identity: &[&str]| parts.approvals.of(identity, lifetimes.stale);
        match source {
            AdmissionSource::AllowFile(file) => list(ListKind::Allow, file),
            AdmissionSource::DenyFile(file) => list(ListKind::Deny, file),
            AdmissionSource::VerifyUrl { url, tls } => Self::VerifyUrl(Cached::new(
                VerifyUrl::new(url.clone(), fail_open, Arc::clone(tls), runtime, tasks),
                lifetimes,
                metrics,
                stored(&["verify_url", &url.to_string()]).with_key_only_flag(),
            )),
            AdmissionSource::Tailscaled(socket) => Self::Tailscaled(Cached::new(
                Tailscaled::new(socket.clone(), runtime, tasks),
                lifetimes,
                metrics,
                stored(&["tailscaled", network]),
            )),
            AdmissionSource::TailscaleApi(api) => {
                // Cache only denials, because the device list already serves as the cache of approvals.
                let denials_only = Lifetimes { allow: Duration::ZERO, ..lifetimes };
                let stored = stored(&["tailscale_api", &api.base_url, &api.client_id]);
                let devices = Devices::new(api.clone(), lifetimes, stored.clone(), runtime, tasks);
                Self::Devices(Cached::new(devices, denials_only, metrics, stored))
            }
        }
    }

    async fn judge(&self, applicant: Applicant, occasion: Occasion) -> Verdict {
        match self {
            Self::List(kind, list) => match (kind, list.contains(&applicant.key)) {
                (ListKind::Allow, true) => Verdict::Approved,
                (ListKind::Allow, false) => Verdict::Denied(Denial::NotListed),
                (ListKind::Deny, true) => Verdict::Denied(Denial::Listed),
                (ListKind::Deny, false) => Verdict::Unchecked,
            },
            Self::VerifyUrl(source) => source.judge(applicant).await,
            Self::Tailscaled(source) => source.judge(applicant.anywhere()).await,
            Self::Devices(api) => match (api.source().decide_by_list(&applicant.key), occasion) {
                (Decision::Deny(_), Occasion::Login) => api.judge(applicant.anywhere()).await,
                (decision, _) => decision.into(),
            },
        }
    }

    /// The stored answers of a service whose approvals are cached.
    fn cached_answers(&self) -> Option<&SourceAnswers> {
        match self {
            Self::VerifyUrl(url) => Some(url.stored()),
            Self::Tailscaled(daemon) => Some(daemon.stored()),
            Self::List(..) | Self::Devices(_) => None,
        }
    }

    /// Whether the source lists the key, or approved it when it was last asked.
    fn has_approved(&self, key: &NodePublic) -> bool {
        match self {
            Self::List(kind, list) => *kind == ListKind::Allow && list.contains(key),
            Self::VerifyUrl(url) => url.stored().has_approved(key),
            Self::Tailscaled(daemon) => daemon.stored().has_approved(key),
            Self::Devices(api) => api.stored().has_approved(key),
        }
    }

    /// Why the source cannot decide at the moment, if it cannot.
    async fn fault(&self, applicant: Applicant) -> Option<String> {
        let (label, answer) = match self {
            Self::List(_, list) => {
                let list = Arc::clone(list);
                // Reading a long file would block the runtime. A task that is cancelled at shutdown reports no fault.
                return spawn_blocking(move || list.fault()).await.ok()?.map(|fault| fault.to_string());
            }
            Self::VerifyUrl(source) => (source.label(), source.ask(applicant).await),
            Self::Tailscaled(source) => (source.label(), source.ask(applicant.anywhere()).await),
            Self::Devices(source) => (source.label(), source.ask(applicant.anywhere()).await),
        };
        let Err(Failure { why, .. }) = answer else { return None };
        Some(format!("admission by {label}: {why}"))
    }
}
