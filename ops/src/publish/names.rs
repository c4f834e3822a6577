//! `causeway derpmap sync --names`: pushes Headscale's machines, with their names and expiry times, to the fleet.

use std::convert::Infallible;
use std::time::Duration;

use causeway_proto::text::printable;
use causeway_rpc::wire::networks::{Machine, NameList};
use causeway_rpc::wire::tokens::request::Kind;
use tokio::time::{Instant, sleep_until};

use super::api::Api;
use super::headscale::machines;
use super::job::Job;
use crate::base::failure::Failure;
use crate::base::output::News;
use crate::client::connection::Settings;
use crate::client::machines::Unanswered;
use crate::client::token::TokenClient;

/// How often Headscale is asked between two pushes, so that a deleted or expired machine is disconnected promptly. Each request
/// costs Headscale a password hash and a line in its log.
const POLL_PAUSE: Duration = Duration::from_secs(10);
/// A long list is polled less often: the pause is at least this many times as long as Headscale took.
const PAUSE_FACTOR: u32 = 50;
/// The longest interval between two polls, and between two pushes. Nodes enforce an expiry only for 50 s after a push.
const INTERVAL_MAX: Duration = Duration::from_secs(30);

pub(crate) const NOT_UPDATED: &str = "the machines' names are not updated";

pub(super) struct NamePusher<'a> {
    pub(super) headscale: Api,
    pub(super) network: &'a str,
    pub(super) settings: &'a Settings,
    /// The link token. If set, it is used instead of the connected node, and determines the network.
    pub(super) token: Option<&'a TokenClient>,
}

impl NamePusher<'_> {
    /// Returns what was done, once every node has the names.
    pub(super) async fn push(&self) -> Result<String, Failure> {
        self.send(machines::list(&self.headscale).await?).await
    }

    async fn send(&self, machines: Vec<Machine>) -> Result<String, Failure> {
        let count = u32::try_from(machines.len()).unwrap_or(u32::MAX);
        let list = NameList { network: self.network.to_owned(), machines, count };
        let (network, unanswered) = if let Some(token) = self.token {
            token.call(|| Kind::Names(list.clone())).await.map(|answer| (answer.network, answer.unanswered))?
        } else {
            let chunks = futures::stream::iter(list.into_chunks().collect::<Vec<_>>());
            let report = self.settings.open().await?.networks()?.set_names(chunks).await?;
            (self.network.to_owned(), report.into_inner().unanswered)
        };
        let done = format!("pushed the names of {count} machines to the network {network}");
        match Unanswered::list(&Unanswered::of(unanswered)) {
            Some(nodes) => Err(Failure::Unreachable(format!("{done}, except on {nodes}"))),
            None => Ok(done),
        }
    }

    /// Pushes the whole list when it changes, and after each `interval` to confirm it and so that new nodes get it. Never returns,
    /// because that would also stop the map's publication.
    pub(super) async fn keep_pushing(&self, interval: Duration, job: &Job) -> Infallible {
        let (interval, mut news) = (interval.min(INTERVAL_MAX), News::default());
        let retrying = |failure: Failure| format!("{}; retrying", printable(&failure.to_string()));
        let mut pushed = Vec::new();
        let mut due = Instant::now();
        loop {
            let asked_at = Instant::now();
            let listed = machines::list(&self.headscale).await;
            let pause = POLL_PAUSE.max(asked_at.elapsed() * PAUSE_FACTOR).min(interval);
            match listed {
                Ok(mut machines) => {
                    machines.sort_unstable_by(|a, b| a.key.cmp(&b.key));
                    // Push early if the next poll would come much too late.
                    if machines != pushed || asked_at + pause * 3 / 4 >= due || job.is_failing() {
                        pushed.clone_from(&machines);
                        due = asked_at + interval;
                        let sent = self.send(machines).await;
                        match &sent {
                            // An unreachable node is not a failure of this job, because the fleet reports it separately.
                            Ok(_) | Err(Failure::Unreachable(_)) => job.succeeded(),
                            Err(failure) => job.failed(NOT_UPDATED, failure),
                        }
                        news.tell(sent.unwrap_or_else(retrying));
                    }
                }
                Err(failure) => {
                    job.failed(NOT_UPDATED, &failure);
                    news.tell(retrying(failure));
                }
            }
            sleep_until(asked_at + pause).await;
        }
    }
}
