//! The process lifecycle: runtimes, task tracking, signals, `--leash`, the ready file, systemd notification, clocks and health.

pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod descriptors;
pub(crate) mod file_stamp;
pub(crate) mod health;
pub(crate) mod job;
pub(crate) mod leash;
pub(crate) mod ready_file;
pub(crate) mod runtimes;
pub(crate) mod service_manager;
pub(crate) mod shutdown;
pub(crate) mod tasks;
