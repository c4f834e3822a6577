//! Types and signatures of earlier releases, as adapters. Working code only re-exports them.

pub mod cli;
pub mod command;
pub mod connect;
#[cfg(target_os = "linux")]
pub(crate) mod dev;
pub mod health;
pub(crate) mod operator;

/// The steps of the demo.
#[cfg(target_os = "linux")]
pub mod tour {
    pub use crate::commands::demo::tour::run;
}
