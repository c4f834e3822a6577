//! The client of the operator API: connects to a node, calls it, and resolves names.

pub(crate) mod api;
pub(crate) mod connection;
pub(crate) mod listing;
pub(crate) mod machines;
pub(crate) mod monitor;
pub(crate) mod names;
pub(crate) mod person;
mod retry;
pub(crate) mod token;
