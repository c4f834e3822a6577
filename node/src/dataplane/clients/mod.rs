//! The local clients: their connections by key, which one is active and live, and who is notified when a peer disconnects.

mod behind_derpers;
mod clones;
pub(crate) mod connection;
mod departed;
pub(crate) mod doctors;
pub(crate) mod events;
pub(crate) mod limits;
mod liveness_checks;
pub(crate) mod metrics;
pub(crate) mod pace;
pub(crate) mod peer_gone;
pub(crate) mod proven;
pub(crate) mod refusals;
pub(crate) mod registry;
pub(crate) mod set;
pub(crate) mod traffic;
mod watchers;

pub(crate) use connection::{ClientConnection, CloseReason};
pub use connection::{ClientFacts, Delivery};
pub(crate) use connection::{ReturnPlan, Software};
pub(crate) use departed::NotKept;
pub(crate) use limits::ClientLimits;
pub(crate) use registry::{RegisterError, RegistryParts};
pub use registry::{Registration, Registry};
pub(crate) use watchers::{Announce, TooManyWatchers};
