//! Reads how a stock derper is run, and says how a node does the same (`docs/operations/from-derper.md`).
//!
//! [`flags`] knows its command line, [`convert`] turns it and the files and variables it names into a configuration, and says of each
//! what became of it. Nothing here writes a file.

pub mod command_line;
pub mod convert;
pub mod flags;
pub(crate) mod image;
mod known;
mod mappings;

pub use convert::{Fate, Imported, Note, Options, Secret};
pub use flags::Flags;
pub use known::{FLAGS, VARIABLES};
