//! The protocols that the node serves, one folder each. `server::protocol` defines their interface to the node.

pub(crate) mod derp;
pub(crate) mod enrolment;
#[cfg(test)]
pub(crate) mod pigeon;
pub(crate) mod quicpipe;
pub(crate) mod stun;
pub(crate) mod turbo;
pub(crate) mod tx3;
