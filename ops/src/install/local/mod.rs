//! Nodes as `causewayd` processes on this machine, for `causeway local`, `dev` and `demo`.

#[cfg(target_os = "linux")]
pub(crate) mod background;
pub(crate) mod membership;
#[cfg(target_os = "linux")]
pub(crate) mod node;
#[cfg(target_os = "linux")]
pub(crate) mod prepare;
pub(crate) mod spec;
