//! One answer in the diagnosis of a client: a cause, its explanation and the next step.

use serde::Serialize;

use crate::base::output::one_line;

/// The cause of a client's problem. The serialised names are stable, and `troubleshooting.md` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    Expired,
    Unlisted,
    Refused,
    NodeUnanswered,
    MapOutdated,
    Disconnected,
    NeverSeen,
    ExpiryUnknown,
    Displaced,
    Silent,
    Budget,
    Limit,
    Loss,
    NodeLoss,
    NodeUplink,
    Uplink,
    Downlink,
    Distance,
    Unmeasured,
    None,
}

#[derive(Debug, Serialize)]
pub(crate) struct Answer {
    pub(super) cause: Cause,
    pub(crate) message: String,
    pub(crate) next_step: String,
}

impl Answer {
    /// Takes whole sentences, which may contain untrusted text.
    pub(super) fn new(cause: Cause, message: &str, next_step: &str) -> Self {
        Self { cause, message: one_line(message), next_step: one_line(next_step) }
    }
}
