//! The local clients: their connections by key, which one is active and live, and who is notified when a peer disconnects.

mod behind_derpers;
mod clones;
pub mod connection;
mod departed;
pub(crate) mod doctors;
pub mod events;
pub mod limits;
mod liveness_checks;
pub mod metrics;
pub mod pace;
pub mod peer_gone;
pub mod proven;
pub(crate) mod refusals;
pub mod registry;
pub mod set;
pub mod traffic;
mod watchers;

pub use connection::{ClientConnection, ClientFacts, CloseReason, Delivery};
pub(crate) use connection::{ReturnPlan, Software};
pub use departed::NotKept;
pub use limits::ClientLimits;
pub use registry::{RegisterError, Registration, Registry, RegistryParts};
pub use watchers::{Announce, TooManyWatchers};
