//! The operator's side of Causeway: the `causeway` command line, and the fleets it runs on one machine.
//!
//! `cli` is what can be typed, `command` does it, `derper` knows how stock derpers are run, `connect` reaches a node's operator API, `text` reads files that people wrote, `guard` judges plans of Terraform, `output` prints, and `fleet`
//! lays out, starts, watches and stops nodes as processes (shared by `causeway dev`, `causeway local` and `causeway demo`). `machine` does so on machines reached by SSH.
//! `monitor` reads a whole fleet with failover, for the live commands and for the web console in `ui`.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "helpers of the commands that need Linux"))]

mod api;
pub mod ca;
pub mod cli;
pub mod command;
pub mod connect;
#[cfg(target_os = "linux")]
pub mod demo;
pub mod derper;
mod doctor;
mod drain;
pub mod failure;
pub mod fleet;
pub mod guard;
mod headscale;
pub mod machine;
mod monitor;
pub mod output;
mod platform;
mod released;
mod tailscale;
pub mod text;
mod ui;
mod web;

/// A client of the operator API, which signs changes to the fleet if it has an operator's certificate.
pub mod operator {
    pub use crate::api::identity;
    pub use crate::released::operator::Operator;
}

/// The release, and the commit it was built from if that is known, such as `0.1.0+96b31bc`; `-dirty` behind it: with changes.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
