//! The durable Raft log.

mod disk;
mod syncs;

pub(crate) use disk::LogError;
pub(crate) use disk::{Appended, DiskLog};
