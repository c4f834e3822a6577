//! `causeway machine apply`, `diff` and `destroy`: compare a fleet of machines with what Terraform declares, and converge it.
//!
//! `survey` reads the servers, `ownership` and `plan` decide without I/O, `checks` tries what it can, `announce` says what will happen,
//! `converge` orders the steps of `installer`, and `verify` confirms the result. `drift` only reports.
//!
//! The servers hold all that one apply must know of an earlier one. A node's identity is the file `birth`, so the route to its server can
//! change freely, and the `inventory` names the server's fleet and the routes to the other servers.

mod admission;
mod adoption;
mod announce;
mod checks;
pub(crate) mod converge;
pub(crate) mod desired;
pub(crate) mod destroy;
pub(crate) mod drift;
mod enforce;
mod found;
mod installer;
mod inventory;
mod key_history;
pub(crate) mod link;
mod membership;
mod ownership;
mod plan;
mod programs;
mod revocations;
mod scope;
mod server;
mod settings;
mod survey;
mod verify;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use found::Found;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use inventory::Inventory;
pub(crate) use scope::Owner;
