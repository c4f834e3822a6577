//! Nodes on machines that are reached by SSH: `causeway machine`, which Terraform calls. Only `here` runs on the machine itself.

#[cfg(target_os = "linux")]
pub(crate) mod here;
pub(crate) mod remote;
pub(crate) mod removal;
pub(crate) mod spec;
pub(crate) mod ssh;
pub(crate) mod staging;
pub(crate) mod voucher;

/// Whether Terraform has installed or adopted the node on this machine.
pub(crate) fn is_managed_by_terraform() -> bool {
    std::path::Path::new(super::paths::BIRTH).exists()
}
