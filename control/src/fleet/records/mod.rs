//! The record store: tokens, tunnel invitations, the setting that enables tunnels, relay certificates and policy keys.
//!
//! All are entries of one replicated list, which the schema calls secrets. The store reads the state that Raft has applied, and builds
//! the commands that change it. Its callers authorise and commit those.

mod backup;
pub(crate) mod placement;
pub(crate) mod record;
mod store;
pub(crate) mod tokens;
pub(crate) mod tunnels;
mod watch;

pub(crate) use store::RecordStore;
pub(crate) use watch::RecordWatch;
