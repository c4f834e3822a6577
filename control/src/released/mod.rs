//! Names and signatures of earlier releases. Working code never imports this module.

mod admin;
pub(crate) mod paths;
mod presence;
mod status;
mod watch;
