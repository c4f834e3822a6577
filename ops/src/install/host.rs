//! Runs a node whose files are in place.

pub(crate) mod eviction;
pub mod leash;
pub mod process;
pub(crate) mod programs;
pub mod service;
pub mod supervisor;
