//! The gRPC schema of Causeway and its generated types; its own package so that `causeway-proto` stays free of an async runtime.

#[doc(hidden)]
pub mod audit;
pub mod convert;
#[doc(hidden)]
pub mod eviction;
mod health;
#[doc(hidden)]
pub mod initial_level;
mod listeners;
#[doc(hidden)]
pub mod maintenance;
pub mod naming;
pub mod order;
#[doc(hidden)]
pub mod report;
mod words;

pub use convert::MalformedMessage;

/// Generated from `schema/causeway/v1/*.proto`; the documentation stands there.
#[allow(clippy::all, clippy::allow_attributes_without_reason, clippy::use_self, unused_qualifications, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("causeway.v1");
}

/// Generated from `schema/causeway/peer/peer.proto`. Only nodes use it.
#[doc(hidden)]
#[allow(clippy::all, clippy::allow_attributes_without_reason, clippy::use_self, unused_qualifications, reason = "generated code")]
pub mod peer {
    tonic::include_proto!("causeway.peer");
}

/// Generated from `schema/causeway/tunnels/tunnels.proto`. Only nodes and the CLI use it.
#[doc(hidden)]
#[allow(clippy::all, clippy::allow_attributes_without_reason, clippy::use_self, unused_qualifications, reason = "generated code")]
pub mod tunnels {
    tonic::include_proto!("causeway.tunnels");
}

/// Generated from `schema/causeway/networks/networks.proto`. Only nodes and the CLI use it.
#[doc(hidden)]
#[allow(clippy::all, clippy::allow_attributes_without_reason, clippy::use_self, unused_qualifications, reason = "generated code")]
pub mod networks {
    tonic::include_proto!("causeway.networks");
}

/// Generated from `schema/causeway/monitor/monitor.proto`. Only nodes and the CLI use it.
#[doc(hidden)]
#[allow(clippy::all, clippy::allow_attributes_without_reason, clippy::use_self, unused_qualifications, reason = "generated code")]
pub mod monitor {
    tonic::include_proto!("causeway.monitor");
}

/// The schema as an encoded `FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
