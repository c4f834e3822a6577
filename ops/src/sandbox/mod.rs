//! Disposable fleets on this machine: `causeway dev` and `causeway demo`.

pub mod demo;
pub mod dev;
pub mod sweeper;
