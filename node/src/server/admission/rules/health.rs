//! Probes the sources of a network, and describes those that do not work.

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_rpc::wire::peer::Admission;
use futures::future::join_all;

use super::{NetworkRules, Rule};
use crate::server::admission::cache::{Cached, Failure, Source};
use crate::server::admission::list::ListKind;
use crate::server::admission::verify_url::VerifyUrl;
use crate::server::admission::{Decision, Denial, STRANGER};

impl NetworkRules {
    /// Probes its services for as long as it is polled.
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
        join_all(probes).await;
    }

    /// Queries its services at once, and returns whether one fails to decide.
    pub(in crate::server::admission) async fn fails_now(&self) -> bool {
        let probes = self.sources.iter().map(|rule| async move {
            match rule {
                Rule::VerifyUrl(url) => url.probe_now(*STRANGER).await.is_err() && !url.source().is_forbidding(),
                Rule::Tailscaled(daemon) => daemon.probe_now(*STRANGER).await.is_err(),
                Rule::List(..) | Rule::Devices(_) => false,
            }
        });
        join_all(probes).await.contains(&true)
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
        faults.map(finding).chain(overlaps)
    }

    /// The state of each source.
    pub(in crate::server::admission) fn states(&self) -> impl Iterator<Item = Admission> {
        let states = self.sources.iter().map(|rule| match rule {
            _ if matches!(self.describe(rule), Some((Severity::Failure, _))) => Admission::Unverified,
            Rule::VerifyUrl(url) if !url.has_decided() && !url.source().is_forbidding() => Admission::Pending,
            Rule::Tailscaled(daemon) if !daemon.has_decided() => Admission::Pending,
            Rule::Devices(api) if !api.source().has_list() => Admission::Pending,
            // An idle node notices its outage only minutes later.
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
                    Decision::Allow if self.identifies_clients => {
                        "ALL clients that its other sources allow are admitted (`fail_open`)"
                    }
                    Decision::Allow => "ALL clients are admitted (`fail_open`)",
                    Decision::Deny(_) => refusal(url),
                };
                let remedy = match otherwise {
                    Decision::Deny(Denial::UrlFailing) => "check the service and any proxy in front of it",
                    Decision::Deny(Denial::UrlStatus | Denial::UrlAnswer) => {
                        "check the path and query of `verify_url`, which must refuse a key with status 200 and `{\"Allow\":false}`"
                    }
                    _ => "start the service, or correct `verify_url` or `verify_url_ca_file`",
                };
                let source = format!("verify_url ({})", url.source().origin());
                // Some services refuse unknown keys this way. A failure would take an idle node out of the DERP map permanently.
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
                    // Strangers can cause this, because an unknown key triggers a fetch.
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
        "new clients are refused, and known ones after `stale_seconds`"
    } else {
        "new clients are refused, and so are known ones"
    }
}
