//! Types and signatures of earlier releases, as adapters. Working code only re-exports them.

pub(crate) mod cli;
pub mod command;
pub mod connect;
#[cfg(target_os = "linux")]
pub(crate) mod dev;
pub mod health;
pub(crate) mod operator;
pub(crate) mod paths;
