//! Telemetry: logs, metrics and traces.

pub(crate) mod collector;
pub(crate) mod config;
pub(crate) mod export;
pub mod exporter;
pub mod grpc;
pub(crate) mod headers;
pub(crate) mod labels;
pub(crate) mod line;
pub mod logs;
pub mod process;
mod rejections;
pub mod stderr;
pub mod traces;
