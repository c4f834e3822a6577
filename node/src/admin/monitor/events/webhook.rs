//! Notifies the fleet's webhook when a failure begins and when it ends (`monitoring.md`).
//!
//! Every node watches, because any may fail or lack a route to the webhook. They take turns, and record each delivery in the event
//! log, so that the next one stays silent.

mod message;
mod queue;
mod url;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_client::Trust;
use causeway_control::{Handles, Secrets};
use causeway_proto::checks::{Code, Finding, Severity, Subject};
use causeway_rpc::health::NodeState;
use causeway_rpc::wire::monitor::Event;
use http::{Request, header};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::observer::{raised, resolution, turn};
use super::{EventLog, info, shortened};
use crate::admin::monitor::Monitor;
use crate::admin::monitor::health::Snapshot;
use crate::base::http_client::{HttpClient, Transport};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::protocol::context::NodeContext;
use queue::{Events, Queue};
pub(crate) use url::WebhookUrl;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has just started has not reached its peers yet, and lacks their events. This is no multiple of [`TURN`], so that
/// its report of its own return does not coincide with another node's.
const WARM_UP: Duration = Duration::from_secs(15);
/// Shorter changes are not reported.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between the turns of two nodes: enough for a delivery and its event, and for detecting the failure a little later.
const TURN: Duration = Duration::from_secs(10);
const KIND: &str = "webhook";

/// The fleet's webhook, as one node uses it.
#[derive(Debug)]
pub(crate) struct Webhook {
    pub(crate) stored: Secrets,
    log: Arc<EventLog>,
    runtime: Handle,
    tasks: Tasks,
    /// This node's last delivery, if it failed: the URL, the time and the cause.
    failure: Mutex<Option<(WebhookUrl, u64, String)>>,
}

impl Webhook {
    /// Makes it known to the operator API and to the node's health.
    pub(in crate::admin::monitor) fn register(control: &Handles, log: Arc<EventLog>, node: &NodeContext) -> Arc<Self> {
        let (runtime, tasks) = (node.control.clone(), node.tasks.clone());
        let webhook = Arc::new(Self { stored: control.admin.webhook(), log, runtime, tasks, failure: Mutex::default() });
        let checked = Arc::downgrade(&webhook);
        node.health.add_findings(move || Vec::from_iter(checked.upgrade().and_then(|webhook| webhook.finding())));
        node.handles.register(Arc::clone(&webhook));
        webhook
    }

    pub(crate) fn url(&self) -> Option<WebhookUrl> {
        std::str::from_utf8(&self.stored.known()?.pop()?.value).ok()?.parse().ok()
    }

    /// Sends a test message, and returns why that failed.
    pub(crate) async fn test(&self, url: &WebhookUrl) -> Result<(), String> {
        self.deliver(url, message::test(&self.log.node_name)).await?;
        self.log.record(info(KIND, "sent a test message to the webhook".to_owned()));
        Ok(())
    }

    /// A failed delivery counts until the URL changes, or some node delivers a message.
    fn finding(&self) -> Option<Finding> {
        let (url, at_us, why) = self.failure.lock().clone()?;
        let delivered = self.log.events.borrow().all.iter().rfind(|event| event.kind == KIND).map(|event| event.at_us);
        (delivered < Some(at_us) && self.url()? == url).then(|| {
            Code::WebhookFailing.of_fleet(format!("a message to the webhook at {} was not delivered: {why}", url.host()))
        })
    }

    async fn deliver(&self, url: &WebhookUrl, body: String) -> Result<(), String> {
        let post = async {
            let trust = (url.uri().scheme_str() != Some("http")).then(Trust::system).transpose();
            let transport = Transport::Tcp(trust.map_err(|error| error.to_string())?.map(|trust| trust.client_config()));
            let request = Request::post(url.uri()).header(header::CONTENT_TYPE, "application/json");
            let request =
                request.header(header::USER_AGENT, "causeway").body(Full::from(body)).map_err(|error| error.to_string())?;
            let client = HttpClient::new(transport, self.runtime.clone(), self.tasks.clone());
            let status = client.ask(request).await.map_err(|error| error.to_string())?.status();
            status.is_success().then_some(()).ok_or_else(|| format!("it answered with status {status}"))
        };
        let sent =
            timeout(DELIVERY_TIMEOUT, post).await.unwrap_or_else(|_| Err(format!("no answer within {DELIVERY_TIMEOUT:?}")));
        *self.failure.lock() = sent.clone().err().map(|why| (url.clone(), wall_clock_us(), why));
        sent
    }

    /// Never returns.
    pub(in crate::admin::monitor) async fn report_failures(&self, monitor: &Monitor) {
        sleep(WARM_UP).await;
        let (mut queue, mut last_url) = (Queue::default(), None);
        loop {
            monitor.status.tick(CHECK_INTERVAL).await;
            let url = self.url();
            if std::mem::replace(&mut last_url, url.clone()) != url {
                queue = Queue::default();
            }
            let Some(url) = url else { continue };
            let snapshot = Snapshot::complete(&monitor.status, &monitor.links, monitor.invitations.as_ref());
            let reported = self.reported();
            let due = queue.look(changes(&snapshot, &reported), &reported, SETTLE_TIME + TURN * turn(&snapshot), Instant::now());
            if due.is_empty() {
                continue;
            }
            let is_delivered = self.deliver(&url, message::of_changes(&self.log.node_name, &due)).await.is_ok();
            queue.attempted(is_delivered, Instant::now());
            for event in due.into_iter().filter(|_| is_delivered) {
                let message = format!("sent to the webhook: {}", event.message);
                self.log.record(Event {
                    subject: event.subject,
                    state: event.state,
                    code: event.code,
                    node: event.node,
                    ..info(KIND, message)
                });
            }
        }
    }

    /// The last delivery about each subject. Its `state` is empty if it reported an end.
    fn reported(&self) -> Events {
        let events = self.log.events.borrow();
        events.all.iter().filter(|event| event.kind == KIND).map(|event| (event.subject.clone(), event.clone())).collect()
    }
}

/// What the webhook has yet to learn.
fn changes(snapshot: &Snapshot, reported: &Events) -> Events {
    let mut groups = BTreeMap::<String, Vec<&Finding>>::new();
    for finding in
        snapshot.findings.iter().filter(|found| found.severity == Severity::Failure || found.code == Code::MapWithoutRelay)
    {
        // One outage passes through several of these codes.
        let is_absence =
            matches!(finding.code, Code::NodeUnreachable | Code::LinkDown | Code::LeaderUnreachable | Code::NodeNotSynced);
        let node = snapshot.name_of(finding.node);
        let subject = match finding.code.entry().name {
            _ if is_absence => format!("webhook/absence/{node}"),
            // The nodes notice the outage of a shared source one after another.
            code if finding.code.subject() == Subject::Admission => format!("webhook/{code}/"),
            code => format!("webhook/{code}/{node}"),
        };
        groups.entry(subject).or_default().push(finding);
    }
    let mut failures: Events =
        groups.into_iter().map(|(subject, group)| (subject.clone(), begin_of(subject, &group, snapshot))).collect();
    let open = || reported.values().filter(|event| !event.state.is_empty());
    let ended = open().filter(|begin| !failures.contains_key(&begin.subject)).filter_map(|begin| end_of(begin, snapshot));
    let ended = Vec::from_iter(ended.map(|event| (event.subject.clone(), event)));
    let extent = |event: &Event| event.state.parse::<usize>().unwrap_or(1);
    failures.retain(|subject, failure| open().all(|begin| begin.subject != *subject || extent(begin) < extent(failure)));
    failures.extend(ended);
    failures
}

/// The event for the findings about one subject. Its `state` counts their nodes, so that a failure is reported again if it spreads.
fn begin_of(subject: String, findings: &[&Finding], snapshot: &Snapshot) -> Event {
    let nodes = Vec::from_iter(BTreeSet::from_iter(findings.iter().map(|finding| snapshot.name_of(finding.node))));
    let mut event = Event { subject, state: nodes.len().to_string(), ..raised(findings[0], snapshot.name_of(findings[0].node)) };
    if nodes.len() > 1 {
        let own_name = format!("node `{}`: ", std::mem::take(&mut event.node));
        event.message = format!("nodes `{}`: {}", nodes.join("`, `"), event.message.trim_start_matches(&own_name));
    }
    shortened(event)
}

/// The end of a failure that this node does not see, unless it could not see it anyway.
fn end_of(begin: &Event, snapshot: &Snapshot) -> Option<Event> {
    let named = |name: &str| {
        snapshot.nodes().filter(|(record, _)| record.name == name).map(|(_, summary)| summary).max_by_key(|node| node.heard)
    };
    let (node, reporter) = (named(&begin.node), named(&begin.recorded_by));
    // Some failures of the fleet, and of the reporter itself, are visible only there.
    let is_for_reporter =
        (begin.node.is_empty() || begin.node == begin.recorded_by) && reporter.is_some_and(|reporter| reporter.heard);
    let can_tell = match node {
        _ if is_for_reporter && begin.recorded_by != snapshot.name_of(Some(snapshot.own)) => false,
        Some(node) => node.heard && node.state() != NodeState::Maintenance,
        None => snapshot.cluster.quorum,
    };
    let message = match node {
        None if !begin.node.is_empty() => format!("node `{}` has left the fleet", begin.node),
        _ => resolution(&begin.code, &begin.node, true),
    };
    can_tell.then(|| Event {
        subject: begin.subject.clone(),
        code: begin.code.clone(),
        node: begin.node.clone(),
        ..info(KIND, message)
    })
}
