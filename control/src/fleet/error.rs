//! The control plane's errors: why it cannot start, why it must stop, and why an operator's request failed.

use causeway_proto::id::Epoch;
use causeway_rpc::naming::NotOneNode;
use causeway_rpc::not_applied::not_applied;

use crate::base::epoch::EpochError;
use crate::base::identity::NodeKeyError;
use crate::base::level::TooNew;
use crate::fleet::data_dir::DataDirError;

/// Why the control plane cannot start. Each message says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory is in use, belongs to another node, or is unusable.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The identity key is unusable.
    #[error(transparent)]
    NodeKey(#[from] NodeKeyError),
    /// The epoch counter is unusable.
    #[error(transparent)]
    Epoch(#[from] EpochError),
    /// A newer release wrote Raft's log or snapshot.
    #[error(transparent)]
    Raft(#[from] crate::raft::OpenError),
    /// Every seed that answers has another mesh key.
    #[error(
        "mesh_key_file: wrong mesh key, every seed that answers has another (fingerprint of ours: {ours}, of theirs: {theirs}); put the fleet's mesh key into this file, or correct `discovery` if the seeds are another fleet's nodes"
    )]
    WrongMeshKey {
        /// Fingerprint of our mesh key.
        ours: String,
        /// Fingerprint of the seeds' mesh key, or the reason why it is unknown.
        theirs: String,
    },
    /// Peers can reach another process with this node's identity.
    #[error(
        "this node is already running on another machine, from which its data directory was copied: stop that process first, or give this copy an empty data directory"
    )]
    AlreadyRunning,
    /// The fleet has evicted this node.
    #[error("{}", Fatal::Evicted)]
    Evicted,
    /// A setting cannot be used.
    #[error("{field}: {expected}")]
    Config {
        /// The configuration field.
        field: &'static str,
        /// A description of the expected value.
        expected: String,
    },
}

/// Why the process must stop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fatal {
    /// Another process runs under this node's identity with a higher epoch.
    #[error(
        "another process runs as this node (epoch {theirs}, ours is {ours}): its data directory was copied; stop one of the two, and give the copy an empty data directory"
    )]
    OwnEpochSuperseded {
        /// This process's epoch.
        ours: Epoch,
        /// The epoch seen at a peer.
        theirs: Epoch,
    },
    /// The fleet has evicted this node.
    #[error(
        "this node was evicted from the fleet: to return as a new node that keeps its certificate and usage records, run `causeway join` with a new token, or if it has seeds in `[discovery]`, create the empty file `identity/rejoin` in its data directory and start it"
    )]
    Evicted,
    /// The fleet's feature level is higher than this release supports.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// An operator has run `causeway node rejoin`, which the next start completes.
    #[error("this node must restart to rejoin the fleet")]
    Rejoining,
}

/// Why an operator's request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The request is invalid. The message says what was expected.
    #[error("{0}")]
    Invalid(String),
    /// The requested object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request would cause harm or conflicts with the current state. The message gives the reason and the remedy.
    #[error("{0}")]
    Refused(String),
    /// The request is not possible in the fleet's current state. The message gives the reason.
    #[error("{0}")]
    Unavailable(String),
    /// The request did not complete in time, and its outcome is unknown.
    #[error("{0}")]
    TimedOut(String),
    /// The change was certainly not applied, and may succeed if it is retried.
    #[error("{0}")]
    NotApplied(String),
}

impl From<NotOneNode> for AdminError {
    fn from(error: NotOneNode) -> Self {
        match error {
            NotOneNode::None(why) => Self::NotFound(why),
            NotOneNode::Several(why) => Self::Invalid(why),
        }
    }
}

impl From<AdminError> for tonic::Status {
    fn from(error: AdminError) -> Self {
        let message = error.to_string();
        match error {
            AdminError::Invalid(_) => Self::invalid_argument(message),
            AdminError::NotFound(_) => Self::not_found(message),
            AdminError::Refused(_) => Self::failed_precondition(message),
            AdminError::Unavailable(_) => Self::unavailable(message),
            AdminError::TimedOut(_) => Self::deadline_exceeded(message),
            AdminError::NotApplied(_) => not_applied(message),
        }
    }
}
