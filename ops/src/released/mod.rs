//! Signatures of earlier releases, which use the types of `causeway_rpc::v1`. Working code only re-exports them.

pub mod health;
pub(crate) mod operator;
