//! The fleet's DERP map. It is a pure function ([`mod@build`]) of the Raft state, so it is the same at every node, survives
//! restarts, and does not change while there is no quorum.
//!
//! [`keeper`] applies the grace periods on the leader. [`serve`] hands the newest map to the node and keeps the last one on
//! disk. The replicated part is [`map_state`](crate::raft::map_state).

pub(crate) mod build;
pub(crate) mod keeper;
mod quarantine;
pub(crate) mod serve;
