//! tx3: a relay for byte streams to services behind a NAT (`tx3.md`).
//!
//! | module | holds |
//! |---|---|
//! | [`config`] | the options, and the relay's certificate |
//! | `door` | the listener, and letting everybody go |
//! | `relay` | from an accepted socket to what it is for |
//! | `access` | who may register: allow list, invitations and tokens |
//! | `rules` | who is registered, waits, and may be joined: pure |
//! | `admin` | what operators do |
//! | `identities` | the relay's certificates |
//! | `fleet` | targets and callers at other nodes |
//! | `control`, `mailbox` | one target's control stream, and what it is to say |
//! | `overview` | what clients learn about the relays and their invitation |
//! | `splice`, `pipe` | two connections joined, by the kernel where it can, and how fast |
//! | `metrics` | what is counted |

mod access;
mod admin;
pub mod config;
mod control;
mod door;
mod fleet;
mod identities;
mod mailbox;
mod metrics;
mod overview;
mod pipe;
mod relay;
mod rules;
mod served;
mod splice;
#[cfg(test)]
mod tests;

pub use access::AccessSettings;
pub use admin::Tx3Admin;
pub use door::{Tx3Door, Tx3Settings};

/// The listener's name.
pub const NAME: &str = "tx3";
