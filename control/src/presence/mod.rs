//! Presence: which node holds which client key (`architecture.md` section 1).
//!
//! Only the node that holds a client, its *owner*, may claim it, and does so in its [`OwnerLog`]. Prefixes of that log reach
//! every node over watch streams and through Raft. [`Table`] is the state that Raft has applied. [`PresenceView`] holds the
//! longest prefix known from either path, and answers all routing lookups.
//!
//! This module is deterministic: it performs no I/O, reads no clock and lets no hash map's iteration order affect its events.

#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod clone_alarm;
#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod fence;
#[doc(hidden)]
pub mod gone;
mod limits;
mod log_identity;
#[doc(hidden)]
pub mod owner_log;
#[doc(hidden)]
pub mod prefer;
mod spaces;
#[doc(hidden)]
pub mod table;
mod unpack;
#[doc(hidden)]
pub mod view;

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
pub use view::{EventBatch, IngestError, OwnerStatus, PresenceCounts, PresenceEvent, PresenceView, WatchInput};
