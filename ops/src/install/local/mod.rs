//! Nodes as `causewayd` processes on this machine, for `causeway local`, `dev` and `demo`.

#[cfg(target_os = "linux")]
pub mod background;
#[cfg(target_os = "linux")]
pub(crate) mod eviction;
pub(crate) mod layout;
#[cfg(target_os = "linux")]
pub mod leash;
pub(crate) mod membership;
#[cfg(target_os = "linux")]
pub mod node;
#[cfg(target_os = "linux")]
pub mod prepare;
#[cfg(target_os = "linux")]
pub mod process;
pub mod ready;
pub mod spec;
#[cfg(target_os = "linux")]
pub mod supervisor;
