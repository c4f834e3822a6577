//! Where a node's program and files are on a machine.

/// The node's program.
pub(crate) const PROGRAM: &str = "/usr/bin/causewayd";
/// The node's configuration.
pub(crate) const CONFIG: &str = "/etc/causeway/causewayd.toml";
/// The fleet's mesh key.
pub(crate) const MESH_KEY: &str = "/etc/causeway/mesh.key";
/// The nonce that a cloud machine has instead of the mesh key, until it is enrolled.
pub(crate) const NONCE: &str = "/etc/causeway/nonce";
/// The mesh addresses of the other nodes.
pub(crate) const SEEDS: &str = "/etc/causeway/seeds.json";
/// The IDs of the nodes that `causeway machine` has created in this fleet.
pub(super) const ROSTER: &str = "/etc/causeway/roster.json";
/// The Terraform configuration that manages this server, and the routes to the other servers of its fleet.
pub(super) const INVENTORY: &str = "/etc/causeway/inventory.json";
/// The digest of the release that Terraform has installed, and that of its programs.
pub(super) const RELEASE_RECORD: &str = "/etc/causeway/release.sha256";
/// The settings for which an apply has begun to restart the node.
pub(super) const PENDING: &str = "/etc/causeway/pending-restart";
/// Where a node keeps the mesh key that it was enrolled with.
pub(super) const ENROLLED_MESH_KEY: &str = "/var/lib/causeway/mesh.key";
/// The name and generation of the node that Terraform has installed or adopted. It is written before the node's data.
pub(super) const BIRTH: &str = "/etc/causeway/birth";
/// The configuration that a node had when Terraform adopted it.
pub(super) const ADOPTED: &str = "/etc/causeway/adopted.toml";
/// The digests of the fleet's mesh keys, oldest first.
pub(super) const KEY_HISTORY: &str = "/etc/causeway/key-history";
/// The SSH keys that Terraform has authorised on a cloud machine.
pub(super) const SSH_KEYS: &str = "/etc/causeway/ssh-keys";
/// The directory for the settings of `causeway link`. It is not below /etc/causeway, which a node on this machine can read.
pub(super) const LINK_SETTINGS: &str = "/etc/causeway-link";
/// The node's data directory.
pub(crate) const DATA: &str = "/var/lib/causeway";
