//! Makes a fleet as it is declared, for Terraform's provider and `causeway machine apply`.
//!
//! `observe` reads the servers and the fleet, without changing them. `steps` turns the declaration and that observation into an
//! ordered list, without I/O, and `execute` runs that list. All three reach a server through `host`, which is implemented for SSH
//! and for a local directory.
//!
//! All state that one apply needs from an earlier one is stored on the servers. The file `birth` holds a node's name and
//! generation, so a node is recognised even if its server's "route" (its SSH host, port, user and host key) changes. The
//! `inventory` file "marks" a server with the Terraform configuration that owns it, and lists the routes to the fleet's other
//! servers.

mod admission;
pub(crate) mod desired;
pub(crate) mod destroy;
pub(crate) mod execute;
pub(crate) mod fleet;
mod found;
pub(crate) mod host;
mod inventory;
mod key_history;
pub(crate) mod link;
mod membership;
pub(crate) mod observe;
mod ownership;
mod plan;
mod policy;
pub(crate) mod scope;
mod server;
pub(crate) mod step;
pub(crate) mod steps;
mod survey;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod verify;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use found::Found;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use inventory::Inventory;
pub(crate) use inventory::Owner;
