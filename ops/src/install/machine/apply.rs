//! `causeway machine apply` and `diff`: compare a fleet of machines with what Terraform declares, and converge it.
//!
//! `survey` reads the servers, `plan` decides without I/O, `checks` tries what it can, `converge` orders the steps of `installer`, and
//! `drift` only reports. A node's identity is the file `birth` on its server, so the route to that server can change freely.

mod adoption;
mod checks;
pub(crate) mod converge;
pub(crate) mod desired;
pub(crate) mod drift;
mod installer;
mod key_history;
pub(crate) mod link;
mod plan;
pub(crate) mod previous;
mod settings;
mod survey;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use survey::Found;
