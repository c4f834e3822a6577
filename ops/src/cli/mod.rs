//! The command line. Its public types are the released ones, which lack the newer commands and flags of [`Invocation`].

pub(crate) mod args;
pub(crate) mod commands;

pub use crate::released::cli::*;
