//! The DERP map of the fleet: a pure function ([`mod@build`]) of what Raft has, so that it is the same at every node, survives restarts, and
//! is frozen while there is no quorum.
//!
//! [`keeper`] runs the grace times on the leader. [`serve`] hands the newest map to the node and keeps the last one on disk. The
//! replicated part is [`map_state`](crate::raft::map_state).

pub(crate) mod build;
pub(crate) mod keeper;
mod quarantine;
pub(crate) mod serve;
