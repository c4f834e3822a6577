//! `causeway derpmap sync --names`: pushes the names of Headscale's machines to the fleet.

use std::convert::Infallible;
use std::time::Duration;

use causeway_proto::text::printable;
use causeway_rpc::wire::networks::NameList;
use causeway_rpc::wire::tokens::request::Kind;
use tokio::time::sleep;

use super::headscale::api::Api;
use crate::base::failure::Failure;
use crate::base::output::News;
use crate::client::api::explain;
use crate::client::connection::Settings;
use crate::client::machines::Unanswered;
use crate::client::token::TokenClient;

pub(super) struct NamePusher<'a> {
    pub(super) headscale: Api,
    pub(super) network: &'a str,
    pub(super) settings: &'a Settings,
    /// If set, it replaces the connected node, and decides the network.
    pub(super) token: Option<&'a TokenClient>,
}

impl NamePusher<'_> {
    /// Returns what was done, once every node has the names.
    pub(super) async fn push(&self) -> Result<String, Failure> {
        let machines = self.headscale.machines().await?;
        let count = u32::try_from(machines.len()).unwrap_or(u32::MAX);
        let list = NameList { network: self.network.to_owned(), machines, count };
        let (network, unanswered) = if let Some(token) = self.token {
            token.call(|| Kind::Names(list.clone())).await.map(|answer| (answer.network, answer.unanswered))?
        } else {
            let chunks = futures::stream::iter(list.into_chunks().collect::<Vec<_>>());
            let report = self.settings.open().await?.networks()?.set_names(chunks).await.map_err(explain)?;
            (self.network.to_owned(), report.into_inner().unanswered)
        };
        let done = format!("pushed the names of {count} machines to the network {network}");
        match Unanswered::list(&Unanswered::of(unanswered)) {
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
