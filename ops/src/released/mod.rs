//! Signatures of earlier releases, which use the types of `causeway_rpc::v1`. Working code only re-exports them.

pub mod health;
pub(crate) mod operator;

/// The steps of the demo.
#[cfg(target_os = "linux")]
pub mod tour {
    pub use crate::command::demo::tour::run;
}
