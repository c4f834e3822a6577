//! Probes the sources of a network, and describes those that do not work.

use std::future::ready;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::peer::{Admission, Admits};
use futures::future::{join_all, join3};

use super::{NetworkRules, Rule};
use crate::server::admission::cache::Cached;
use crate::server::admission::list::ListKind;
use crate::server::admission::source::{Failure, Source};
use crate::server::admission::verify_url::VerifyUrl;
use crate::server::admission::withdrawal::Withdrawal;
use crate::server::admission::{Applicant, Decision, Denial, STRANGER, headscale};

/// The interval between checks of whether a source now refuses the clients that it used to approve.
const REVIEW_PAUSE: Duration = Duration::from_secs(5);

impl Rule {
    async fn keep_reviewing_approvals(&self, network: &NetworkRules) {
        let is_deleted = |key: &NodePublic| network.was_reported(key) == Some(false);
        loop {
            match self {
                Self::List(..) => return,
                Self::VerifyUrl(url) => url.review_approvals(is_deleted, |client| url.allows_now(client)).await,
                Self::Tailscaled(daemon) => daemon.review_approvals(is_deleted, |client| daemon.allows_now(client)).await,
                Self::Devices(api) => {
                    let devices = api.source();
                    let is_listed = |client: Applicant| devices.decide_by_list(&client.key) == Decision::Allow;
                    api.review_approvals(is_deleted, |client| ready(devices.has_list().then(|| is_listed(client)))).await;
                }
            }
            tokio::time::sleep(REVIEW_PAUSE).await;
        }
    }

    /// Whether the source has withdrawn most or all of its approvals, with the name of the source.
    fn withdrawal(&self) -> Option<(Withdrawal, String)> {
        match self {
            Self::List(..) => None,
            Self::VerifyUrl(url) => Some((url.withdrawal()?, format!("verify_url ({})", url.source().origin()))),
            Self::Tailscaled(daemon) => Some((daemon.withdrawal()?, daemon.label().to_owned())),
            Self::Devices(api) => Some((api.withdrawal()?, api.label().to_owned())),
        }
    }
}

impl NetworkRules {
    /// Probes the network's admission services for as long as it is polled.
    pub(in crate::server::admission) async fn keep_probing(&self) {
        let probes = self.sources.iter().map(|rule| async move {
            loop {
                match rule {
                    Rule::List(..) => return,
                    Rule::VerifyUrl(url) => url.observe(&self.name, url.probe(*STRANGER)).await,
                    Rule::Tailscaled(daemon) => daemon.observe(&self.name, daemon.probe(*STRANGER)).await,
                    // The API has a rate limit, so its regular fetches serve as probes.
                    Rule::Devices(api) => api.observe(&self.name, api.source().latest_fetch()).await,
                }
            }
        });
        let reviews = self.sources.iter().map(|rule| rule.keep_reviewing_approvals(self));
        let recognitions = self.sources.iter().map(|rule| async move {
            if let Rule::VerifyUrl(url) = rule {
                headscale::keep_recognising(url).await;
            }
        });
        join3(join_all(probes), join_all(reviews), join_all(recognitions)).await;
    }

    /// Queries the network's admission services now, and returns whether the network can admit a new client.
    pub(in crate::server::admission) async fn admits_now(&self) -> bool {
        let probes = self.sources.iter().map(|rule| async move {
            match rule {
                Rule::VerifyUrl(url) => {
                    let refuses = url.probe_now(*STRANGER).await.is_err_and(|failure| failure.otherwise != Decision::Allow);
                    refuses && !url.source().is_forbidding()
                }
                Rule::Tailscaled(daemon) => daemon.probe_now(*STRANGER).await.is_err(),
                Rule::List(..) | Rule::Devices(_) => false,
            }
        });
        self.admits() > Admits::None && !join_all(probes).await.contains(&true)
    }

    /// Whether the probes have found an outage of one of the network's services.
    pub(in crate::server::admission) fn has_outage(&self) -> bool {
        self.sources.iter().any(|rule| match rule {
            Rule::List(..) => false,
            Rule::VerifyUrl(url) => url.outage().is_some(),
            Rule::Tailscaled(daemon) => daemon.outage().is_some(),
            Rule::Devices(api) => api.outage().is_some(),
        })
    }

    pub(in crate::server::admission) fn urls(&self) -> impl Iterator<Item = &VerifyUrl> {
        self.sources.iter().filter_map(|rule| if let Rule::VerifyUrl(url) = rule { Some(url.source()) } else { None })
    }

    /// A finding for each source that does not work as configured.
    pub(in crate::server::admission) fn findings(&self) -> impl Iterator<Item = Finding> {
        let unusable = |problem| {
            (Severity::Failure, format!("its clients are refused: {problem}; correct the file, which reloads automatically"))
        };
        let faults = self.sources.iter().filter_map(|rule| self.describe(rule)).chain(self.unusable_file().map(unusable));
        let overlaps = self.overlaps.lock().clone().into_iter().map(|(other, client)| {
            let name = &self.name;
            Code::NetworksOverlap
                .of_fleet(format!("networks {name} and {other} both admit {client}, which therefore reaches only {name}"))
        });
        let finding = |(severity, text)| Finding {
            severity,
            ..Code::AdmissionUnavailable.of_fleet(format!("network {}: {text}", self.name))
        };
        let withdrawals = self.sources.iter().filter_map(Rule::withdrawal).map(|(withdrawal, source)| {
            let (severity, effect) = match withdrawal {
                Withdrawal::Most => (Severity::Warning, "has withdrawn most of its approvals within the last hour"),
                Withdrawal::All => (Severity::Failure, "refuses the clients that it used to admit"),
            };
            let message = format!("network {}: admission source {source} {effect}", self.name);
            Finding { severity, ..Code::ApprovalsWithdrawn.of_fleet(message) }
        });
        let doubts = self.lists().flat_map(|list| list.doubts());
        let doubts = doubts.map(|doubt| Code::KeyListDoubtful.of_fleet(format!("network {}: admission list {doubt}", self.name)));
        faults.map(finding).chain(withdrawals).chain(overlaps).chain(doubts)
    }

    /// Whether a new client of this network can log in, by the latest probes.
    pub(in crate::server::admission) fn admits(&self) -> Admits {
        let refuses_all = |rule: &Rule| match rule {
            Rule::List(kind, list) => *kind == ListKind::Allow && list.is_empty(),
            Rule::VerifyUrl(url) if url.outage().is_some_and(|outage| outage.otherwise == Decision::Allow) => false,
            _ => {
                matches!(self.describe(rule), Some((Severity::Failure, _)))
                    || matches!(rule.withdrawal(), Some((Withdrawal::All, _)))
            }
        };
        if self.unusable_file().is_some() || self.sources.iter().any(refuses_all) {
            Admits::None
        } else if self.states().all(|state| state == Admission::Verified) {
            Admits::Verified
        } else {
            Admits::Unverified
        }
    }

    /// The state of each source.
    pub(in crate::server::admission) fn states(&self) -> impl Iterator<Item = Admission> {
        let states = self.sources.iter().map(|rule| match rule {
            _ if matches!(self.describe(rule), Some((Severity::Failure, _))) => Admission::Unverified,
            Rule::VerifyUrl(url) if !url.has_decided() && !url.source().is_forbidding() => Admission::Pending,
            Rule::Tailscaled(daemon) if !daemon.has_decided() => Admission::Pending,
            Rule::Devices(api) if !api.source().has_list() => Admission::Pending,
            // Tailscale's API is not probed continuously, so an idle node would notice an outage only minutes later.
            Rule::Devices(_) => Admission::Unverified,
            Rule::List(..) | Rule::VerifyUrl(_) | Rule::Tailscaled(_) => Admission::Verified,
        });
        states.chain(self.unusable_file().map(|_| Admission::Unverified))
    }

    fn describe(&self, rule: &Rule) -> Option<(Severity, String)> {
        let text = |source: &dyn std::fmt::Display, effect: &str, why: &str, remedy: &str| {
            format!("admission source {source} is unavailable, so {effect}: {why}; {remedy}")
        };
        match rule {
            Rule::List(kind, list) => {
                let severity = if *kind == ListKind::Allow && list.is_empty() { Severity::Failure } else { Severity::Warning };
                Some((severity, format!("admission list {}; correct the file, which reloads automatically", list.warning()?)))
            }
            Rule::VerifyUrl(url) => {
                let Failure { otherwise, why } = url.outage()?;
                let effect = match otherwise {
                    Decision::Allow if self.fails_closed => "ALL clients that its other sources allow are admitted (`fail_open`)",
                    Decision::Allow => "ALL clients are admitted (`fail_open`)",
                    Decision::Deny(_) => refusal(url),
                };
                let remedy = match otherwise {
                    Decision::Deny(Denial::UrlFailing) => "check the service and any proxy in front of it",
                    Decision::Deny(Denial::UrlStatus | Denial::UrlAnswer) => {
                        "check the path and query of `verify_url`, which must refuse a key with status 200 and `{\"Allow\":false}`. A proxy \
                         may also answer like this while the service is stopped"
                    }
                    _ => "start the service, let this node reach it, or correct `verify_url` or `verify_url_ca_file`",
                };
                let source = format!("verify_url ({})", url.source().origin());
                // Only warn, because some services refuse unknown keys with 401 or 403. A failure would take an idle node out of
                // the DERP map permanently.
                if otherwise == Decision::Deny(Denial::UrlStatus) && url.source().is_forbidding() && !url.has_decided() {
                    return Some((
                        Severity::Warning,
                        format!("admission source {source} has admitted no client yet: {why}; {remedy}"),
                    ));
                }
                Some((Severity::Failure, text(&source, effect, &why, remedy)))
            }
            Rule::Tailscaled(daemon) => {
                let (Failure { otherwise, why }, socket) = (daemon.outage()?, daemon.source().socket.display());
                let remedy = match otherwise {
                    Decision::Deny(Denial::DaemonNotRunning) => "run `tailscale up`",
                    Decision::Deny(Denial::DaemonStatus) => "check tailscaled's log, and that the node's user may query it",
                    _ => {
                        "start tailscaled; in a container, mount the socket's directory rather than the socket, and preserve it \
                         across restarts (`RuntimeDirectoryPreserve=yes`)"
                    }
                };
                Some((Severity::Failure, text(&format_args!("tailscaled ({socket})"), refusal(daemon), &why, remedy)))
            }
            Rule::Devices(api) => {
                let (Failure { why, .. }, devices) = (api.outage()?, api.source());
                let effect = if devices.has_list() {
                    "the last list of devices holds, and new clients are refused"
                } else if api.has_approvals() {
                    refusal(api)
                } else {
                    "all logins are refused"
                };
                let (severity, remedy) = if devices.has_list() && devices.is_rate_limited() {
                    // Only warn, because anyone can exhaust the rate limit: each login with an unknown key triggers a fetch.
                    (Severity::Warning, "wait for the API's rate limit to reset")
                } else {
                    (Severity::Failure, "restore this node's access to the API")
                };
                Some((severity, text(&api.label(), effect, &why, remedy)))
            }
        }
    }
}

fn refusal(source: &Cached<impl Source>) -> &'static str {
    if source.has_approvals() {
        "new clients are refused, and known ones work for an hour by default (`stale_seconds`)"
    } else {
        "new clients are refused, and so are known ones"
    }
}
