//! Where a node's program and files are on a machine.

/// The node's program.
pub const PROGRAM: &str = "/usr/bin/causewayd";
/// Its configuration.
pub const CONFIG: &str = "/etc/causeway/causewayd.toml";
/// The fleet's mesh key.
pub const MESH_KEY: &str = "/etc/causeway/mesh.key";
/// What a machine of a cloud has in its place, until it is enrolled.
pub const NONCE: &str = "/etc/causeway/nonce";
/// Mesh ports of the others.
pub const SEEDS: &str = "/etc/causeway/seeds.json";
/// The IDs of the nodes that `causeway machine` has created in this fleet.
pub(super) const ROSTER: &str = "/etc/causeway/roster.json";
/// Its data.
pub const DATA: &str = "/var/lib/causeway";
