//! `causeway presence watch`: prints one node's stream of changes, and fails as soon as that stream is no longer complete.

use std::collections::HashMap;
use std::time::Duration;

use causeway_rpc::v1::{self, PresenceChangeKind};
use futures::StreamExt;
use serde::Serialize;

use super::{BATCH_LEN, with_names};
use crate::base::failure::Failure;
use crate::base::output::{Output, timestamp};
use crate::base::signals::interrupted;
use crate::base::values::KeyArg;
use crate::client::api::Operator;
use crate::client::machines;
use crate::client::names::{Names, kind_text, node_id_text};
use crate::observe::presence::{Space, bytes_of, number, text_of};

/// The pause after a lookup of client names, which keeps the watch below the request limit of the operator port.
const LOOKUP_PAUSE: Duration = Duration::from_millis(200);

#[derive(Serialize)]
struct Change {
    at_us: u64,
    change: String,
    key: String,
    node: String,
    node_id: String,
    home: bool,
    kind: &'static str,
    clock_us: u64,
    space: &'static str,
    name: String,
    /// With the change `unseen`: the nodes whose clients the watch does not cover from now on.
    #[serde(skip_serializing_if = "Option::is_none")]
    unseen: Option<Vec<String>>,
}

impl Change {
    fn text(&self) -> String {
        if let Some(unseen) = &self.unseen {
            let nodes = if unseen.is_empty() { "none".to_owned() } else { unseen.join(", ") };
            return format!("{}  {:<10} {nodes}", timestamp(self.at_us), self.change);
        }
        let home = if self.home { " home" } else { "" };
        let name = if self.name.is_empty() { String::new() } else { format!("  {}", self.name) };
        format!("{}  {:<10} {} {}{home}{name}", timestamp(self.at_us), self.change, self.key, self.node)
    }
}

/// The name that is printed for each node. It never changes during a watch, because scripts match changes by it.
struct NodeNames {
    latest: Names,
    printed: HashMap<u64, String>,
}

impl NodeNames {
    async fn of(&mut self, id: u64, operator: &mut Operator) -> String {
        if let Some(name) = self.printed.get(&id) {
            return name.clone();
        }
        // The node may have joined during the watch. If the lookup fails, its ID serves as its name.
        let is_known = self.latest.0.iter().any(|summary| summary.node.as_ref().is_some_and(|record| record.node_id == id));
        if id != 0
            && !is_known
            && let Ok(names) = Names::fetch(operator).await
        {
            self.latest = names;
        }
        self.printed.entry(id).or_insert(self.latest.of(id)).clone()
    }
}

/// Prints changes until the user interrupts it. `operator` must come from `open_monitored`, whose pings detect a dead node.
pub(super) async fn run(
    operator: &mut Operator,
    key: Option<KeyArg>,
    space: Space,
    changes_only: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let stop = interrupted()?;
    let mut nodes = NodeNames { latest: Names::fetch(operator).await?, printed: HashMap::new() };
    let request = v1::WatchPresenceRequest { key: key.map(bytes_of).unwrap_or_default(), changes_only, space: number(space) };
    let mut stream = operator.watch_presence(request).await?.into_inner().ready_chunks(BATCH_LEN);
    let mut is_synced = false;
    while let Some(batch) = stop.run_until_cancelled(stream.next()).await {
        let batch = batch.ok_or_else(|| start_again("the node closed the stream"))?;
        let keys = with_names(space, batch.iter().flatten().map(|change| change.key.clone()));
        let pause = if keys.is_empty() { Duration::ZERO } else { LOOKUP_PAUSE };
        let identities = machines::identify_quickly(operator, keys).await;
        for change in batch {
            let change = change.map_err(stream_failure)?;
            let what = PresenceChangeKind::told(change.what, &change.change);
            // A second snapshot means that changes were lost: nodes before 0.6.0 send one when a slow reader falls behind.
            if is_synced && matches!(what.as_str(), "present" | "synced") {
                return Err(start_again("the reader fell too far behind"));
            }
            is_synced |= what == "synced";
            let rank = change.rank.unwrap_or_default();
            let is_unseen = change.what() == PresenceChangeKind::Unseen;
            let change = Change {
                unseen: is_unseen.then(|| change.unseen.into_iter().map(|node| node.name).collect()),
                at_us: change.at_us,
                change: what,
                key: if change.key.is_empty() { String::new() } else { text_of(space, &change.key) },
                node: nodes.of(rank.node_id, operator).await,
                node_id: node_id_text(rank.node_id),
                home: change.home,
                kind: kind_text(change.kind),
                clock_us: rank.clock_us,
                space: space.name(),
                name: identities.get(&change.key).map(|identity| identity.name.clone()).unwrap_or_default(),
            };
            output.event(&change, || change.text())?;
        }
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

fn stream_failure(status: tonic::Status) -> Failure {
    // A status with a source error was created locally by the transport, not sent by the node. It does not distinguish an
    // unanswered ping from a broken connection.
    if std::error::Error::source(&status).is_some() {
        return start_again("the connection was lost, or the node stopped responding");
    }
    status.into()
}

fn start_again(why: &str) -> Failure {
    Failure::Unreachable(format!("{why}: start the watch again"))
}
