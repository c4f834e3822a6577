//! The operator's side of Causeway: the `causeway` command line, and the fleets that it runs.
//!
//! Each folder is a layer, and imports only from those listed before it.
//!
//! | folder | job |
//! | --- | --- |
//! | `base` | errors, output, files, signals and certificates |
//! | `client` | connect to a node, call its operator API, and resolve names |
//! | `tunnels` | expose and reach services, and transfer files |
//! | `observe` | the health summary, `doctor`, `top` and the web console |
//! | `publish` | publish the DERP map to Headscale and Tailscale |
//! | `operate` | change a running fleet: members, drains, policy, backups and rollouts |
//! | `install` | install nodes on this server, over SSH, or as local processes |
//! | `sandbox` | the disposable fleets of `dev` and `demo` |
//! | `cli` | parse a command line, call a feature, and print the result |
//! | `released` | the public paths, and adapters for released types |

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "helpers of the commands that need Linux"))]

// The layers, lowest first.
mod base;

mod client;

mod tunnels;

mod observe;

mod publish;

mod operate;

mod install;

mod sandbox;

pub mod cli;

#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzz;
mod released;

pub use released::paths::*;

/// The release and, if known, the last commit that changed its sources: `0.1.0+96b31bc`, with `-dirty` after an edit. Debug builds have `+dev`.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
