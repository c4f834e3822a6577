//! The operator's side of Causeway: the `causeway` command line, and the fleets that it runs.
//!
//! | module | job |
//! | --- | --- |
//! | `args`, `commands`, `output` | parse a command line, run it, and print the result |
//! | `connection`, `api`, `monitor` | connect to a node, call it, and read a whole fleet with failover |
//! | `fleet`, `machine` | run nodes as local processes, and on machines over SSH |
//! | `setup`, `token` | set up the node on this machine, and call a fleet with a join or link token |
//! | `derper`, `policy`, `guard` | read a derper's flags and policy files, and check Terraform plans |
//! | `released` | the adapters behind [`cli`], [`command`] and [`connect`] |

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "helpers of the commands that need Linux"))]

mod api;
mod args;
pub mod ca;
mod commands;
mod connection;
#[cfg(target_os = "linux")]
pub mod demo;
pub mod derper;
mod doctor;
mod drain;
pub mod failure;
pub mod fleet;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzz;
pub mod guard;
mod headscale;
pub mod machine;
mod map_file;
mod monitor;
pub mod output;
mod platform;
mod policy;
mod quote;
mod released;
#[cfg(target_os = "linux")]
mod setup;
mod tailscale;
pub mod text;
mod token;
mod ui;
mod web;

pub use released::{cli, command, connect};

/// A client of the operator API, which signs changes to the fleet if it has an operator's certificate.
pub mod operator {
    pub use crate::api::identity;
    pub use crate::released::operator::Operator;
}

/// The release, and the commit it was built from if that is known, such as `0.1.0+96b31bc`; `-dirty` behind it: with changes.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
