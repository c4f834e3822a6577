//! Sends DERP Health frames, which report a problem to a client's user. A client shows only the last one, so a problem with its
//! own key takes precedence over a problem with the node.

use std::collections::HashMap;

use causeway_proto::derp::frame::Frame;
use causeway_proto::key::NodePublic;

use super::Registry;
use crate::dataplane::clients::ClientConnection;

/// The current problems. This lock is taken before that of a registry shard.
#[derive(Debug, Default)]
pub(super) struct Notices {
    of_node: &'static str,
    of_keys: HashMap<NodePublic, &'static str>,
}

impl Notices {
    fn frame_for(&self, key: &NodePublic) -> Frame {
        Frame::Health { problem: (*self.of_keys.get(key).unwrap_or(&self.of_node)).to_owned() }
    }
}

impl Registry {
    /// Reports a problem to all clients, also to those that log in later. An empty one withdraws it.
    pub(crate) fn notify_all(&self, problem: &'static str) {
        let mut notices = self.notices.lock();
        notices.of_node = problem;
        for connection in self.connections() {
            // A connection that refuses the frame is closed.
            let _refused = connection.send(notices.frame_for(&connection.facts.key));
        }
    }

    /// Reports a problem to the connections of `key`, or withdraws it.
    pub(in crate::dataplane::clients) fn notify_key(&self, key: NodePublic, problem: Option<&'static str>) {
        let mut notices = self.notices.lock();
        match problem {
            Some(problem) => notices.of_keys.insert(key, problem),
            None => notices.of_keys.remove(&key),
        };
        self.send_to_key(&key, &notices.frame_for(&key));
    }

    /// Reports the node's problem to a connection that has just been registered.
    pub(super) fn notify_new(&self, connection: &ClientConnection) {
        let notices = self.notices.lock();
        if !notices.of_node.is_empty() && !connection.facts.is_derper {
            let _refused = connection.send(notices.frame_for(&connection.facts.key));
        }
    }
}
