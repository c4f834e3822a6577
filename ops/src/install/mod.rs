//! Installs nodes: on this server, on machines over SSH, and as local processes.

pub(crate) mod config;
#[cfg(target_os = "linux")]
pub(crate) mod container;
mod daemon;
pub mod derper;
pub mod guard;
#[cfg(target_os = "linux")]
pub(crate) mod host;
pub(crate) mod import;
pub(crate) mod link;
pub(crate) mod local;
pub(crate) mod machine;
#[cfg_attr(not(target_os = "linux"), expect(unreachable_pub, reason = "`machine::here` exports them"))]
mod paths;
mod plan;
pub(crate) mod policy;
pub mod ready;
#[cfg(target_os = "linux")]
pub(crate) mod setup;
pub(crate) mod upgrade;
