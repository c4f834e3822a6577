//! Everything that sends DERP clients to another node (`docs/reference/failover.md`).
//!
//! `survey` gathers the [facts](facts::Facts), `decide` is the pure decision, and `task` is the one task that acts on it.
//! Nothing else opens or closes the DERP listener.

mod backoff;
mod decide;
mod drain;
mod facts;
mod held;
mod listeners;
mod pressure;
mod returns;
mod room;
mod slot;
mod snapshot;
mod stop;
mod survey;
mod task;
mod trial;

use std::time::Duration;

pub(super) use listeners::Listeners;
pub(super) use stop::Stopper;
pub(super) use survey::Surveyor;
pub(super) use task::Parts;

/// The additional logins per second that moving clients may cause on other nodes.
const LOGINS_PER_SECOND: u64 = 200;

/// The time that moving this many clients takes at `LOGINS_PER_SECOND`.
const fn time_to_move(clients: usize) -> Duration {
    Duration::from_millis(clients as u64 * 1000 / LOGINS_PER_SECOND)
}
