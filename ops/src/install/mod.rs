//! Installs nodes: on this server, on machines over SSH, and as local processes.

pub(crate) mod apply;
pub(crate) mod config;
#[cfg(target_os = "linux")]
pub(crate) mod container;
mod daemon;
pub(crate) mod derper;
pub(crate) mod guard;
#[cfg(target_os = "linux")]
pub(crate) mod host;
pub(crate) mod import;
pub(crate) mod link;
pub(crate) mod local;
pub(crate) mod machine;
mod paths;
mod plan;
pub(crate) mod policy;
#[cfg(unix)]
pub(crate) mod provider;
pub mod ready;
#[cfg(target_os = "linux")]
pub(crate) mod setup;
pub(crate) mod upgrade;
