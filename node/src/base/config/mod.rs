//! The tools by which a node's configuration is declared, read and checked. What can be configured stands beside its owner, in a
//! `config.rs`; the sum of it is `app/settings.rs`.
//!
//! `section!` declares a section, [`load`] reads the text, a [`Check`] collects everything that is wrong with it.

mod check;
mod error;
#[cfg(test)]
pub(crate) mod example;
mod files;
mod networks;
mod section;
mod text;

pub use check::{Check, Listening};
pub(crate) use check::{as_dialled, has_authority, optional_path};
pub use error::{ConfigError, Problem};
pub(crate) use files::Files;
pub use networks::Cidr;
pub use section::{Declaration, Declared, Field, Section};
pub(crate) use section::{plain, section};
pub use text::{load, parse};
pub(crate) use text::{parse_with_table, read, without_credentials};
