//! What every other layer needs: configuration tools, the process lifecycle, logs, traces and metrics.

pub mod config;
pub(crate) mod http_client;
pub mod lifecycle;
pub mod telemetry;
