//! The protocols that the node serves, one folder each. `server::protocol` defines their interface to the node.

pub mod derp;
pub(crate) mod enrolment;
#[cfg(test)]
pub mod pigeon;
pub(crate) mod quicpipe;
pub mod stun;
pub(crate) mod turbo;
pub(crate) mod tx3;
