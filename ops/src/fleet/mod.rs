//! Fleets of `causewayd` processes on one machine: what `causeway dev`, `causeway local` and `causeway demo` share.
//!
//! [`layout`] says where files are, [`spec`] what a node is told, [`prepare`] makes both exist, [`process`] starts, knows and ends
//! processes, [`leash`] ties their life to somebody else's, [`node`] puts these together for one node, [`supervisor`] restarts it, [`ready`] is what the running
//! fleet tells others, [`sweeper`] takes all down, [`health`] forms the fleet and waits until it is well, and
//! [`members`] keeps a formed one in line with the nodes there are. [`release`] and [`mesh_key`] are what it gets anew while it runs.

#[cfg(target_os = "linux")]
pub mod dev;
#[cfg(target_os = "linux")]
pub(crate) mod eviction;
pub(crate) mod formation;
pub mod layout;
#[cfg(target_os = "linux")]
pub mod leash;
#[cfg(target_os = "linux")]
pub mod local;
pub mod members;
pub mod mesh_key;
#[cfg(target_os = "linux")]
pub mod node;
#[cfg(target_os = "linux")]
pub mod prepare;
#[cfg(target_os = "linux")]
pub mod process;
pub mod progress;
pub mod ready;
pub mod release;
pub(crate) mod roster;
pub mod spec;
#[cfg(target_os = "linux")]
pub mod supervisor;
#[cfg(target_os = "linux")]
pub mod sweeper;

pub use crate::released::health;
