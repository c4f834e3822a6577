//! Names and signatures of earlier releases. Working code never imports this module.

mod admin;
mod presence;
mod status;
mod watch;
