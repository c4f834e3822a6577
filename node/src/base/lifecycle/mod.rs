//! The process lifecycle: runtimes, task tracking, signals, `--leash`, the ready file, systemd notification, clocks and health.

pub mod clock;
pub(crate) mod config;
pub mod descriptors;
pub mod file_stamp;
pub mod health;
pub(crate) mod job;
pub mod leash;
pub mod ready_file;
pub mod runtimes;
pub(crate) mod service_manager;
pub mod shutdown;
pub mod tasks;
