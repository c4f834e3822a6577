//! Disposable fleets on this machine: `causeway dev` and `causeway demo`.

#[cfg(target_os = "linux")]
pub(crate) mod demo;
#[cfg(target_os = "linux")]
pub(crate) mod dev;
pub(crate) mod options;
#[cfg(target_os = "linux")]
pub(crate) mod program;
#[cfg(target_os = "linux")]
pub(crate) mod sweeper;
