//! Telemetry: logs, metrics and traces.

pub(crate) mod collector;
pub(crate) mod config;
pub(crate) mod export;
pub(crate) mod exporter;
pub(crate) mod grpc;
pub(crate) mod headers;
pub(crate) mod labels;
pub(crate) mod line;
pub(crate) mod logs;
pub(crate) mod process;
mod rejections;
pub(crate) mod stderr;
pub(crate) mod traces;
