//! What every other layer needs: configuration tools, the process lifecycle, logs, traces and metrics.

pub(crate) mod config;
pub(crate) mod http_client;
pub(crate) mod lifecycle;
pub(crate) mod maps;
pub(crate) mod telemetry;
