//! Delta encoding of watch heartbeats. A heartbeat omits what is unchanged since the previous one, so that its size
//! does not grow with the fleet.

use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_rpc::v1::WatchHeartbeat;
use causeway_rpc::wire::peer::Report;
use prost::{DecodeError, Message};
use tokio::time::Instant;

use crate::base::reports::Known;
use crate::base::usability::SelfReport;

/// The full contents of a node's heartbeat.
pub(super) struct State {
    pub(super) hears: Arc<[NodeId]>,
    pub(super) usability: Arc<SelfReport>,
    pub(super) health: Option<Arc<Known>>,
}

impl State {
    /// The heartbeat for a follower that has received `last`, without clock and sequence number.
    pub(super) fn since(&self, last: Option<&Self>) -> WatchHeartbeat {
        let report = self
            .health
            .as_ref()
            .map(|known| known.changes_since(last.and_then(|last| last.health.as_deref()), Instant::now().into_std()));
        let report = report.unwrap_or_default().encode_to_vec().into();
        if last.is_some_and(|last| last.hears == self.hears && last.usability == self.usability) {
            return WatchHeartbeat { unchanged: true, report, ..Default::default() };
        }
        WatchHeartbeat { hears: self.hears.iter().map(|node| node.0).collect(), report, ..self.usability.to_heartbeat() }
    }
}

/// The state accumulated from the heartbeats of one stream.
#[derive(Default)]
pub(super) struct Received {
    pub(super) hears: Vec<NodeId>,
    pub(super) usability: SelfReport,
    /// The health report, without its node and epoch.
    pub(super) health: Report,
}

impl Received {
    pub(super) fn add(&mut self, peer: NodeId, heartbeat: WatchHeartbeat) -> Result<(), DecodeError> {
        let (new, old) = (Report::decode(&*heartbeat.report)?, std::mem::take(&mut self.health));
        self.health = Report { condition: new.condition.or(old.condition), progress: new.progress.or(old.progress), ..new };
        if !heartbeat.unchanged {
            self.hears = heartbeat.hears.iter().copied().map(NodeId).collect();
            self.usability = SelfReport::from_heartbeat(peer, heartbeat);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::peer::{Condition, Progress};
    use proptest::prelude::*;

    use super::*;

    fn state((heard, reached, applied_index, doors): (u64, u64, u64, u64)) -> State {
        let condition = Condition { reaches: (0..reached).collect(), ..Condition::default() };
        let (progress, made_at) = (Progress { applied_index, ..Progress::default() }, Instant::now().into_std());
        let doors = (0..doors).map(|name| (name.to_string(), String::new())).collect();
        State {
            hears: (0..heard).map(NodeId).collect(),
            usability: Arc::new(SelfReport { doors, ..SelfReport::default() }),
            health: Some(Arc::new(Known { node: NodeId(1), epoch: 1, sequence: 1, made_at, condition, progress })),
        }
    }

    #[test]
    fn a_heartbeat_without_news_is_small_in_the_largest_fleet() {
        assert!(state((64, 64, 2, 2)).since(Some(&state((64, 64, 1, 2)))).encoded_len() < 16);
    }

    proptest! {
        #[test]
        fn the_follower_always_has_the_latest_state(steps in prop::collection::vec((0..2_u64, 0..2_u64, 0..2_u64, 0..2_u64), 1..20)) {
            let (mut received, mut last) = (Received::default(), None);
            for state in steps.into_iter().map(state) {
                received.add(NodeId(1), state.since(last.as_ref()))?;
                prop_assert_eq!((&received.hears[..], &received.usability), (&*state.hears, &*state.usability));
                let health = state.health.as_ref().map(|known| (&known.condition, known.progress));
                prop_assert_eq!(received.health.condition.as_ref().zip(received.health.progress), health);
                last = Some(state);
            }
        }
    }
}
