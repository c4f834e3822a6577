//! The types that openraft is instantiated with, and its settings.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use causeway_proto::id::{BootId, Epoch};
use causeway_rpc::v1;
use openraft::{Config, ConfigError, EmptyNode, SnapshotPolicy, StepDownPolicy};
use prost::Message;

use crate::base::config::RaftProfile;

openraft::declare_raft_types!(
    /// One Raft group: commands in our own encoding, members known by their node ids only.
    pub(crate) TypeConfig: D = Command, R = Reply, Node = EmptyNode
);

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::type_config::alias::PayloadOf<TypeConfig>;
pub(crate) type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, EmptyNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// The ID of the only Raft group. It appears in paths and on the wire, so that more groups can be added.
pub(crate) const GROUP_ID: u32 = 0;

/// A command of the log: an encoded [`v1::RaftCommand`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub(crate) Bytes);

impl Command {
    pub(crate) fn new(command: v1::raft_command::Command) -> Self {
        Self(v1::RaftCommand { command: Some(command) }.encode_to_vec().into())
    }

    pub(crate) fn presence(command: &crate::presence::Command) -> Self {
        Self::new(v1::raft_command::Command::Presence(command.encode()))
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    /// A blank entry or a change of members.
    Nothing,
    /// The command took effect, now or earlier. For an owner log (one node's log of presence changes), `seq` is the last sequence
    /// number in the presence table.
    Applied {
        /// 0 for commands without a sequence.
        seq: u64,
    },
    /// The command left a gap in an owner log.
    Gap {
        /// The sequence number from which the owner must continue.
        expected_seq: u64,
    },
    /// Only a reset at this sequence number or later is accepted now.
    NeedsReset {
        /// The lowest sequence number that the reset may have.
        at_least_seq: u64,
    },
    /// The table has already seen a higher epoch of the owning node, or the same epoch from another process.
    Superseded {
        /// The highest epoch seen.
        epoch: Epoch,
        /// The process that has that epoch.
        boot_id: BootId,
    },
    /// The command was refused, for the given reason.
    Refused(String),
}

/// The openraft settings for a timing profile.
///
/// # Errors
/// None in practice: a test checks both profiles.
pub(crate) fn settings(profile: RaftProfile) -> Result<Arc<Config>, ConfigError> {
    let (heartbeat, election_min, election_max) = match profile {
        RaftProfile::Wan => (400, 1500, 2500),
        RaftProfile::Lan => (100, 500, 1000),
    };
    let config = Config {
        cluster_name: "causeway".to_owned(),
        heartbeat_interval: heartbeat,
        heartbeat_min_interval: Some(heartbeat),
        election_timeout_min: election_min,
        election_timeout_max: election_max,
        enable_pre_vote: Some(true),
        // At least twice the longest election, so that a leader in a partial partition steps down but a slow one does not.
        quorum_loss_probe_interval: Some(election_max * 5 / 2),
        // The presence table is kept in memory, so a restarted leader must be elected again before it answers.
        enable_leader_restore: Some(false),
        // Resend the log to a follower whose disk was restored from an older copy. Otherwise that follower would stop
        // the leader.
        allow_log_reversion: Some(true),
        removed_leader_step_down: StepDownPolicy::After(1000),
        max_payload_entries: 128,
        max_in_snapshot_log_to_keep: 1000,
        replication_lag_threshold: 64,
        install_snapshot_timeout: 600_000,
        // Entries hold hundreds of operations each, so snapshots are triggered by bytes instead (see `snapshot_due.rs`).
        snapshot_policy: SnapshotPolicy::Never,
        api_channel_size: Some(4096),
        api_batch_linger_ms: Some(0),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_profiles_are_valid() {
        for profile in [RaftProfile::Wan, RaftProfile::Lan] {
            settings(profile).expect("valid");
        }
    }
}
