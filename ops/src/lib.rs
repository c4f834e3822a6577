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

mod cli;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;

pub use base::failure::Failure;
pub use cli::args::Invocation;
pub use cli::commands::invoke;

/// What the workspace's tests and benchmarks share with the CLI.
#[doc(hidden)]
pub mod internals {
    pub use crate::base::ca::{Authority, certificate_pem};
    pub use crate::base::files::write_atomically;
    pub use crate::base::layout::FleetDir;
    pub use crate::base::values::Role;
    pub use crate::install::derper::known::{FLAGS, Kind};
    pub use crate::install::ready;
    #[cfg(target_os = "linux")]
    pub use crate::{
        install::host::{leash, process::Identity, programs::CAUSEWAYD_VARIABLE},
        sandbox::dev::DERP_ONLY_VARIABLE,
    };
}

/// The release and, if known, the last commit that changed its sources: `0.1.0+96b31bc`, with `-dirty` after an edit. Debug builds have `+dev`.
pub const VERSION: &str = env!("CAUSEWAY_VERSION");
