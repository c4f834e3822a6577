//! The command line: `args` parses it, and `commands` runs it.

pub(crate) mod args;
pub(crate) mod commands;
