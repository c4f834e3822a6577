//! `causeway derpmap sync --names`: pushes the names of Headscale's machines to the fleet.

use std::convert::Infallible;
use std::time::Duration;

use causeway_proto::text::printable;
use causeway_rpc::wire::networks::NameList;
use tokio::time::sleep;

use crate::api::explain;
use crate::commands::machines::Unanswered;
use crate::connection::Settings;
use crate::failure::Failure;
use crate::headscale::api::Api;
use crate::output::News;

pub(super) struct NamePusher<'a> {
    pub(super) headscale: Api,
    pub(super) network: &'a str,
    pub(super) settings: &'a Settings,
}

impl NamePusher<'_> {
    /// Returns what was done, once every node has the names.
    pub(super) async fn push(&self) -> Result<String, Failure> {
        let machines = self.headscale.machines().await?;
        let done = format!("pushed the names of {} machines to the network {}", machines.len(), self.network);
        let chunks: Vec<NameList> =
            NameList { network: self.network.to_owned(), machines, ..NameList::default() }.into_chunks().collect();
        let report = self.settings.open().await?.networks()?.set_names(futures::stream::iter(chunks)).await.map_err(explain)?;
        match Unanswered::list(&Unanswered::of(report.into_inner().unanswered)) {
            Some(nodes) => Err(Failure::Unreachable(format!("{done}, except on {nodes}"))),
            None => Ok(done),
        }
    }

    /// Pushes the whole list each time, which also supplies new nodes. Never ends, because that would stop the map too.
    pub(super) async fn keep_pushing(&self, interval: Duration) -> Infallible {
        let mut news = News::default();
        loop {
            let outcome = self.push().await;
            news.tell(outcome.unwrap_or_else(|failure| format!("{}; retrying", printable(&failure.to_string()))));
            sleep(interval).await;
        }
    }
}
