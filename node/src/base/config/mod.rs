//! Tools to declare, read and validate a node's configuration.
//!
//! Each section is declared in a `config.rs` beside the code that uses it, and `app/settings.rs` combines them all. `section!`
//! declares a section, [`load`] reads the file, and a [`Check`] collects all of its problems.

mod check;
mod error;
#[cfg(test)]
pub(crate) mod example;
mod files;
mod networks;
mod ran_open;
mod section;
mod text;

pub(crate) use check::{Check, Listening};
pub(crate) use check::{EVERYBODY, as_dialled, has_authority, optional_path};
pub(crate) use error::{ConfigError, Problem};
pub(crate) use files::Files;
pub(crate) use networks::Cidr;
pub(crate) use ran_open::RanOpen;
pub use section::{Declaration, Declared};
pub(crate) use section::{Field, Section};
pub(crate) use section::{plain, section};
pub(crate) use text::load;
pub use text::parse;
pub(crate) use text::{parse_with_table, read, without_credentials};
