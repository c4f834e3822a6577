//! Nodes as `causewayd` processes on this machine, for `causeway local`, `dev` and `demo`.

#[cfg(target_os = "linux")]
pub mod background;
pub(crate) mod membership;
#[cfg(target_os = "linux")]
pub mod node;
#[cfg(target_os = "linux")]
pub mod prepare;
pub mod spec;
