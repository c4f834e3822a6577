//! The operator-facing parts of a node: the operator API, fleet monitoring, the fleet's policy, the state of each
//! `causeway link` process, the prober and usage records.

pub(crate) mod fanout;
pub(crate) mod invitations;
pub(crate) mod links;
pub(crate) mod monitor;
pub(crate) mod operator;
pub(crate) mod policy;
pub(crate) mod prober;
mod replication;
pub(crate) mod sampler;
pub(crate) mod usage;
