//! The packages that are generated from `schema/`. All but `v1` are internal to nodes and the CLI.

#![allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::use_self,
    unused_qualifications,
    reason = "generated code"
)]

pub mod backup {
    tonic::include_proto!("causeway.backup");
}

pub mod monitor {
    tonic::include_proto!("causeway.monitor");
}

pub mod networks {
    tonic::include_proto!("causeway.networks");
}

pub mod peer {
    tonic::include_proto!("causeway.peer");
}

pub mod policy {
    tonic::include_proto!("causeway.policy");
}

pub mod tokens {
    tonic::include_proto!("causeway.tokens");
}

pub mod tunnels {
    tonic::include_proto!("causeway.tunnels");
}

/// The messages, clients and servers of the package `causeway.v1`.
pub mod v1 {
    tonic::include_proto!("causeway.v1");
}
