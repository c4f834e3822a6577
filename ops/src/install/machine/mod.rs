//! Nodes on machines that are reached by SSH: `causeway machine`, which Terraform calls. Only `here` runs on the machine itself.

pub(crate) mod apply;
pub mod fleet;
#[cfg(target_os = "linux")]
pub mod here;
pub(crate) mod remote;
pub(crate) mod removal;
pub mod spec;
pub mod ssh;
pub(crate) mod staging;
pub mod voucher;
