//! `causeway machine apply`, `diff` and `destroy`: compare a fleet of machines with what Terraform declares, and converge it.
//!
//! `survey` reads the servers, `ownership` and `plan` decide what to do without I/O, and `checks` tests the plan on the servers.
//! Then `announce` prints the plan, `converge` runs the steps of `installer` in order, and `verify` confirms the result. `drift`
//! only reports differences.
//!
//! All state that one apply needs from an earlier one is stored on the servers. The file `birth` holds a node's name and
//! generation, so a node is recognised even if its server's "route" (its SSH host, port, user and host key) changes. The
//! `inventory` file "marks" a server with the Terraform configuration that owns it, and lists the routes to the fleet's other
//! servers.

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
