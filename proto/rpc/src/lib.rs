//! The gRPC services and messages of Causeway. They have their own crate so that `causeway-proto` needs no async runtime.
//!
//! Programs use [`v1`]. Its messages gain fields in new releases, so build them with `..Default::default()`.

#[doc(hidden)]
pub mod audit;
mod calls;
pub mod convert;
#[doc(hidden)]
pub mod health;
mod host;
#[doc(hidden)]
pub mod invitations;
mod listeners;
pub mod naming;
#[doc(hidden)]
pub mod never_member;
#[doc(hidden)]
pub mod not_applied;
#[doc(hidden)]
pub mod oldest_release;
pub mod order;
#[doc(hidden)]
pub mod policy;
#[doc(hidden)]
pub mod quorum;
#[doc(hidden)]
pub mod reason;
#[doc(hidden)]
pub mod relays;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod wire;
mod words;

pub use convert::MalformedMessage;
#[doc(inline)]
pub use wire::v1;

/// The schema as an encoded `FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
