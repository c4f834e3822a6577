//! Installs nodes: on this server, on machines over SSH, and as local processes.

pub mod derper;
pub mod guard;
pub(crate) mod local;
pub mod machine;
#[cfg(target_os = "linux")]
pub(crate) mod setup;
pub(crate) mod upgrade;
