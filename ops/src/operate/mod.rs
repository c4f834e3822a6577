//! Changes a running fleet: its members, policy, keys and release.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod dependents;
pub(crate) mod drain;
pub(crate) mod enrol;
pub(crate) mod formation;
pub(crate) mod invitations;
pub(crate) mod leave;
pub(crate) mod members;
pub(crate) mod mesh_key;
pub(crate) mod policy;
pub(crate) mod relay_key;
pub(crate) mod release;
pub(crate) mod restart;
pub(crate) mod rollout;
pub(crate) mod roster;
pub(crate) mod tokens;
