//! Utilities that all commands share: errors, output, files, signals and certificates.

pub(crate) mod ca;
pub(crate) mod failure;
pub(crate) mod files;
pub(crate) mod layout;
pub(crate) mod map_file;
pub(crate) mod output;
pub(crate) mod platform;
pub(crate) mod poll;
pub(crate) mod progress;
pub(crate) mod prompt;
pub(crate) mod quote;
pub(crate) mod reported;
pub(crate) mod short_key;
pub(crate) mod signals;
pub(crate) mod stdio;
pub(crate) mod text;
pub(crate) mod values;
pub(crate) mod web;
