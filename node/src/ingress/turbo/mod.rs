//! Turbo Tunnel: byte streams that outlive the TCP connections carrying them (`turbo.md`).
//!
//! | module | purpose |
//! |---|---|
//! | [`config`] | the `[turbo]` options |
//! | `door` | the listener: start, reload and drain |
//! | `arrival` | attaches accepted connections (carriers) to their sessions |
//! | `websocket` | carriers that come through proxies which terminate TLS |
//! | `sessions` | the table of sessions, and their lifetime |
//! | `elsewhere` | carriers whose session is on another node |
//! | `moving` | migration of sessions during a drain or shutdown |
//! | `services` | connects streams to services |
//! | `metrics` | Prometheus metrics |

mod arrival;
pub(crate) mod config;
mod door;
mod elsewhere;
mod metrics;
mod moving;
mod services;
mod sessions;
#[cfg(test)]
mod tests;
mod websocket;

pub(crate) use door::{TurboDoor, TurboSettings};

/// The listener's name.
pub(crate) const NAME: &str = "turbotunnel";
