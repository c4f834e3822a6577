//! Presence: which node holds which client key (`architecture.md` section 1).
//!
//! Only the node that holds a client, its *owner*, may claim it, and does so in its [`OwnerLog`]. Prefixes of that log reach
//! every node over watch streams and through Raft. [`Table`] is the state that Raft has applied. [`PresenceView`] holds the
//! longest prefix known from either path, and answers all routing lookups.
//!
//! This module is deterministic: it performs no I/O, reads no clock and lets no hash map's iteration order affect its events.

pub(crate) mod clock;
pub(crate) mod clone_alarm;
pub(crate) mod command;
pub(crate) mod fence;
pub(crate) mod gone;
mod limits;
mod log_identity;
pub(crate) mod owner_log;
pub(crate) mod prefer;
mod spaces;
pub(crate) mod table;
mod unpack;
pub(crate) mod view;

pub use clock::{HybridClock, PeerClocks};
pub use clone_alarm::{CloneAlarm, CloneAlarmChange};
pub use command::{Command, DecodeCommandError};
pub use fence::{FenceMonitor, Member};
pub use gone::GoneTimers;
pub use limits::{
    CERTIFICATES_PER_OWNER_MAX, CLAIMS_PER_OWNER_MAX, CLIENTS_PER_OWNER_MAX, CONNECTION_IDS_PER_OWNER_MAX, OWNERS_MAX,
    SESSIONS_PER_OWNER_MAX, TooManyClaims, claims_max,
};
pub use log_identity::LogIdentity;
pub use owner_log::{Batch, ClaimError, OwnerLog, OwnerSnapshot, TooOld};
pub use prefer::{Candidate, Preference, Validity};
pub use spaces::PerSpace;
pub use table::{Applied, Outcome, Refusal, Table, TableEvent, TableSnapshot};
pub(crate) use unpack::{unpack_claims, unpack_log};
pub use view::feed;
pub use view::{EventBatch, IngestError, OwnerStatus, PresenceCounts, PresenceEvent, PresenceView, WatchInput};
