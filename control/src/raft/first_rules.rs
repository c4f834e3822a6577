//! The validation rules that nodes of release 0.1.0 check while applying their log. Fleets at feature level 1, and all logs
//! written at that level, must always be applied with exactly these rules. Do not change this file or the functions that it
//! calls. New rules are checked by the leader, in `fleet/checked.rs`.

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command as Kind;

use super::fleet_state::{FleetState, check_record};
use super::map_settings;
use crate::presence::OWNERS_MAX;

impl FleetState {
    /// Checks whether a command may be applied. `is_fenced` identifies dead nodes, whose names may be taken over.
    ///
    /// # Errors
    /// The reason for the refusal, worded for the proposer.
    pub(crate) fn check_by_first_rules(&self, command: &Kind, is_fenced: impl Fn(NodeId) -> bool) -> Result<(), String> {
        match command {
            Kind::Presence(_) => Err("presence is not the fleet's state".to_owned()),
            Kind::FormFleet(_) if !self.fleet_id.is_empty() => Err(format!("the fleet {} is formed already", self.fleet_id)),
            Kind::PutNode(put) => self.check_node(&put.record.clone().unwrap_or_default(), is_fenced),
            Kind::GrowFleet(grow) if !self.can_grow(grow) => Err("only a fleet of one takes other settings".to_owned()),
            Kind::EvictNode(v1::EvictNode { node_id, .. }) => {
                let id = NodeId(*node_id);
                let known = self.nodes.contains_key(&id) || self.evicted.contains_key(&id);
                if known { Ok(()) } else { Err(format!("node {id} is not in the fleet")) }
            }
            Kind::SetDerpMap(set) => map_settings::check(&set.settings.clone().unwrap_or_default()),
            Kind::ListNode(v1::ListNode { node_id, listed: true }) if !self.derp_map.may_list(NodeId(*node_id), &self.nodes) => {
                let id = NodeId(*node_id);
                Err(format!("node {id} is not in the fleet, or another node is listed under its name"))
            }
            Kind::FormFleet(_) | Kind::GrowFleet(_) | Kind::ListNode(_) | Kind::DropRegion(_) | Kind::RaiseLevel(_) => Ok(()),
            // These commands belong to later feature levels.
            Kind::PutSecret(_)
            | Kind::DropSecret(_)
            | Kind::GrantLease(_)
            | Kind::EndLease(_)
            | Kind::NoteOrder(_)
            | Kind::PutPolicyPart(_)
            | Kind::CommitPolicy(_) => Ok(()),
        }
    }

    fn check_node(&self, record: &v1::NodeRecord, is_fenced: impl Fn(NodeId) -> bool) -> Result<(), String> {
        let id = check_record(record).map_err(|reason| format!("the node's record is malformed: {reason}"))?;
        if self.fleet_id.is_empty() {
            return Err("the fleet is not formed yet".to_owned());
        }
        if self.evicted.contains_key(&id) {
            return Err(format!("node {id} is evicted"));
        }
        if let Some(namesake) = self.namesakes(record).find(|other| !is_fenced(*other)) {
            return Err(format!("the name `{}` is taken by node {namesake}", record.name));
        }
        match self.nodes.get(&id) {
            Some(known) if known.public_key != record.public_key => Err(format!("node {id} is pinned to another public key")),
            Some(_) => Ok(()),
            None if self.join_closed => Err("joining is closed".to_owned()),
            None if self.nodes.len() >= OWNERS_MAX => Err(format!("the fleet has {OWNERS_MAX} nodes already")),
            None => Ok(()),
        }
    }
}
