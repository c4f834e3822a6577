//! tx3: a relay for byte streams to services behind a NAT (`tx3.md`).
//!
//! | module | purpose |
//! |---|---|
//! | [`config`] | the `[tx3]` options, and the relay's certificate |
//! | `door` | the listener: start, reload and drain |
//! | `relay` | accepts connections, registers targets and connects initiators to them |
//! | `access` | who may register: allow list, invitations and tokens |
//! | `rules` | registered targets, waiting initiators and their limits (pure) |
//! | `admin` | access for the operator API |
//! | `identities` | the relay's certificates |
//! | `fleet` | targets and initiators on other nodes |
//! | `control`, `mailbox` | one target's control stream and its outgoing queue |
//! | `overview` | what clients learn about the relays and their invitation |
//! | `splice`, `pipe` | rate-limited copying between two connections, in the kernel where possible |
//! | `metrics` | Prometheus metrics |

mod access;
mod admin;
pub(crate) mod config;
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

pub(crate) use access::AccessSettings;
pub(crate) use admin::Tx3Admin;
pub(crate) use door::{Tx3Door, Tx3Settings};

/// The listener's name.
pub(crate) const NAME: &str = "tx3";
