//! Converts the setup of an upstream derper to a node's configuration (`docs/operations/from-derper.md`).
//!
//! [`flags`] parses derper's command line. [`convert`] turns it, with the files and variables that it names, into a
//! configuration, and reports how each flag was converted. Nothing here writes a file.

pub mod command_line;
pub mod convert;
pub mod flags;
pub(crate) mod image;
mod known;
mod mappings;

pub use convert::{Fate, Imported, Note, Options};
pub use flags::Flags;
