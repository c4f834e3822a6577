//! Machines that are reached by SSH: `causeway machine`, which Terraform's targets for machines and clouds call.
//!
//! `spec` is what a machine shall be, `ssh` the way there, `voucher` how a new one is known, `fleet` the fleet on all of them. `host` and `service` run on the machine itself.

pub mod fleet;
#[cfg(target_os = "linux")]
pub mod host;
#[cfg_attr(not(target_os = "linux"), expect(unreachable_pub, dead_code, reason = "`host` uses and exports them"))]
mod paths;
#[cfg(target_os = "linux")]
pub mod service;
pub mod spec;
pub mod ssh;
pub mod voucher;
