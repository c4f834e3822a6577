//! The command line. The public types are kept for compatibility with earlier releases, so they lack the newer commands and flags
//! of [`Invocation`].

pub(crate) mod args;
pub(crate) mod commands;

pub use crate::released::cli::*;
