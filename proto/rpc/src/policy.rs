//! The limits and names for policies and backups that nodes and the CLI share.

use std::time::Duration;

use crate::wire::policy::{Content, File};

/// The largest policy, with its files.
pub const POLICY_LEN_MAX: usize = 16 << 20;
/// The largest message that carries a policy or a backup.
pub const MESSAGE_LEN_MAX: usize = POLICY_LEN_MAX + (4 << 20);
/// The time limit for replicating a policy or a backup.
pub const REPLICATION_TIMEOUT: Duration = Duration::from_secs(300);
/// Precedes the name of an embedded file in a policy's TOML.
pub const EMBEDDED: &str = "fleet:";

/// The kinds of backup items that belong to the fleet rather than to a node.
pub const POLICY_ITEM: &str = "policy";
pub const TUNNELS_ITEM: &str = "tunnels";
pub const LINKS_ITEM: &str = "link tokens";
/// The kinds of backup items that belong to a node.
pub const CERTIFICATE_ITEM: &str = "certificate";
pub const SETUP_ITEM: &str = "setup";
pub const SETUP_VERSION: u32 = 1;

/// The label that derives the sealing key from the mesh key. Changing it makes all previously sealed data
/// unreadable.
pub const SEALING_LABEL: &[u8] = b"causeway fleet secrets v1";

/// The associated data of a sealed backup item.
#[must_use]
pub fn item_purpose(kind: &str, node: &str) -> String {
    format!("backup/{kind}/{node}")
}

/// Checks the size of a policy with its files.
///
/// # Errors
/// States the limit.
pub fn check_len(len: usize) -> Result<(), String> {
    if len <= POLICY_LEN_MAX {
        return Ok(());
    }
    Err(format!("the policy is too large: the limit is {} MiB, including its files", POLICY_LEN_MAX >> 20))
}

impl Content {
    #[must_use]
    pub fn file(&self, name: &str) -> Option<&File> {
        self.files.iter().find(|file| file.name == name)
    }

    /// The file that `fleet:NAME` refers to.
    #[must_use]
    pub fn embedded(&self, reference: &str) -> Option<&File> {
        self.file(reference.strip_prefix(EMBEDDED)?)
    }
}
