//! Telemetry: logs, metrics and traces.

pub(crate) mod collector;
pub(crate) mod config;
pub(crate) mod export;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod exporter;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod grpc;
pub(crate) mod grpc_status;
pub(crate) mod headers;
pub(crate) mod line;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod logs;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod process;
mod rejections;
pub mod stderr;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod traces;
