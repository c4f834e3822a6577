//! Converts the setup of an upstream derper to a node's configuration (`docs/operations/from-derper.md`).
//!
//! [`flags`] parses derper's command line. [`convert`] turns it, with the files and variables that it names, into a
//! configuration, and reports how each flag was converted. Nothing here writes a file.

pub(crate) mod command_line;
pub(crate) mod convert;
pub(crate) mod flags;
pub(crate) mod image;
pub(crate) mod known;
mod mappings;

pub(crate) use convert::{Fate, Imported, Note, Options};
pub(crate) use flags::Flags;
