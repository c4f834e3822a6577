//! Remembers the machines that lost their connection without closing it, until they return.

use std::collections::HashMap;
use std::time::Duration;

use causeway_control::presence::{PresenceEvent, PresenceView};
use causeway_proto::key::NodePublic;
use causeway_proto::time::whole_us;
use causeway_rpc::wire::monitor::Note;
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;

use super::Monitor;
use crate::admin::usage::Usage;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::tasks::spawn_blocking;

/// A machine is not missing while it may be reconnecting, nor once it may be switched off for the night.
const GRACE: Duration = Duration::from_secs(10);
const REMEMBERED: Duration = Duration::from_secs(600);
/// Further machines are not remembered.
const MACHINES_MAX: usize = 10_000;
const NAMES_MAX: usize = 10;

/// When each machine was lost, in microseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(super) struct Missing(Mutex<HashMap<NodePublic, u64>>);

impl Missing {
    pub(super) fn contains(&self, key: &NodePublic) -> bool {
        self.0.lock().contains_key(key)
    }

    /// Follows the fleet's presence. It starts from the usage records, so that machines that do not survive a restart count too.
    pub(super) async fn follow(&self, view: &PresenceView, usage: Option<std::sync::Arc<Usage>>) {
        let mut events = view.subscribe();
        let mut seen = spawn_blocking(move || usage.map(|usage| usage.named(|_| true))).await.ok().flatten().unwrap_or_default();
        seen.sort_by_key(|(_, seen)| seen.at_us);
        for (_, seen) in seen.into_iter().filter(|(_, seen)| is_within(REMEMBERED, seen.at_us)) {
            self.record(seen.key, (!matches!(&*seen.reason, "eof" | "eof_in_frame")).then_some(seen.at_us));
        }
        loop {
            let batch = match tokio::time::timeout(REMEMBERED, events.recv()).await {
                Ok(Ok(batch)) => batch,
                Ok(Err(RecvError::Closed)) => return,
                // A return may be among the missed events.
                Ok(Err(RecvError::Lagged(_))) | Err(_) => {
                    *self.0.lock() = HashMap::new();
                    continue;
                }
            };
            for event in batch.iter() {
                let (key, lost_us) = match event {
                    PresenceEvent::Claimed { key, .. } => (key, None),
                    PresenceEvent::LastClaimGone { key, clean } => (key, (!clean).then(wall_clock_us)),
                    _ => continue,
                };
                key.client().into_iter().for_each(|client| self.record(client, lost_us));
            }
            if self.0.lock().len() >= MACHINES_MAX {
                self.0.lock().retain(|_, lost_us| is_within(REMEMBERED, *lost_us));
            }
        }
    }

    fn record(&self, key: NodePublic, lost_us: Option<u64>) {
        let mut machines = self.0.lock();
        match lost_us.filter(|_| machines.len() < MACHINES_MAX) {
            Some(lost_us) => machines.insert(key, lost_us),
            None => machines.remove(&key),
        };
    }
}

fn is_within(time: Duration, at_us: u64) -> bool {
    wall_clock_us().saturating_sub(at_us) < whole_us(time)
}

impl Monitor {
    /// Names the missing machines, if there are any.
    pub(super) fn missing_note(&self) -> Option<Note> {
        let mut machines = self.missing.0.lock().clone();
        let (mut networks, admitting) = (self.registry.networks().all(), self.links.admitting_networks());
        networks.retain(|network| admitting.contains(&network.name()));
        let is_deleted =
            |key: &NodePublic| !networks.is_empty() && networks.iter().all(|network| network.was_reported(key) == Some(false));
        machines.retain(|key, lost_us| {
            !is_deleted(key)
                && is_within(REMEMBERED, *lost_us)
                && !is_within(GRACE, *lost_us)
                && !self.view.has_valid_claim(&(*key).into())
        });
        let name = |key: &NodePublic| match self.registry.networks().machine(key, None) {
            Some(machine) if !machine.name.is_empty() => (false, machine.name.into()),
            _ => (true, format!("{:.16}…", key.to_text())),
        };
        let mut names: Vec<(bool, String)> = machines.keys().map(name).collect();
        names.sort_unstable();
        let mut list = Vec::from_iter(names.iter().take(NAMES_MAX).map(|(_, name)| name.as_str())).join(", ");
        list += if names.len() > NAMES_MAX { ", …" } else { "" };
        let (who, has) = match names.len() {
            0 => return None,
            1 => ("1 machine".to_owned(), "has lost its connection in the last ten minutes, and has"),
            count => (format!("{count} machines"), "have lost their connection in the last ten minutes, and have"),
        };
        let unseen = Vec::from_iter(self.status.unseen().into_iter().map(|node| node.name)).join("`, `");
        let message = if unseen.is_empty() {
            format!("{who} {has} not returned: {list}. A sleeping laptop does that too; see `causeway client get NAME`")
        } else {
            format!("{who} of the last ten minutes may be offline, or at `{unseen}`, which this node cannot see: {list}")
        };
        Some(Note { code: "machines_missing".to_owned(), message })
    }
}
